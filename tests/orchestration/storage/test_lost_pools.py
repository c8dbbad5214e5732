"""A pool that is gone for good can be given up, and then holds up no deletion."""

import pytest
import trio

from novacron.cli.storage.give_up import _format_losses
from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.storage.disks import UndoAddDisk
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    DeleteSnapshot,
    GiveUpPool,
    MoveDisk,
    RemoveDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.rbd import server
from novacron.vm.storage.rbd.saved_pools import initialize_pool
from novacron.vm.storage.rbd.settings import parse_settings
from tests.listing import matching
from tests.orchestration.disk_contents import assert_clean, move
from tests.orchestration.qemu_host import MIB, bring, create, do, empty_trash, failure, state, until
from tests.orchestration.sharing import cluster_of
from tests.orchestration.storage.images.conftest import ANN
from tests.vm.disk_files import raw_disk
from tests.vm_names import id_of, vm_named
from tests.waiting import DEADLINE

HINT = "novacron pool give-up old"
CEPH_FIELDS = ("rbd_pool", "ceph_config", "keyring")


@pytest.fixture
def old(host, tmp_path):
    (tmp_path / "old").mkdir()
    host.vm["pools"] = {"old": str(tmp_path / "old")}
    return tmp_path / "old"


def unplug(pool):
    return pool.rename(pool.with_name("unplugged"))


async def give_up(parts, pool="old", **more):
    report = await parts.lost_pools.give_up(GiveUpPool(pool=pool, **more))
    return {(one["vm"], one["kind"], one["name"]) for one in report["losses"]}


async def doctor_code(parts):
    checks = parts.node["doctor"].loaded._lost_pool_checks()
    return (await checks["pool old"]()).code if checks else ""


@pytest.mark.parametrize("configured", [True, False])
async def test_everything_that_was_in_a_lost_pool_can_be_deleted(host, old, tmp_path, configured):
    async with host.running() as parts:
        await bring(parts, "base", raw_disk(tmp_path / "base.raw"), "disk", "old")
        (tmp_path / "setup.iso").write_bytes(bytes(0x8001) + b"CD001" + bytes(4090))
        await bring(parts, "setup", tmp_path / "setup.iso", "iso", "old")
        await create(parts, "db", pool="old", start=False)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="early"))
        await move(parts, "local")
        await create(parts, "web", image="base", disk_bytes=None, iso="setup", start=False)
        await do(parts, parts.disks.add, AddDisk(vm="web", name="data", size_bytes=MIB, pool="old"))
        await create(parts, "lost", pool="old", start=False)
        gone = await create(parts, "gone", pool="old", start=False)
        [entry] = await parts.trash_store.add_vm(gone, "rollback")
        await parts.inventory.drop(gone.id)
    unplug(old)
    if not configured:
        host.vm["pools"] = {}
    async with host.running() as parts:
        for name in ("db", "lost"):
            error = await failure(parts, await parts.vms.delete(DeleteVm(vm=name), "test"))
            assert error["remedy"].count(HINT) == 1
        assert await doctor_code(parts) == ("" if configured else "pool.unconfigured")
        assert await give_up(parts, dry_run=True) == {
            ("db", "snapshot", "early"),
            ("web", "disk", "data"),
            ("web", "iso", "cdrom"),
            ("lost", "vm", "lost"),
            ("lost", "disk", "root"),
            ("gone", "trash", entry.id[:8]),
            (None, "image", "base"),
            (None, "image", "setup"),
        }
        assert not parts.pools.given_up
        await give_up(parts)
    async with host.running() as parts:
        assert await doctor_code(parts) == "pool.given_up"
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="late"))
        await do(parts, parts.snapshots.restore, RestoreSnapshot(vm="db", snapshot="late"))
        with pytest.raises(PoolUnavailableError):
            await parts.snapshots.restore(RestoreSnapshot(vm="db", snapshot="early"), "test")
        for name in ("late", "early"):
            result = await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot=name))
            assert "warning" not in result
        with pytest.raises(PoolUnavailableError):
            await parts.trash.restore(RestoreTrashEntry(entry=entry.id), "test")
        assert (await parts.vms.view(id_of(parts, "lost")))["state"] == "stopped"
        await do(parts, parts.vms.delete, DeleteVm(vm="lost"))
        for disk in ("data", "cdrom"):
            await do(parts, parts.disks.remove, RemoveDisk(vm="web", disk=disk))
        await empty_trash(parts)
        for image in ("base", "setup"):
            await parts.images.delete(image)
        assert await give_up(parts) == set()
        await do(parts, parts.commands.start, OfVm(vm="web"))
        await assert_clean(parts)
        assert not old.exists()


