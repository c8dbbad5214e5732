"""A rebuild replaces only the root disk, and whatever fails leaves the VM with the old or the new one."""

import subprocess

import pytest

from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.orchestration.projects.core import use_of
from novacron.orchestration.storage.images.requests import RebuildVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    DeleteSnapshot,
    RestoreTrashEntry,
)
from novacron.vm.cloud_init.seed import instance_id, seed_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError, VmUnavailableError
from novacron.vm.versions import check_receiver
from tests.orchestration.disk_contents import assert_clean
from tests.orchestration.networks.reserving import nodes
from tests.orchestration.qemu_host import (
    MIB,
    bring,
    create,
    disk_path,
    do,
    empty_trash,
    failure,
    layers,
    restore,
    state,
    take,
    until,
    vm_directory,
)
from tests.orchestration.storage.test_snapshots import die, idle
from tests.vm_names import vm_named

OLD, NEW = "#cloud-config\nhostname: old\n", "#cloud-config\nhostname: new\n"


def web(parts):
    return vm_named(parts.inventory, "web")


async def prepare(parts, directory, **more):
    """Create web from the image one, with a further disk. The image two is larger."""
    for name, size in (("one", MIB), ("two", 2 * MIB)):
        (directory / name).write_bytes(name.encode().ljust(size, b"\0"))
        await bring(parts, name, directory / name, "disk")
    await create(parts, "web", image="one", user_data=OLD, **{"start": False, **more})
    await do(parts, parts.disks.add, AddDisk(vm="web", name="data", size_bytes=MIB))
    return web(parts)


def request(**more):
    return RebuildVm(**{"vm": "web", "image": "two", "user_data": NEW, "timeout": 0, **more})


def content(parts, directory):
    """Return the first bytes of the root disk, which name its image."""
    root = disk_path(parts, web(parts).root_disk())
    subprocess.run(["qemu-img", "convert", "-U", root, directory / "raw"], check=True)
    return (directory / "raw").read_bytes()[:3].decode()


def has_current_seed(parts):
    image = (vm_directory(parts, web(parts)) / "seed.iso").read_bytes()
    return all(one in image for one in seed_files(web(parts)).values())


async def test_a_running_vm_is_rebuilt_and_gets_its_old_root_disk_back(host, tmp_path):
    async with host.running() as parts:
        before = await prepare(parts, tmp_path, start=True)
        pid = state(parts, "web")["pid"]
        [entry] = (await do(parts, parts.rebuilds.rebuild, request(force=True)))["trash"]
        after = web(parts)
        assert (entry["reason"], entry["kind"], entry["disks"]) == ("rebuild", "disk", ["root"])
        assert (after.id, after.nics, after.disks[1:]) == (before.id, before.nics, before.disks[1:])
        assert (after.image, after.user_data, content(parts, tmp_path)) == ("two", NEW, "two")
        assert after.root_disk().id != before.root_disk().id
        assert use_of(after).disk_bytes == use_of(before).disk_bytes + 2 * MIB
        assert state(parts, "web")["state"] == "running"
        assert state(parts, "web")["pid"] != pid
        assert seed_files(after)["meta-data"] != seed_files(before)["meta-data"]
        assert instance_id(after) == instance_id(before)
        assert has_current_seed(parts)
        with pytest.raises(VmUnavailableError, match="a rebuilt root disk"):
            check_receiver(after, 9, "cannot migrate web", "an older node")
        spec = after.model_dump(mode="json")
        record = VmRecord(name="web", node="a", node_name="a", spec=spec, obstacle="local disks")
        assert "hostname" not in record.for_shared_state().model_dump_json()

        await parts.power.stop(after, force=True, timeout_seconds=0)
        [other] = (await do(parts, parts.trash.restore, RestoreTrashEntry(entry=entry["id"])))[
            "trash"
        ]
        assert (web(parts).image, content(parts, tmp_path)) == ("one", "one")
        assert seed_files(web(parts)) == seed_files(before)
        assert has_current_seed(parts)

        await do(parts, parts.trash.restore, RestoreTrashEntry(entry=other["id"], name="rebuilt"))
        assert [disk.name for disk in web(parts).disks] == ["root", "seed", "data", "rebuilt"]
        assert seed_files(web(parts)) == seed_files(before)


