"""A VM fails over although its former QEMU keeps a write lock below the published volume.

So it is if that QEMU is only frozen, and on NFS 3 after its host has died.
"""

from __future__ import annotations

import contextlib

import pytest
import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host import locks
from novacron.orchestration.vms import overlays
from novacron.tasks import queue
from novacron.vm.storage import qcow2
from tests.orchestration.availability.failover import test_during_tasks as tasks
from tests.orchestration.availability.failover.lost_hosts import Stall, Voters, take_over
from tests.orchestration.disk_contents import mebibytes
from tests.orchestration.qemu_host import until
from tests.orchestration.replicas import write
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _retry_soon(monkeypatch):
    monkeypatch.setattr(overlays, "FIRST_RETRY_SECONDS", 0.2)
    monkeypatch.setattr(overlays, "MAX_RETRY_SECONDS", 0.2)
    monkeypatch.setattr(queue, "ROLLBACK_RETRY_SECONDS", 0.05)
    monkeypatch.setattr(locks, "RETRY_SECONDS", 0.05)


@pytest.mark.parametrize(
    ("kind", "step", "merges_first"),
    [
        (tasks.Snapshot, "overlays.switch_overlays", True),
        (tasks.SnapshotDeletion, "block_jobs.complete", True),
        (tasks.SnapshotDeletion, "block_jobs.complete", False),
        (tasks.OlderSnapshotDeletion, "block_jobs.finalize", False),
    ],
)
async def test_it_runs_and_later_locks_its_disk(hosts, tmp_path, kind, step, merges_first):
    async def attempt():
        with contextlib.suppress(NovaCronError):
            await kind().run(old)

    def current():
        return vm_named(new.inventory, "db")

    def has_merged_what_it_can():
        retry = new.overlays._retries.get(vm.id)
        return retry is None or retry.cause

    async with tasks.sharing_a_directory(hosts, tmp_path) as (old, new):
        Voters(old), Voters(new)
        vm = await tasks.create_db(old, "team")
        await kind().prepare(old)
        await tasks.wait_tidy(old)
        await old.fence.engine.claim(vm)
        former, stall = old.power.state(vm.id).guest, Stall(old, step, 1)
        new.overlays._awaits_fence = lambda vm: True
        async with trio.open_nursery() as nursery:
            with stall.installed():
                nursery.start_soon(attempt)
                await until(stall.reached.is_set, "the step")
                tasks.end_tasks(old)
                try:
                    await take_over(old, new, vm, keeps_locks=True)
                    assert await mebibytes(new) == [stall.value, 1, 1, 1]
                    await write(new, "write -P 254 0 1M")
                    if merges_first:
                        new.overlays._awaits_fence = lambda vm: False
                        await until(has_merged_what_it_can, "the merge")
                    assert not current().taken.locks
                finally:
                    await former.kill()
                await former.settled.wait()
        await old.hosted.drop(vm.id)
        await until(lambda: current().taken.locks, "the locks")
        del new.overlays._awaits_fence
        await tasks.wait_tidy(new)
        assert await mebibytes(new) == [254, 1, 1, 1]
        assert qcow2.has_writer(tmp_path / current().disks[0].file)
        await write(new, "write -P 255 0 1M")
        await tasks.assert_whole(new, "team", 255)
