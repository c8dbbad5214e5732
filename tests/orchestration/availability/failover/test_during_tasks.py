"""A VM is taken over before each step of a task, loses no write, and is left without stray files.

Its former node is either dead and later rolls the task back, or frozen and later goes on with it.
"""

from __future__ import annotations

import json
from contextlib import asynccontextmanager, contextmanager
from itertools import count, cycle
from unittest.mock import patch

import pytest
import trio

from novacron.errors import NovaCronError
from novacron.orchestration.fence.hosted import LEFTOVERS_LABEL
from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.host import power
from novacron.orchestration.nodes.vm_catalog.volume_sync import sync_with_volumes
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.storage.requests import (
    CloneVm,
    DeleteSnapshot,
    RestoreSnapshot,
    TakeSnapshot,
)
from novacron.orchestration.vms import host_shutdown, overlays
from novacron.tasks import queue
from novacron.tasks.record import check_done
from novacron.vm.archive.members import CHECKSUMS_MEMBER
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.qemu import volume_switch
from novacron.vm.storage import block_jobs, qemu_img
from novacron.vm.storage.directory.driver import DirectoryDriver
from novacron.vm.storage.directory.merging import OverlayMerger
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.volumes import other_files, volumes_of
from tests.orchestration.availability.failover.lost_hosts import Stall, Voters, take_over
from tests.orchestration.disk_contents import assert_clean, mebibytes
from tests.orchestration.networks.reserving import nodes
from tests.orchestration.qemu_host import MIB, create, do, until
from tests.orchestration.replicas import write
from tests.orchestration.storage.lvm.nodes import POOL, san_cluster
from tests.sampling import EVERY, soak_only, stride
from tests.vm_names import has_vm, vm_named

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _retry_soon(monkeypatch):
    monkeypatch.setattr(overlays, "FIRST_RETRY_SECONDS", 0.05)
    monkeypatch.setattr(queue, "ROLLBACK_RETRY_SECONDS", 0.05)
    # Or the restart policy of a killed QEMU could wake only when its VM is back.
    monkeypatch.setattr(power, "POLL_INTERVAL_SECONDS", 0.01)


async def run(parts, action, request):
    check_done(await parts.tasks.wait_ended((await action(request, "test")).id))


def snapshot_names(parts):
    return [one.name for one in vm_named(parts.inventory, "db").snapshots]


class Operation:
    async def prepare(self, parts):
        """Before the stall is installed."""

    async def check_success(self, old, new, stall):
        """The operation has reported success, and *new* has the VM."""

    def check_failure(self, stall):
        """The operation has reported an error."""

    def value_at_switch(self, stall):
        return next(value for name, value in stall.done if name.endswith("switch_overlays"))


class Snapshot(Operation):
    memory = False

    async def run(self, parts):
        await run(
            parts, parts.snapshots.create, TakeSnapshot(vm="db", name="s", memory=self.memory)
        )

    async def check_success(self, old, new, stall):
        assert snapshot_names(new) == ["s"]


class SnapshotWithMemory(Snapshot):
    memory = True


class SnapshotDeletion(Operation):
    """Its merge commits the overlay to which the guest writes."""

    async def prepare(self, parts):
        await run(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="s"))

    async def run(self, parts):
        await run(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="s"))

    async def check_success(self, old, new, stall):
        assert "s" not in snapshot_names(new)


class OlderSnapshotDeletion(SnapshotDeletion):
    """Its merge changes the volume of a later snapshot."""

    async def prepare(self, parts):
        for name in ("s", "later"):
            await write(parts, "write -P 1 1M 3M")
            await run(parts, parts.snapshots.create, TakeSnapshot(vm="db", name=name, memory=False))


class Clone(Operation):
    async def run(self, parts):
        await run(parts, parts.clones.clone, CloneVm(vm="db", name="copy"))

    async def check_success(self, old, new, stall):
        assert await mebibytes(old, "copy") == [self.value_at_switch(stall), 1, 1, 1]


