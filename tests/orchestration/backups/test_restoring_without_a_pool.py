"""A restore relies on nothing that was in a lost pool, and its VM can move to another."""

import itertools

import pytest

from novacron.orchestration.backups.requests import RestoreBackup
from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    GiveUpPool,
    RestoreSnapshot,
    TakeSnapshot,
)
from novacron.vm.devices.registry import cdrom_drives
from novacron.vm.errors import VmConflictError
from novacron.vm.storage.pool import PoolUnavailableError
from tests.orchestration.backups.nodes import back_up
from tests.orchestration.disk_contents import move
from tests.orchestration.qemu_host import MIB, create, disk_path, do
from tests.orchestration.vms.test_hardware import bring_isos, change_iso
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


async def test_a_restore_uses_neither_a_lost_pool_nor_the_images_that_were_in_it(a, b, tmp_path):
    # A dropped record whose disks remain keeps its name, since the VM could be recovered.
    names = (f"copy-{number}" for number in itertools.count())

    def request(**more):
        return RestoreBackup(target="vault", source="db", name=next(names), **more)

    async def assert_restored_whole():
        wanted = request()
        await do(a, a.backups.restores.restore, wanted)
        copy = vm_named(a.inventory, wanted.name)
        [drive] = cdrom_drives(copy)
        assert disk_path(a, drive).read_bytes() == (tmp_path / "a").read_bytes()
        await a.inventory.drop(copy.id)
        await a.inventory.drop_image(drive.image)
        return {copy.pool, *(disk.pool for disk in copy.disks)}

    await bring_isos(a, tmp_path, "a", "team")
    vm = await create(a, "db", pool="team", iso="a", start=False)
    await back_up(a)
    away = (tmp_path / "team").rename(tmp_path / "away")
    assert await assert_restored_whole() == {"local"}
    await b.pools.refresh(b.pools.get("team"))
    await a.lost_pools.give_up(GiveUpPool(pool="team"))
    away.rename(tmp_path / "team")
    assert await assert_restored_whole() == {"local"}
    with pytest.raises(PoolUnavailableError):
        await a.backups.restores.restore(request(pool="team"), "test")
    await a.pool_service.accept("team")
    disk_path(a, *cdrom_drives(vm)).unlink()
    assert await assert_restored_whole() == {"team"}


async def test_a_vm_that_fails_over_moves_back_into_a_shared_pool_after_its_restore(a):
    await create(a, "db", pool="team", on_node_loss="restart", start=False)
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    request = RestoreBackup(target="vault", source="db", pool="local")
    assert "cannot fail over" in (await do(a, a.backups.restores.restore, request))["warning"]
    for disk in ("root", "data"):
        await move(a, "team", disk)
    vm = vm_named(a.inventory, "db")
    assert {vm.pool, *(disk.pool for disk in vm.disks)} == {"team"}
    with pytest.raises(VmConflictError):
        await move(a, "local")
    copy = RestoreBackup(target="vault", source="db", name="copy")
    assert "warning" not in await do(a, a.backups.restores.restore, copy)


async def test_a_replicated_vm_that_is_restored_into_a_shared_pool_is_said_to_get_no_replica(a):
    await create(a, "db", replicate_seconds=3600, start=False)
    await back_up(a)
    request = RestoreBackup(target="vault", source="db", name="copy", pool="team")
    assert "no replica" in (await do(a, a.backups.restores.restore, request))["warning"]


async def test_a_snapshot_that_brings_back_a_local_iso_says_that_fail_over_ends(a, tmp_path):
    await bring_isos(a, tmp_path, "a")
    await create(a, "web", pool="team", iso="a", start=False)
    await do(a, a.snapshots.create, TakeSnapshot(vm="web", name="setup"))
    await change_iso(a, "cdrom", None)
    await a.vms.edit(EditVm(vm="web", on_node_loss="restart"))
    done = await do(a, a.snapshots.restore, RestoreSnapshot(vm="web", snapshot="setup"))
    assert "cannot fail over" in done["warning"]