async def test_a_snapshot_outlasts_a_rebuild_and_the_purge_of_the_old_root_disk(host, tmp_path):
    async with host.running() as parts:
        before = await prepare(parts, tmp_path)
        await take(parts, "earlier")
        await do(parts, parts.rebuilds.rebuild, request())
        await do(parts, parts.rebuilds.rebuild, RebuildVm(vm="web"))
        assert (web(parts).user_data, content(parts, tmp_path)) == (NEW, "two")
        assert state(parts, "web")["state"] == "stopped"
        await empty_trash(parts)
        await restore(parts, "earlier")
        assert (web(parts).image, content(parts, tmp_path)) == ("one", "one")
        assert seed_files(web(parts))["meta-data"] == seed_files(before)["meta-data"]


async def test_a_snapshot_gets_the_seed_that_the_vm_has_lost_since(host, tmp_path):
    async with host.running() as parts:
        await prepare(parts, tmp_path)
        await take(parts, "earlier")
        # As after a return to a root disk without cloud-init, and a migration.
        disks = tuple(disk for disk in web(parts).disks if disk.kind != "seed")
        await parts.inventory.update(web(parts).id, disks=disks)
        (vm_directory(parts, web(parts)) / "seed.iso").unlink()
        await restore(parts, "earlier")
        assert has_current_seed(parts)


async def test_a_refusal_leaves_the_guest_running(host, tmp_path):
    async with host.running() as parts:
        before = await prepare(parts, tmp_path, start=True)
        pid = state(parts, "web")["pid"]

        async def refused(error, text, **more):
            wanted = request(**{"force": True, **more})
            with pytest.raises(error, match=text):
                await parts.rebuilds.plan(wanted).refine()
            with pytest.raises(error, match=text):
                await parts.rebuilds.rebuild(wanted, "test")

        await refused(VmConflictError, "web is running", force=False)
        await refused(VmNotFoundError, "three", image="three")
        await refused(VmInvalidError, "user data", user_data="#cloud-config\nruncmd: [a\n")
        await refused(VmInvalidError, "key", ssh_keys=["no key"])
        await refused(VmInvalidError, "less than the image", disk_bytes=MIB)
        await refused(VmInvalidError, "requires a kernel", append="quiet")
        assert web(parts) == before
        # As after the import of an archive that names the image of another project.
        disks = tuple(disk.model_copy(update={"image": None}) for disk in before.disks)
        await parts.inventory.update(before.id, disks=disks, image="shop_private")
        private = parts.inventory.image("two").model_copy(update={"name": "shop_private"})
        await parts.inventory.save_image(private)
        await refused(VmNotFoundError, "its project has no disk image", image=None)
        await parts.vms.edit(EditVm(vm="web", protect=True))
        await refused(VmConflictError, "protected")
        assert state(parts, "web")["pid"] == pid


async def test_the_uefi_variables_go_with_the_root_disk_also_if_the_start_fails(
    host, tmp_path, monkeypatch
):
    async def fail(*arguments, **options):
        raise VmUnavailableError("QEMU has failed")

    async with host.running() as parts:
        before = await prepare(parts, tmp_path, firmware="uefi")
        variables = parts.pools.get("local").path / variables_file(before).file
        blank = variables.read_bytes()
        variables.write_bytes(used := blank[:-4] + b"used")
        with monkeypatch.context() as patch:
            patch.setattr(type(parts.power), "start", fail)
            await parts.inventory.update(before.id, wanted="running")
            await failure(parts, await parts.rebuilds.rebuild(request(), "test"))
            await idle(parts)
            await parts.inventory.update(before.id, wanted="stopped")
        assert (web(parts).disks, web(parts).snapshots) == (before.disks, ())
        assert (web(parts).provisioning(), variables.read_bytes()) == (before.provisioning(), used)
        assert has_current_seed(parts)
        assert sorted(layers(parts)) == ["data", "root"]

        [entry] = (await do(parts, parts.rebuilds.rebuild, request()))["trash"]
        assert variables.read_bytes() == blank
        await do(parts, parts.trash.restore, RestoreTrashEntry(entry=entry["id"]))
        assert variables.read_bytes() == used
        await empty_trash(parts)
        assert [*variables.parent.glob("*.fd")] == [variables]