class Export(Operation):
    async def run(self, parts):
        vm, self.archive = vm_named(parts.inventory, "db"), b""
        async for chunk in parts.exports.send(vm.id, "test"):
            self.archive += chunk
        await until(lambda: not parts.tasks.active(vm.id), "the merge")

    async def check_success(self, old, new, stall):
        assert CHECKSUMS_MEMBER.encode() in self.archive
        self.check_failure(stall)

    def check_failure(self, stall):
        has_read_in_time = any(name.endswith("as_qcow2") for name, _ in stall.done)
        assert has_read_in_time or CHECKSUMS_MEMBER.encode() not in self.archive


class BackupSnapshot(Operation):
    name = "backup-1"

    async def run(self, parts):
        vm, snapshots = vm_named(parts.inventory, "db"), parts.temporary_snapshots
        async with snapshots.reading(vm, self.name):
            await snapshots.create(vm, self.name, "", f"{self.name}/{next(BITMAPS)}")
        await until(lambda: not parts.tasks.active(vm.id), "the merge")


class RoundSnapshot(BackupSnapshot):
    name = "site-1"


BITMAPS = count()
OPERATIONS = [
    *(Snapshot, SnapshotWithMemory, SnapshotDeletion, OlderSnapshotDeletion),
    *(Clone, Export, BackupSnapshot, RoundSnapshot),
]
WAKES = {"dead": [False], "frozen": [True], "frozen and dead in turn": [True, False]}
"""By the fate of the former node: whether it wakes, at one loss after another."""
FATES = ["dead", "frozen"] if EVERY else ["frozen and dead in turn"]


async def wait_tidy(parts):
    def is_tidy():
        vm = vm_named(parts.inventory, "db")
        return not (parts.tasks.unfinished() or vm.leftovers or vm.id in parts.overlays._retries)

    await until(is_tidy, "the clean-up")


async def assert_whole(parts, pool, value, *, may_have_orphans=False):
    """The disk has the last write, and the pool has just what the VM's record names."""
    vm, driver = vm_named(parts.inventory, "db"), driver_for(parts.pools, pool)
    assert await mebibytes(parts) == [value, 1, 1, 1]
    assert not vm.where
    assert not any(one.temporary for one in vm.snapshots)
    assert all([await driver.exists(name) for name in other_files(vm, pool)])
    present, named = await driver.list_vm_volumes(vm.id), {one.name for one in volumes_of(vm)}
    assert present.keys() >= named if may_have_orphans else present.keys() == named
    findings = (await parts.pool_service.check(pool, repair=may_have_orphans))["findings"]
    kinds = {one["kind"] for one in findings if one["vm"] == "db"}
    assert kinds <= ({"orphan"} if may_have_orphans else set())


async def lose_before(number, operation, old, new, pool, *, wakes):
    """Return False if the operation has no step with that *number*, so that the VM has stayed."""
    vm, errors, ended = vm_named(old.inventory, "db"), [], trio.Event()
    await operation.prepare(old)
    await wait_tidy(old)
    await old.fence.engine.claim(vm)
    stall = Stall(old, number, (await mebibytes(old))[0])

    async def attempt():
        try:
            await operation.run(old)
        except NovaCronError as exc:
            errors.append(exc)
        ended.set()

    async with trio.open_nursery() as nursery:
        with stall.installed():
            nursery.start_soon(attempt)
            await until(lambda: stall.reached.is_set() or ended.is_set(), "the step")
            if not stall.reached.is_set():
                assert not errors
                await operation.check_success(old, old, stall)
                return False
            print(f"{type(operation).__name__}, {wakes=}: step {number} is {stall.step}")
            assert not old.hosted.is_busy(vm.id), "the task has suspended fail-over"
            if not wakes:
                end_tasks(old)
            spec = json.loads(await take_over(old, new, vm))["machine"]
            assert (LEFTOVERS_LABEL in spec["where"]) == ("leftovers" in spec)
            assert await mebibytes(new) == [stall.value, 1, 1, 1]
            await write(new, "write -P 255 0 1M")
            await wait_tidy(new)
            await assert_whole(new, pool, 255)
            if wakes:  # QEMU's locks would stop most of what the former node must not try.
                await do(new, new.commands.stop, StopVm(vm="db", force=True))
    await until(lambda: not any(one.state == "running" for one in old.tasks.unfinished()))
    await old.hosted.drop(vm.id)
    old.fence.engine.is_lost = False
    await until(lambda: not old.tasks.unfinished(), "the rollback")
    # A node that wakes can still create one empty overlay, which no record will ever name.
    await assert_whole(new, pool, 255, may_have_orphans=wakes and "create_overlay" in stall.step)
    if wakes:
        await do(new, new.commands.start, OfVm(vm="db"))
    if errors:
        assert not has_vm(old, "copy")
        operation.check_failure(stall)
    else:
        await operation.check_success(old, new, stall)
    return True


