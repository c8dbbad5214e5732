"""Two names of one directory: nothing takes the only copy of a file for a spare one."""

import shutil

import pytest

from novacron.orchestration.checks.doctor.pools import check_twins
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.storage.disk_moves import MoveDiskTask, SettleDisk, SettleFiles
from novacron.orchestration.storage.requests import (
    AddDisk,
    DeleteSnapshot,
    MoveDisk,
    OfTrashEntry,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.vm.errors import VmConflictError
from novacron.vm.storage import replica_files
from tests.listing import matching
from tests.orchestration.disk_contents import assert_clean, move
from tests.orchestration.qemu_host import MIB, create, do, failure, until
from tests.vm_names import vm_named


@pytest.fixture
def storage(host, tmp_path):
    """The directory of the pools old and new. The pool other is no twin."""
    for name in ("storage", "other"):
        (tmp_path / name).mkdir()
    (tmp_path / "link").symlink_to("storage")
    paths = {"old": "storage", "new": "link", "other": "other"}
    host.vm["pools"] = {name: str(tmp_path / path) for name, path in paths.items()}
    return tmp_path / "storage"


def files(directory):
    return {path for path in matching(directory, "*/*/*") if path.parts[-3] != "incoming"}


async def snapshot(parts, name):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name=name))


async def in_both_twins(parts):
    await create(parts, "db", pool="old", start=False)
    await do(parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, pool="new"))
    await snapshot(parts, "a")
    return vm_named(parts.inventory, "db")


async def test_the_first_write_to_a_pool_is_no_leftover_for_its_twin(host, storage):
    async with host.running() as parts:
        old, new = map(parts.pools.get, ("old", "new"))
        assert (await parts.pools.refresh(new)).state == "new"
        await parts.pools.check(old)
        (upload := old.new_temp_path()).touch()
        assert (await parts.pools.refresh(new)).state == "available"
        assert upload.exists()
        assert (storage / "trash").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("kind", ["link", "identity", "machines"])
async def test_a_move_between_twins_is_refused_and_doctor_names_them(host, storage, kind):
    link = storage.with_name("link")
    async with host.running() as parts:
        vm = await create(parts, "db", pool="old", firmware="uefi", start=False)
    if kind != "link":
        link.unlink()
        link.mkdir()
        (host.root / "vm" / "pools.json").unlink()
    if kind == "identity":  # all that two mounts of one export are sure to have in common
        shutil.copy(storage / "pool.json", link)
    if kind == "machines":
        (link / "machines").symlink_to(storage / "machines")
    before = files(storage)
    async with host.running() as parts:
        with pytest.raises(VmConflictError):
            await parts.disk_moves.move(MoveDisk(vm="db", disk="root", pool="new"), "test")
        # As release 3012f1f5 may have stored it.
        stored = MoveDiskTask(id=vm.id, disk=vm.disks[0].id, pool="new")
        task = await parts.tasks.enqueue(stored, "db", holds=[vm.id])
        assert (await failure(parts, task))["code"] == "vm.conflict"
        assert files(storage) == before
        finding = await check_twins(parts.pools)
        assert (finding.code, finding.summary.split(": ")[1]) == ("pool.twins", "new and old")
        await move(parts, "other")
        assert files(storage) == set()


async def test_a_copied_pool_is_no_twin_once_it_has_its_own_identity(host, storage):
    copy = storage.with_name("link")
    async with host.running() as parts:
        await create(parts, "db", pool="old", start=False)
        copy.unlink()
        copy.mkdir()
        await parts.pool_service.accept("new")
        assert (await check_twins(parts.pools)).status == "ok"
        await move(parts, "new")


async def test_the_rollback_of_a_move_deletes_no_only_copy(host, storage):
    async with host.running() as parts:
        await create(parts, "db", pool="old", firmware="uefi", start=False)
        await snapshot(parts, "a")
        vm, before, moves = vm_named(parts.inventory, "db"), files(storage), parts.disk_moves
        for old, new in (("old", "new"), ("new", "old")):
            await moves._settle_files(SettleFiles(id=vm.id, old=old, new=new, move="m", qemu=None))
        # The record names the pool other, which has lost the copies.
        await parts.pools.check(parts.pools.get("other"))
        moved = vm.disks[0].model_copy(update={"pool": "other", "file": f"machines/{vm.id}/x"})
        await parts.inventory.update(vm.id, pool="other", disks=(moved,))
        await moves._settle_files(SettleFiles(id=vm.id, old="old", new="other", move="", qemu=None))
        await moves._settle_disk(SettleDisk(id=vm.id, old=vm.disks[0], new=moved, qemu=None))
        assert files(storage) == before


async def test_repairs_and_merges_spare_the_files_of_the_other_name(host, storage):
    async with host.running() as parts:
        vm = await in_both_twins(parts)
        # Two branches above b: a merge would take a's volume under the other name for unneeded.
        for name in "bcd":
            await snapshot(parts, name)
            if name != "b":
                await do(parts, parts.snapshots.restore, RestoreSnapshot(vm="db", snapshot="b"))
        await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="d"))
        await assert_clean(parts)
        before, stray = files(storage), storage / "machines" / vm.id / "stray"
        stray.touch()
        report = await parts.pool_service.check("new", repair=True)
        assert [one["file"] for one in report["findings"]] == [f"machines/{vm.id}/stray"]
        assert before <= files(storage)


async def test_a_trashed_vm_is_listed_once_and_keeps_the_disks_of_both_names(host, storage):
    async def never_shared(pool):
        return False

    async with host.running() as parts:
        vm = await in_both_twins(parts)
        [entry] = await parts.trash_store.add_vm(vm, "rollback")
        await parts.inventory.drop(vm.id)
        await parts.trash_store._delete_unneeded_files(entry.folder, [])
        only_old = await create(parts, "web", pool="old", start=False)
        [other] = await parts.trash_store.add_vm(only_old, "rollback")
        await parts.inventory.drop(only_old.id)
        await parts.trash_store.adopt_unrecorded(never_shared)
        assert [one.id for one in parts.trash_store.entries()] == [entry.id, other.id]
        # Release 3012f1f5 made a second entry under the other name.
        directories = {"new": other.folder.directories["old"]}
        [again] = await parts.trash_store._add_salvaged_vm(only_old.id, "", directories, "orphan")
        await do(parts, parts.trash.purge, OfTrashEntry(entry=again.id))
        for one, name in ((entry, "db"), (other, "web")):
            await do(parts, parts.trash.restore, RestoreTrashEntry(entry=one.id, name=name))
        await assert_clean(parts)
        await do(parts, parts.vms.delete, DeleteVm(vm="db"))
        await do(parts, parts.vms.delete, DeleteVm(vm="web"))
        await until(lambda: not files(storage), "the deletion of all files")


async def test_a_migration_leaves_shared_files_under_any_name(host, storage):
    async with host.running() as parts:
        vm = await in_both_twins(parts)
        before = files(storage)
        await parts.provisioner.remove_files(vm, skip_pools=["new"])
        assert files(storage) == before


async def test_a_replica_outlives_the_clean_up_after_its_round(host, storage):
    async with host.running() as parts:
        vm = await create(parts, "db", pool="old", start=False)
        replica = storage / replica_files.replica_file(vm.id, vm.disks[0])
        replica.parent.mkdir(parents=True)
        for path in (replica, replica.with_name("removed-disk.qcow2")):
            path.touch()
        await replica_files.remove_replica_files(parts.pools, vm.id, but=vm.disks)
        assert list(replica.parent.iterdir()) == [replica]