async def test_a_mistyped_name_is_not_taken_for_a_lost_pool(host, old):
    async with host.running() as parts:
        with pytest.raises(VmError) as caught:
            await create(parts, "db", pool="odl", start=False)
        assert "give-up" not in caught.value.remedy
        assert "give-up" not in parts.pools.absence_error(["odl"]).remedy


async def test_a_running_vm_with_a_lost_snapshot_works_and_is_deleted(host, old):
    async with host.running() as parts:
        await create(parts, "db", pool="old")
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="early", memory=False))
        await move(parts, "local")
        unplug(old)
        await give_up(parts)
        await do(parts, parts.clones.clone, CloneVm(vm="db", name="copy"))
        await assert_clean(parts)
        local = parts.pools.get("local").vms
        await until(lambda: len(matching(local, "*/*.qcow2")) == 2, "one file for each VM")
        assert state(parts, "db")["state"] == "running"
        for name in ("db", "copy"):
            await do(parts, parts.vms.delete, DeleteVm(vm=name, force=True))
        assert list(local.iterdir()) == []


@pytest.mark.parametrize("name", ["export-1", "backup-1", "site-1"])
async def test_a_temporary_snapshot_is_deleted_after_another_pool_was_given_up(host, old, name):
    async with host.running() as parts:
        await create(parts, "db", start=False)
        await do(parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, pool="old"))
        vm, snapshots = vm_named(parts.inventory, "db"), parts.temporary_snapshots
        async with snapshots.reading(vm, name):
            await snapshots.create(vm, name, "test")
            unplug(old)
            await give_up(parts)
        await until(lambda: not parts.tasks.active(vm.id), "the deletion")
        assert [task["error"] for task in parts.tasks.list() if task["error"]] == []
        assert not vm_named(parts.inventory, "db").snapshots
        await do(parts, parts.disks.remove, RemoveDisk(vm="db", disk="data"))
        await empty_trash(parts)
        await assert_clean(parts)


async def test_snapshots_in_a_scrapped_pool_hold_up_no_deletion(host, old):
    async with host.running() as parts:
        for name in ("db", "web"):
            await create(parts, name, pool="old", start=False)
            await do(parts, parts.snapshots.create, TakeSnapshot(vm=name, name="early"))
            await do(parts, parts.disk_moves.move, MoveDisk(vm=name, disk="root", pool="local"))
    early = DeleteSnapshot(vm="db", snapshot="early")
    async with host.running(pools={}) as parts:
        # While the directory exists, its name may be missing from vm.pools by mistake.
        error = await failure(parts, await parts.snapshots.delete(early, "test"))
        assert error["code"] == "vm.not_found"
        away = unplug(old)
        await do(parts, parts.snapshots.delete, early)
    async with host.running(pools={}) as parts:
        await do(parts, parts.vms.delete, DeleteVm(vm="web"))
        await assert_clean(parts)
    away.rename(old)
    async with host.running(pools={"old": str(old)}) as parts:
        assert (await parts.pool_service.describe_pools())[1]["state"] == "available"


async def test_a_trash_entry_is_purged_after_a_restart_without_its_pool(host, old):
    async with host.running() as parts:
        vm = await create(parts, "db", pool="old", start=False)
        await parts.trash_store.add_vm(vm, "rollback")
        await parts.inventory.drop(vm.id)
        unplug(old)
        await give_up(parts)
    async with host.running(pools={}) as parts:
        await empty_trash(parts)
        assert parts.trash_store.entries() == []


async def test_a_pool_that_is_present_in_any_way_is_not_given_up(host, old):
    async def refusal(parts, pool="old"):
        with pytest.raises(VmError) as caught:
            await give_up(parts, pool)
        assert not parts.pools.given_up
        return caught.value.code

    async with host.running() as parts:
        await create(parts, "db", pool="old")
        assert await refusal(parts) == "vm.conflict"
        assert await refusal(parts, "local") == "vm.invalid"
        assert await refusal(parts, "typo") == "vm.not_found"
        moved = unplug(old)
        assert await refusal(parts) == "vm.conflict"  # QEMU has its files open.
        await do(parts, parts.commands.stop, StopVm(vm="db", force=True))
    async with host.running(pools={"renamed": str(moved)}) as parts:
        await parts.pools.refresh(parts.pools.get("renamed"))
        assert await refusal(parts) == "vm.conflict"
    moved.rename(old)
    async with host.running(pools={}) as parts:
        assert await refusal(parts) == "vm.conflict"