def end_tasks(old):
    """As after a power cut, the task takes no further step, and its rollback finds no lease."""
    old.fence.engine.is_lost = True
    for task in old.tasks.unfinished():
        old.tasks.fail(task.id, NovaCronError("the power was cut"))


async def reset(*both):
    for parts in both:
        if has_vm(parts, "copy"):
            await do(parts, parts.vms.delete, DeleteVm(vm="copy"))
        for name in snapshot_names(parts) if has_vm(parts, "db") else ():
            await run(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot=name))


async def create_db(parts, pool):
    options = {"pool": pool, "disk_bytes": 4 * MIB, "on_node_loss": "restart", "restart": "no"}
    vm = await create(parts, "db", **options)
    await write(parts, "write -P 1 0 4M")
    return vm


async def lose_at_each_step(kind, old, new, pool, fate):
    Voters(old), Voters(new)
    await create_db(old, pool)
    # The default run takes other steps of each operation, and begins with either fate.
    wakes = cycle(WAKES[fate][::-1] if OPERATIONS.index(kind) % 2 else WAKES[fate])
    for number in count(OPERATIONS.index(kind) % stride(7), stride(7)):
        if not await lose_before(number, kind(), old, new, pool, wakes=next(wakes)):
            break
        old, new = new, old
        await reset(old, new)
    assert number >= 7
    await reset(old, new)
    await assert_clean(old)
    await do(old, old.vms.delete, DeleteVm(vm="db", force=True))


@asynccontextmanager
async def sharing_a_directory(hosts, tmp_path):
    pool = {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running(**pool) as a, hosts[1].running(**pool) as b:
        yield a, b


@pytest.mark.parametrize("fate", FATES)
@pytest.mark.parametrize("kind", OPERATIONS)
async def test_in_a_shared_directory(hosts, tmp_path, kind, fate):
    async with sharing_a_directory(hosts, tmp_path) as (a, b):
        await lose_at_each_step(kind, a, b, "team", fate)


@soak_only
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("fate", FATES)
@pytest.mark.parametrize("kind", OPERATIONS)
async def test_in_ceph(ceph, new_data_directory, tmp_path, kind, fate):
    async with nodes("ab", new_data_directory, tmp_path) as members:
        a, b = (one.parts for one in members)
        try:
            await a.ceph.add(AddPool(**ceph.request()))
            await until(lambda: b.rbd_pools.servers, "the pool on the other node")
            await lose_at_each_step(kind, a, b, "fast", fate)
        finally:
            for parts in (a, b):
                await parts.rbd_pools.close()


@soak_only
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kind", OPERATIONS)
async def test_in_a_volume_group(new_data_directory, tmp_path, kind):
    """A host that wakes is locked out by the array, which these loop devices cannot show."""
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        await lose_at_each_step(kind, *(one.parts for one in cluster.members), POOL, "dead")


async def test_a_merge_without_qemu_suspends_failover_until_its_task_ends(
    hosts, tmp_path, monkeypatch
):
    async with sharing_a_directory(hosts, tmp_path) as (a, _):
        voters, vm = Voters(a), await create_db(a, "team")
        for name in ("base", "middle", "tip"):
            await write(a, "write -P 2 0 1M")
            await run(a, a.snapshots.create, TakeSnapshot(vm="db", name=name, memory=False))
        await run(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="base"))
        await wait_tidy(a)
        await voters.claim(vm)
        commit, seen = qemu_img.commit, []

        async def note(*arguments, **options):
            seen.append((vm.id in voters.specs, a.hosted.is_busy(vm.id)))
            await commit(*arguments, **options)

        monkeypatch.setattr(qemu_img, "commit", note)
        await run(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="middle"))
        assert seen == [(False, True)]
        assert not a.hosted.is_busy(vm.id)


