"""The product's real tasks on the simulated disks, while a guest writes."""

from __future__ import annotations

import contextlib
import posix
from functools import partial

import pytest
import trio

from novacron.orchestration.backups.requests import CreateBackup
from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import (
    CloneVm,
    DeleteSnapshot,
    RestoreSnapshot,
    TakeSnapshot,
)
from novacron.units import MIB
from novacron.vm import pool_access
from novacron.vm.storage import replica_files
from novacron.vm.storage.volumes import directory_of
from tests.orchestration.qemu_host import create, do
from tests.simulation.disks import copies
from tests.simulation.disks.storage import LEASE_SECONDS
from tests.simulation.waits import (
    outlast_start,
    wait_for,
    wait_until_protected,
    wait_until_taken_over,
)
from tests.simulation.world import simulate


class Subject:
    """The VM ``db``, which begins on the first host."""

    def __init__(self, world):
        self.world, self.host, self.ledger = world, world.hosts[0], world.storage.ledger

    @property
    def parts(self):
        return self.host.boot.parts

    @property
    def record(self):
        return self.parts.inventory.vms[self.id]

    @property
    def confirmed(self):
        return self.ledger.confirmed(self.id)

    async def create(self, pool, **options):
        options |= {"pool": pool, "disk_bytes": MIB, "start": True}
        self.id = (await self.host.boot.call(partial(create, self.parts, "db", **options))).id
        await wait_until_protected(self.host, self.id, 30)
        return self

    async def do(self, method, request, **fields):
        result = await self.host.boot.call(do, self.parts, method, request(vm=self.id, **fields))
        await wait_for(lambda: not self.parts.tasks.unfinished(), 5, steady=2.5)
        return result

    async def snapshot(self, name, *, memory=False):
        await self.do(self.parts.snapshots.create, TakeSnapshot, name=name, memory=memory)

    async def delete_snapshot(self, name):
        await self.do(self.parts.snapshots.delete, DeleteSnapshot, snapshot=name)

    async def export(self):
        async def download():
            async with contextlib.aclosing(self.parts.exports.send(self.id, "test")) as chunks:
                return b"".join([chunk async for chunk in chunks])

        return await self.host.boot.call(download)

    def files(self):
        directory = self.world.storage.path_of(self.host.name, self.pool, directory_of(self.id))
        return sorted(path.name for path in directory.glob("*.qcow2*"))

    @property
    def pool(self):
        return self.record.pool

    async def wait_until_taken_over(self, at_most):
        await wait_until_taken_over(self.world, self.id, self.host, at_most)

    async def check_running(self):
        """Find the one host on which the guest writes, and check its disks."""
        qemus = [one for host in self.world.hosts for one in host.qemu.qemus()]
        [self.host] = [one.host for one in qemus if one.runs_guest and one.vm_id == self.id]
        before = self.confirmed
        await wait_for(lambda: self.confirmed > before, 5, steady=0)
        assert self.confirmed > before
        copies.check_vm(self.host, self.record)
        assert self.ledger.violations == []
        assert [event for event in self.world.trace.events if event.kind == "exception"] == []


def use_nfs_3(world):
    world.shared_pools = {"team": "plain"}


@pytest.mark.parametrize("pool", ["nfs", "ceph", "local"])
def test_snapshots_are_merged_in_any_order_while_the_vm_runs_or_not(pool):
    async def scenario(world):
        vm = await Subject(world).create(pool)
        for name in "abcde":
            await vm.snapshot(name)
        for name in "cae":
            await vm.delete_snapshot(name)
            await vm.check_running()
        await vm.do(vm.parts.commands.stop, StopVm)
        for name in "db":
            await vm.delete_snapshot(name)
        assert len(vm.files()) == 1
        await vm.do(vm.parts.commands.start, OfVm)
        await vm.check_running()
        await vm.do(vm.parts.commands.stop, StopVm)
        directory = world.storage.path_of(vm.host.name, pool, directory_of(vm.id))
        await vm.do(vm.parts.vms.delete, DeleteVm)
        assert not directory.exists()

    simulate(scenario, seed=1)


@pytest.mark.parametrize("memory", [True, False])
def test_a_restore_returns_to_the_writes_of_its_snapshot(memory):
    async def scenario(world):
        vm = await Subject(world).create("nfs", on_node_loss="restart")
        at_least = vm.confirmed
        await vm.snapshot("a", memory=memory)
        await wait_for(lambda: vm.confirmed > at_least + 25, 100)
        before = vm.confirmed
        vm.ledger.allow_rollback(vm.id)
        await vm.do(vm.parts.snapshots.restore, RestoreSnapshot, snapshot="a")
        await vm.check_running()
        assert at_least < vm.confirmed < before

    simulate(scenario, seed=8)


@pytest.mark.parametrize("is_running", [True, False])
def test_a_clone_an_export_and_backups_have_every_earlier_write(is_running):
    async def scenario(world):
        vm = await Subject(world).create("nfs", on_node_loss="restart")
        await copies.add_backup_target(vm.host)
        await vm.do(vm.parts.creation.create, CreateBackup, target=copies.TARGET)
        if not is_running:
            await vm.do(vm.parts.commands.stop, StopVm)
        before = vm.confirmed
        clone = await vm.do(vm.parts.clones.clone, CloneVm, name="twin")
        copies.check_clone(vm.host, vm.parts.inventory.vms[clone["vm"]["id"]], before)
        before = vm.confirmed
        copies.check_archive(world, await vm.export(), before)
        before = vm.confirmed
        backup = await vm.do(vm.parts.creation.create, CreateBackup, target=copies.TARGET)
        copies.check_backup(world, backup, before)
        assert (backup["full_reads"], len(vm.files())) == ({}, 1)
        if not is_running:
            await vm.do(vm.parts.commands.start, OfVm)
        await vm.check_running()
        copies.check_backup(world, backup, vm.confirmed)
        assert "but began after" in vm.ledger.violations[0]

    simulate(scenario, seed=2)


