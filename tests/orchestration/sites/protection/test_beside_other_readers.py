"""A guest that never stops writing has a backup, a replica and a protection at once."""

import time

import pytest
import trio

from novacron.orchestration.backups.requests import AddBackupTarget
from tests.orchestration.availability.replication.test_replication import replica
from tests.orchestration.backups.nodes import back_up, restored
from tests.orchestration.qemu_host import MIB, boot, shell, state, until
from tests.orchestration.sites.paired import site_nodes
from tests.orchestration.sites.protection.test_two_sites import (
    SLOT_BYTES,
    SLOTS,
    WRITER,
    Sites,
    written,
)
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm.launching import end_processes
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


def last_write(disks):
    """Return the guest's last write on a copy of its disk, which must lack no earlier one."""
    numbers = sorted(int(disks["root"][n * SLOT_BYTES :][:8]) for n in range(SLOTS))
    assert numbers == [*range(numbers[0], numbers[0] + SLOTS)]
    return numbers[-1]


async def copy_in_every_way(sites, vm):
    """Return the last write in a new backup, in a new round and in the replica."""
    parts, began = sites.main.parts, time.time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(back_up, parts, "web")
        nursery.start_soon(sites.round, sites.main, vm)
    await until(lambda: (state(parts, "web")["replica"]["copied_at"] or 0) > began, "a replica")
    in_backup = last_write(await restored(parts, "web"))
    store = sites.main_2.parts.replication.replica_store
    await until(lambda: len(store.rounds()) == 1, "the removal of the restored VM's replica")
    return (
        in_backup,
        await sites.last_write(sites.dr_2, vm),
        last_write(await replica(sites.main_2.parts)),
    )


async def test_each_copy_of_a_writing_guest_holds_one_recent_moment(tmp_path, capsys, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    async with site_nodes(tmp_path, "main-1", "main-2", "dr-1", "dr-2") as nodes:
        try:
            await (sites := Sites(nodes, capsys)).start(tmp_path)
            parts = sites.main.parts
            target = AddBackupTarget(name="vault", location=vault, password=PASSWORD)
            await parts.backups.targets.add(target)
            vm = await boot(parts, disk_bytes=4 * MIB, replicate_seconds=1)
            await shell(parts, f": >/tmp/written; ({WRITER}) </dev/null >/dev/null 2>&1 &")
            newest = await written(sites.main, SLOTS)
            await sites.command(sites.main, "protect web --to dr --every 1h --map-pool local=ssd")
            await sites.shown(sites.main, "sent", lambda one: one["state"] == "ok")
            for _ in range(3):
                await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
                before = await written(sites.main, newest + 2)
                copies = await copy_in_every_way(sites, vm)
                assert min(copies) >= before
                newest = max(copies)
            await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
            assert vm_named(parts.inventory, "web").snapshots == ()
        finally:
            for node in nodes:
                end_processes(node.directory)