@contextmanager
def losing_the_quorum_after(voters, owner, name):
    untouched = getattr(owner, name)

    async def step(*arguments, **options):
        await untouched(*arguments, **options)
        voters.is_lost = True

    with patch.object(owner, name, step):
        yield


async def is_running(guest):
    return (await guest.execute("query-status"))["running"]


async def test_nothing_resumes_a_guest_whose_merge_is_not_published(hosts, tmp_path, monkeypatch):
    monkeypatch.setattr(volume_switch, "WAIT_SECONDS", 0)
    async with sharing_a_directory(hosts, tmp_path) as (a, _):
        voters, vm = Voters(a), await create_db(a, "team")
        await run(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        await wait_tidy(a)
        await voters.claim(vm)
        guest = a.power.state(vm.id).guest
        with losing_the_quorum_after(voters, block_jobs, "finalize"):
            await run(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="s"))
        assert not await is_running(guest)
        for resume in (guest.resume, guest.request_shutdown):
            with pytest.raises(VmConflictError, match="merge"):
                await resume()
        assert "merge" in await host_shutdown.request_shutdown(guest, vm, 600)
        assert not await is_running(guest)
        voters.is_lost = False
        await wait_tidy(a)
        assert await is_running(guest)
        await guest.pause()
        await guest.resume()


async def test_a_guest_that_a_merge_has_left_paused_waits_for_no_backup_and_no_back_off(
    hosts, tmp_path, monkeypatch
):
    monkeypatch.setattr(overlays, "backoff_delay", lambda *_: 3600.0)
    async with sharing_a_directory(hosts, tmp_path) as (a, _):
        voters, vm = Voters(a), await create_db(a, "team")
        await voters.claim(vm)
        guest = a.power.state(vm.id).guest
        async with a.temporary_snapshots.reading(vm, "backup-1"):
            await a.temporary_snapshots.create(vm, "backup-1", "")
            with losing_the_quorum_after(voters, block_jobs, "finalize"):
                await RoundSnapshot().run(a)
            assert not await is_running(guest)
            voters.is_lost = False
            await until(lambda: guest.state == "running", "the guest")