async def test_a_pool_that_returns_is_untouched_until_it_is_accepted(host, old):
    async with host.running() as parts:
        deleted = await create(parts, "deleted", pool="old", start=False)
        kept = await create(parts, "kept", pool="old", start=False)
        away = unplug(old)
        await give_up(parts)
        with pytest.raises(PoolUnavailableError):
            await parts.pool_service.accept("old")
        assert parts.pools.given_up == {"old"}
        # A rollback that waited for the pool ends.
        await parts.disks._undo_add_disk(
            UndoAddDisk(id=kept.id, disk=kept.disks[0].model_copy(update={"id": "x", "file": "x"}))
        )
    away.rename(old)
    before = set(old.rglob("*"))
    async with host.running() as parts:
        assert (await parts.pool_service.describe_pools())[1]["state"] == "given-up"
        error = await failure(parts, await parts.commands.start(OfVm(vm="kept"), "test"))
        assert error["code"] == "vm.unavailable"
        await do(parts, parts.vms.delete, DeleteVm(vm="deleted"))
        assert set(old.rglob("*")) == before
        assert (await parts.pool_service.accept("old"))["state"] == "available"
        [orphan] = (await parts.pool_service.check())["findings"]
        assert (orphan["kind"], orphan["file"]) == ("orphan", f"machines/{deleted.id}")
    async with host.running() as parts:
        await do(parts, parts.commands.start, OfVm(vm="kept"))


async def test_a_shared_pool_is_given_up_once_no_node_reaches_it(new_data_directory, tmp_path):
    (tmp_path / "mount").symlink_to("team")
    on_a = {"pools": {"team": str(tmp_path / "mount")}}
    async with cluster_of("ab", new_data_directory, tmp_path, a=on_a) as (a, b):
        await bring(a.parts, "base", raw_disk(tmp_path / "base.raw"), "disk", "team")
        vm = await create(a.parts, "db", pool="team", image="base", disk_bytes=None, start=False)
        await b.is_indexed(vm)
        await until(lambda: b.parts.inventory.images, "the image on the other node")
        with pytest.raises(VmConflictError) as present:
            await give_up(a.parts, "team")
        (tmp_path / "mount").unlink()
        with pytest.raises(VmConflictError) as disconnected:
            await give_up(a.parts, "team")
        assert ["connection" in one.value.remedy for one in (present, disconnected)] == [
            False,
            True,
        ]
        unplug(tmp_path / "team")
        await b.parts.pools.refresh(b.parts.pools.get("team"))
        assert (await a.parts.lost_pools.give_up(GiveUpPool(pool="team")))["other_nodes"] == ["b"]
        reports = [await one.parts.lost_pools.give_up(GiveUpPool(pool="team")) for one in (a, b)]
        assert _format_losses(reports).count("novacron image delete") == 1
        await do(a.parts, a.parts.vms.delete, DeleteVm(vm="db"))
        await until(lambda: vm.id not in b.catalog.view(), "the end of the VM's record")
        await a.parts.cluster_images.deletion.delete_everywhere("base", ANN)
        await until(lambda: not a.parts.inventory.images and not b.parts.inventory.images)
        with trio.fail_after(DEADLINE):
            while (await a.parts.cluster_images.survey.collect(ANN)).copies:
                await trio.sleep(0.02)
        await bring(b.parts, "base", tmp_path / "base.raw", "disk")


@pytest.mark.slow
async def test_a_ceph_pool_that_is_gone_is_given_up(host, ceph, monkeypatch):
    ceph.new_pool()
    async with host.running() as parts:
        settings = parse_settings(*(ceph.request()[key] for key in CEPH_FIELDS), "")
        await parts.rbd_pools.save("old", await initialize_pool("old", settings))
        for name in ("db", "lost", "kept"):
            await create(parts, name, pool="old", start=False)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="early"))
        await move(parts, "local")
        with pytest.raises(VmConflictError):
            await give_up(parts)
        with ceph.unreachable(), monkeypatch.context() as patch:
            patch.setattr(server, "PROBE_TIMEOUT_SECONDS", 1)
            patch.setattr(server, "MAX_OUTAGE_SECONDS", 0)
            await until(lambda: parts.pools.absence_error(["old"]), "the pool's absence")
            assert parts.pools.absence_error(["old"]).remedy.count(HINT) == 1
            assert ("db", "snapshot", "early") in await give_up(parts)
            await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="early"))
            await do(parts, parts.vms.delete, DeleteVm(vm="lost"))
    async with host.running() as parts:
        assert parts.pools.given_up == {"old"}
        assert (await parts.pool_service.accept("old"))["state"] == "available"
        await do(parts, parts.commands.start, OfVm(vm="kept"))