def test_a_vm_fails_over_to_the_last_round_of_its_replica():
    async def scenario(world):
        vm = await Subject(world).create("local", on_node_loss="restart", replicate_seconds=10)
        await trio.sleep(35)
        before = vm.confirmed
        vm.host.power_off()
        await wait_for(lambda: vm.confirmed > before, 60)
        await vm.check_running()
        assert vm.confirmed > before

    simulate(scenario, seed=3)


def test_a_replica_that_drops_a_confirmed_round_is_seen():
    async def drop_round(pools, pool, file):
        """Takes the place of the commit of a later round."""

    async def scenario(world):
        replica_files._commit = drop_round
        vm = await Subject(world).create("local", on_node_loss="restart", replicate_seconds=10)
        await trio.sleep(35)
        vm.host.power_off()
        await wait_for(lambda: vm.ledger.violations, 60, steady=0)
        return vm.ledger.violations

    assert "the replica has write" in simulate(scenario, seed=3)[0]


def test_local_disks_migrate_with_their_snapshots_and_bitmaps():
    async def scenario(world):
        vm = await Subject(world).create("local")
        await copies.add_backup_target(vm.host)
        await vm.do(vm.parts.creation.create, CreateBackup, target=copies.TARGET)
        for destination in (*world.hosts[1:], world.hosts[0]):
            await vm.do(vm.parts.migration.migrate, MigrateVm, to=destination.name)
            await vm.check_running()
            assert vm.host is destination
            await vm.snapshot(destination.name)
        before = vm.confirmed
        backup = await vm.do(vm.parts.creation.create, CreateBackup, target=copies.TARGET)
        copies.check_backup(world, backup, before)
        assert backup["full_reads"] == {}
        await vm.do(vm.parts.commands.stop, StopVm)
        await vm.do(vm.parts.migration.migrate, MigrateVm, to="n2")
        vm.host = world.host("n2")
        await vm.do(vm.parts.commands.start, OfVm)
        await vm.check_running()
        return world.trace.digest

    # These copies pass through the kernel's own sockets, which must not change a seed's story.
    assert simulate(scenario, seed=4) == simulate(scenario, seed=4)


@pytest.mark.parametrize("pool", ["nfs", "ceph"])
def test_a_pool_with_a_fence_rejects_the_late_write_of_a_host_that_was_cut_off(pool):
    async def scenario(world):
        vm = await Subject(world).create(pool, on_node_loss="restart")
        first, [qemu] = vm.host, vm.host.qemu.qemus()
        world.storage.hang(host=first.name)
        world.links.isolate(first)
        await vm.wait_until_taken_over(LEASE_SECONDS + 60)
        await vm.check_running()
        assert vm.host is not first
        assert qemu.disks.has_requests
        world.storage.heal()
        world.links.heal()
        await wait_for(lambda: not first.qemu.qemus(), 60, steady=10)
        await vm.check_running()
        assert first.qemu.qemus() == []

    simulate(scenario, seed=5)


def skip_the_lock_out(world):
    world.shared_pools = {"team": "fenced"}
    pool_access.fencing_drivers = lambda pools, vm: []


@pytest.mark.parametrize("prepare", [use_nfs_3, skip_the_lock_out])
def test_a_late_write_lands_without_a_fence(prepare):
    async def scenario(world):
        vm = await Subject(world).create("team", on_node_loss="restart")
        world.storage.hang(host=vm.host.name)
        world.links.isolate(vm.host)
        await vm.wait_until_taken_over(120)
        await vm.check_running()
        world.storage.heal()
        return vm.ledger.violations

    assert "two writers" in simulate(scenario, seed=6, prepare=prepare)[0]


def test_a_pool_without_a_fence_gets_a_copy_after_a_surrender_which_a_late_write_misses():
    async def scenario(world):
        vm = await Subject(world).create("team", on_node_loss="restart")
        first, [qemu] = vm.host, vm.host.qemu.qemus()
        [file] = [node.file for node in qemu.disks.nodes.values()]
        await outlast_start()
        world.storage.hang(host=first.name)
        await vm.wait_until_taken_over(180)
        await vm.check_running()
        assert vm.host is not first
        assert qemu.disks.has_requests
        assert posix.stat(file.path).st_ino != file.inode
        world.storage.heal()
        await wait_for(lambda: not first.qemu.qemus(), 30, steady=10)
        await vm.check_running()

    simulate(scenario, seed=9, prepare=use_nfs_3)


@pytest.mark.parametrize(("fault", "remedy"), [("hang", "heal"), ("fill", "empty")])
def test_a_guest_continues_after_its_pool_has_hung_or_been_full(fault, remedy):
    async def scenario(world):
        vm = await Subject(world).create("nfs", on_node_loss="restart")
        await vm.snapshot("a")
        await outlast_start()
        getattr(world.storage, fault)("nfs")
        await trio.sleep(60)
        before = vm.confirmed
        await trio.sleep(30)
        assert vm.confirmed == before
        getattr(world.storage, remedy)()
        await wait_for(lambda: vm.confirmed > before, 60, steady=10)
        await vm.check_running()

    simulate(scenario, seed=7)