@pytest.mark.parametrize("is_site", [False, True])
async def test_a_rebuild_bars_the_vm_from_no_older_node_or_site(
    host, tmp_path, monkeypatch, is_site
):
    async def no_support(version):
        return False

    async with host.running() as parts:
        await prepare(parts, tmp_path)
        if is_site:
            monkeypatch.setattr(parts.context.hooks, "sites_support", no_support)
        else:
            older = PeerRelease("b", "b", 9, protects_vms=True)
            monkeypatch.setattr(parts.admission.releases, "_peers", lambda: [older])
        [note] = (await parts.rebuilds.plan(request()).refine()).notes
        assert "keeps its cloud-init instance id" in note
        assert note in (await do(parts, parts.rebuilds.rebuild, request()))["warning"]
        check_receiver(web(parts), 9, "cannot migrate web", "an older node")
        assert (content(parts, tmp_path), has_current_seed(parts)) == ("two", True)


async def test_a_guest_that_obeys_a_cancelled_rebuild_late_is_started_again(host, tmp_path):
    async with host.running() as parts:
        before = await prepare(parts, tmp_path, start=True, restart="no")
        guest = parts.power.guest_of(before)
        task = await parts.rebuilds.rebuild(request(force=True, timeout=3600), "test")
        await until(lambda: "shutting the guest" in str(parts.tasks.list("active")), "the shutdown")
        await parts.tasks.cancel(task.id)
        await idle(parts)
        assert (web(parts).disks, web(parts).snapshots) == (before.disks, ())
        assert (parts.power.guest_of(before), sorted(layers(parts))) == (guest, ["data", "root"])
        await guest.terminate()
        await until(lambda: parts.power.state(before.id).guest not in (None, guest), "the start")


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["local", "team"])
async def test_a_rebuilt_vm_migrates_with_its_old_root_disk_and_is_cloned_and_deleted(
    new_data_directory, tmp_path, pool
):
    async with nodes("ab", new_data_directory, tmp_path) as members:
        a, b = (one.parts for one in members)
        await prepare(a, tmp_path, pool=pool)
        await take(a, "earlier")
        [entry] = (await do(a, a.rebuilds.rebuild, request()))["trash"]
        await do(a, a.migration.migrate, MigrateVm(vm="web", to="b"))
        await do(b, b.snapshots.delete, DeleteSnapshot(vm="web", snapshot="earlier"))
        assert (content(b, tmp_path), web(b).root_disk().pool) == ("two", pool)
        await do(b, b.clones.clone, CloneVm(vm="web", name="copy"))
        await do(b, b.trash.restore, RestoreTrashEntry(entry=entry["id"]))
        assert (content(b, tmp_path), web(b).user_data) == ("one", OLD)
        for name in ("web", "copy"):
            await do(b, b.vms.delete, DeleteVm(vm=name))
        await empty_trash(b)
        await assert_clean(b)


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["quit", "3"])
async def test_a_node_that_is_killed_in_a_rebuild_rolls_back_before_it_tries_again(
    host, tmp_path, moment
):
    async with host.running() as parts:
        before = await prepare(parts, tmp_path, start=True)
    wanted = request(vm=before.id, force=True).model_dump()
    die(host, "vm.rebuild", moment, id=before.id, request=wanted)
    async with host.running() as parts:
        await idle(parts)
        await until(lambda: state(parts, "web")["state"] == "running", "the start")
        [entry] = web(parts).snapshots
        assert entry.disks == {before.root_disk().id: before.root_disk().file}
        assert (web(parts).disks[1:], web(parts).image) == (before.disks[1:], "two")
        assert sorted(layers(parts)) == ["data", "root", "root"]
        assert has_current_seed(parts)