async def test_a_task_releases_a_vm_whose_failover_has_just_been_switched_off(hosts, tmp_path):
    async with sharing_a_directory(hosts, tmp_path) as (a, _):
        voters, vm = Voters(a), await create_db(a, "team")
        await voters.claim(vm)
        await a.inventory.update(vm.id, on_node_loss="wait")
        await run(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        assert vm.id not in voters.specs


async def test_an_export_needs_the_lease_of_a_vm_that_has_got_failover_meanwhile(
    hosts, tmp_path, monkeypatch
):
    monkeypatch.setattr("novacron.orchestration.host.fence.SETTLE_SECONDS", 0)
    async with sharing_a_directory(hosts, tmp_path) as (a, _):
        voters, vm = Voters(a), await create_db(a, "team")
        await voters.claim(vm)
        voters.is_lost = True
        with pytest.raises(VmUnavailableError):
            await a.overlays.shared.confirm_read(vm.model_copy(update={"on_node_loss": "wait"}))


async def test_a_recovery_passes_over_a_committed_overlay_whose_mark_it_cannot_see(
    hosts, tmp_path, monkeypatch
):
    """As in an LVM pool, where the mark is on the lost host."""

    async def no_marks(driver, vm_id):
        return set()

    async with sharing_a_directory(hosts, tmp_path) as (a, b):
        voters, vm = Voters(a), await create_db(a, "team")
        await run(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        await wait_tidy(a)
        await voters.claim(vm)
        with losing_the_quorum_after(voters, OverlayMerger, "_commit_active"):
            await run(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="s"))
        record = a.inventory.get(vm.id)
        assert len(await driver_for(b.pools, "team").list_vm_volumes(vm.id)) == 2
        monkeypatch.setattr(DirectoryDriver, "committed_overlays", no_marks)
        recovered, _ = await sync_with_volumes(b.pools, record)
        assert recovered.disks == record.disks


async def test_a_vm_without_failover_is_not_recovered_on_a_committed_overlay(
    hosts, tmp_path, monkeypatch
):
    async def no_marks(driver, vm_id):
        return set()

    async def commit_and_lose_the_host(*arguments):
        await commit(*arguments)
        record = a.inventory.get(vm.id)
        with patch.object(DirectoryDriver, "committed_overlays", no_marks):
            recovered, _ = await sync_with_volumes(b.pools, record)
        disks.extend((record.disks, recovered.disks))

    commit, disks = OverlayMerger._commit_active, []
    async with sharing_a_directory(hosts, tmp_path) as (a, b):
        vm = await create(a, "db", pool="team", disk_bytes=4 * MIB)
        await write(a, "write -P 1 0 4M")
        await run(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        monkeypatch.setattr(OverlayMerger, "_commit_active", commit_and_lose_the_host)
        await run(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="s"))
        assert disks == [vm.disks, vm.disks]
        assert not a.inventory.get(vm.id).leftovers


async def test_a_stop_finishes_the_merge_that_has_paused_its_guest_or_names_it(
    hosts, tmp_path, monkeypatch
):
    async def never(*arguments):
        """The retry cannot run while a stop holds the VM."""

    async def shut_down():
        assert await is_running(guest)
        await guest.terminate()

    monkeypatch.setattr(volume_switch, "WAIT_SECONDS", 0)
    monkeypatch.setattr(overlays.Overlays, "_retry_postponed_merge", never)
    async with sharing_a_directory(hosts, tmp_path) as (a, _):
        voters, vm = Voters(a), await create_db(a, "team")
        await run(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        await voters.claim(vm)
        guest = a.power.state(vm.id).guest
        with losing_the_quorum_after(voters, block_jobs, "finalize"):
            await run(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="s"))
        with pytest.raises(VmConflictError, match="merge") as refusal:
            await run(a, a.commands.stop, StopVm(vm="db"))
        assert "--force" in refusal.value.remedy
        assert not await is_running(guest)
        voters.is_lost = False
        monkeypatch.setattr(guest, "request_shutdown", shut_down)
        await run(a, a.commands.stop, StopVm(vm="db"))
        assert a.inventory.get(vm.id).disks == vm.disks


async def test_a_deletion_that_is_cancelled_while_it_publishes_says_that_the_snapshot_is_gone(
    hosts, tmp_path
):
    async with sharing_a_directory(hosts, tmp_path) as (a, _):
        voters, vm = Voters(a), await create_db(a, "team")
        await run(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        await wait_tidy(a)
        await voters.claim(vm)
        is_asked = trio.Event()

        async def hang_once(id, spec):
            del voters.commit
            is_asked.set()
            await trio.sleep_forever()

        voters.commit = hang_once
        task = await a.snapshots.delete(DeleteSnapshot(vm="db", snapshot="s"), "test")
        await is_asked.wait()
        assert ((await a.tasks.cancel(task.id))["state"], snapshot_names(a)) == ("done", [])
        await wait_tidy(a)
