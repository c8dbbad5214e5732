"""Nothing that a guest wrote is lost as a side effect: it can be listed, brought back and purged."""

import subprocess

import pytest
import trio

from novacron.files.stored import new_id
from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    DeleteSnapshot,
    OfTrashEntry,
    RemoveDisk,
    ResizeDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
)
from novacron.vm.errors import VmCapacityError, VmConflictError, VmUnavailableError
from tests.listing import matching
from tests.orchestration.qemu_host import MIB, bring, create, ended, failure, restore, take, until
from tests.orchestration.replicas import content
from tests.orchestration.storage.test_snapshots import die
from tests.sampling import share
from tests.vm_names import id_of, vm_named


def path_of(parts, disk, vm):
    [found] = (one for one in vm_named(parts.inventory, vm).disks if one.name == disk)
    return parts.pools.get(found.pool).path_of(found.file)


def write(parts, byte, disk="root", vm="web"):
    command = ["qemu-io", "-f", "qcow2", "-c", f"write -P {byte} 0 4k", path_of(parts, disk, vm)]
    subprocess.run(command, check=True, capture_output=True)


def read(parts, disk="root", vm="web"):
    return content(path_of(parts, disk, vm))[0]


def overlays(parts):
    return matching(parts.pools.get("local").path, "[mts]*/**/*.qcow2")


async def idle(parts):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")


async def entries(parts):
    await idle(parts)
    return (await parts.trash.list())["entries"]


async def bring_back(parts, entry, name=None):
    request = RestoreTrashEntry(entry=entry["id"][:8], name=name)
    result = await ended(parts, await parts.trash.restore(request, "test"))
    await idle(parts)
    return result


async def purge(parts, entry):
    await ended(parts, await parts.trash.purge(OfTrashEntry(entry=entry["id"]), "test"))


async def add_disk(parts):
    request = AddDisk(vm="web", name="data", size_bytes=MIB)
    await ended(parts, await parts.disks.add(request, "test"))


async def with_one_entry(parts, **more):
    """A stopped VM whose disk reads 1, and the entry in which it reads 2."""
    await create(parts, "web", start=False, **more)
    write(parts, 1)
    await take(parts, "first")
    write(parts, 2)
    [entry] = (await restore(parts, "first"))["trash"]
    await idle(parts)
    return entry


async def test_a_restore_keeps_later_writes_and_disks_and_is_undone_without_loss(host):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        write(parts, 1)
        await take(parts, "first")
        write(parts, 2)
        await add_disk(parts)
        write(parts, 3, "data")
        result = await restore(parts, "first")
        assert (result["removed_disks"], read(parts)) == (["data"], 1)
        for _ in range(2):
            assert (await restore(parts, "first"))["trash"] == []
        [entry] = await entries(parts)
        assert (entry["id"], entry["disks"]) == (result["trash"][0]["id"], ["root", "data"])
        assert len(overlays(parts)) == 4
        assert [
            one["name"] for one in (await parts.vms.view(id_of(parts, "web")))["snapshots"]
        ] == ["first"]

        write(parts, 4)
        [displaced] = (await bring_back(parts, entry))["trash"]
        assert (read(parts), read(parts, "data")) == (2, 3)
        [displaced] = (await bring_back(parts, displaced))["trash"]
        assert read(parts) == 4
        await purge(parts, displaced)
        assert (await entries(parts), len(overlays(parts)), read(parts)) == ([], 2, 4)


async def test_uefi_variables_go_with_their_disks(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False, firmware="uefi")
        home = parts.pools.get("local").vms / vm.id
        variables = home / "uefi-variables.fd"
        variables.write_bytes(b"then")
        await take(parts, "first")
        variables.write_bytes(b"later")
        [entry] = (await restore(parts, "first"))["trash"]
        assert variables.read_bytes() == b"then"
        assert (await bring_back(parts, entry))["trash"] == []
        assert variables.read_bytes() == b"later"
        assert len(list(home.glob("*.fd"))) == 2


async def test_a_removed_disk_is_attached_again(host):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        await add_disk(parts)
        write(parts, 3, "data")
        removal = await parts.disks.remove(RemoveDisk(vm="web", disk="data"), "test")
        [entry] = (await ended(parts, removal))["trash"]
        await add_disk(parts)
        with pytest.raises(VmConflictError):
            await bring_back(parts, entry)
        await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        await bring_back(parts, entry, "old")
        assert (read(parts, "old"), read(parts, "data"), await entries(parts)) == (3, 0, [])


async def test_an_entry_outlives_its_vm_with_its_image_and_becomes_a_new_vm(host, tmp_path_factory):
    image = tmp_path_factory.mktemp("images") / "base.qcow2"
    await trio.run_process(["qemu-img", "create", "-q", "-f", "qcow2", image, "1M"])
    async with host.running() as parts:
        await bring(parts, "base", image, "disk")
        entry = await with_one_entry(parts, image="base")
        result = await ended(parts, await parts.vms.delete(DeleteVm(vm="web"), "test"))
        assert [(one["id"], one["kind"]) for one in result["trash"]] == [(entry["id"], "vm")]
        assert len(overlays(parts)) == 2
    async with host.running() as parts:
        with pytest.raises(VmConflictError):
            await parts.images.delete("base")
        assert (await bring_back(parts, entry, "again"))["id"] != entry["vm_id"]
        assert (read(parts, vm="again"), await entries(parts)) == (2, [])
        await ended(parts, await parts.commands.start(OfVm(vm="again"), "test"))


async def test_an_entry_becomes_a_stopped_vm_on_a_host_that_is_too_small_for_it(host):
    async with host.running() as parts:
        entry = await with_one_entry(parts)
        await ended(parts, await parts.vms.delete(DeleteVm(vm="web"), "test"))
        parts.admission.capacity.memory_limit_bytes = parts.admission.capacity.cpu_limit = 0
        await bring_back(parts, entry, "again")
        assert read(parts, vm="again") == 2
        with pytest.raises(VmCapacityError):
            await parts.power.start(vm_named(parts.inventory, "again"))


async def test_what_an_earlier_release_set_aside_is_listed_and_restored(host):
    host.without_work.add("purge expired trash entries")  # It would find half-written files.
    async with host.running() as parts:
        pool = parts.pools.get("local").path
        old = pool / "superseded/db.20261201-120000/machines/0123abcd"
        old.mkdir(parents=True)
        new = ["qemu-img", "create", "-q", "-f", "qcow2"]
        below = ["-b", "../../machines/0123abcd/root.qcow2", "-F", "qcow2"]
        await trio.run_process([*new, old / "root.qcow2", "1M"])
        await trio.run_process(["qemu-io", "-c", "write -P 7 0 4k", old / "root.qcow2"])
        await trio.run_process([*new, *below, old / "root.1.qcow2"])
        for _ in range(2):
            await parts.trash_store.adopt_unrecorded(parts.pool_service.may_be_shared)
        [entry] = await entries(parts)
        assert (entry["vm"], entry["reason"], entry["disks"]) == ("db", "fail-over", ["root"])
        name = (await bring_back(parts, entry))["name"]
        assert (read(parts, vm=name), list((pool / "superseded").iterdir())) == (7, [])


async def test_orphaned_files_return_to_their_place(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        name = f"machines/{vm.id}/stray.qcow2"
        stray = parts.pools.get("local").path_of(name)
        stray.write_bytes(b"data")
        await parts.trash_store.add_orphans("local", [name])
        [entry] = await entries(parts)
        assert not stray.exists()
        await bring_back(parts, entry)
        assert (stray.read_bytes(), await entries(parts)) == (b"data", [])


async def test_a_rollback_keeps_what_the_guest_has_written(host, monkeypatch):
    async with host.running() as parts:

        async def runs_and_fails(vm, **_):
            parts.hypervisor.directory(vm.id).mkdir(parents=True, exist_ok=True)
            write(parts, 9, vm=vm.name)
            raise VmUnavailableError("QEMU has ended")

        await with_one_entry(parts)
        write(parts, 5)
        vm = vm_named(parts.inventory, "web")
        await parts.inventory.update(vm.id, wanted="running")
        with monkeypatch.context() as patched:
            patched.setattr(parts.power, "start", runs_and_fails)
            with pytest.raises(AssertionError, match="QEMU has ended"):
                await create(parts, "new")
            restoring = await parts.snapshots.restore(
                RestoreSnapshot(vm="web", snapshot="first"), "test"
            )
            stopping = await parts.commands.stop(StopVm(vm="web"), "test")
            await failure(parts, restoring)
            await ended(parts, stopping)
            await idle(parts)
        assert read(parts) == 5
        _, created, restored = await entries(parts)
        [named] = parts.tasks.view(restoring.id)["result"]["trash"]
        assert named["id"] == restored["id"]
        assert {created["reason"], restored["reason"]} == {"rollback"}
        await bring_back(parts, created, "new")
        await bring_back(parts, restored)
        assert (read(parts, vm="new"), read(parts)) == (9, 9)


async def test_entries_migrate_with_their_vm(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        state = await with_one_entry(a)
        await add_disk(a)
        write(a, 3, "data")
        removal = await a.disks.remove(RemoveDisk(vm="web", disk="data"), "test")
        [disk] = (await ended(a, removal))["trash"]
        await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        assert (await entries(a), len(await entries(b))) == ([], 2)
        await bring_back(b, state)
        await bring_back(b, disk)
        assert (read(b), read(b, "data")) == (2, 3)


async def test_entries_expire_by_themselves_also_after_a_restart(host):
    host.orchestration["trash_retention"] = 0.3
    async with host.running() as parts:
        parts.stop_work("purge expired trash entries")
        await with_one_entry(parts)
    async with host.running() as parts:
        await until(lambda: not parts.trash_store.entries(), "the expiry")
        await idle(parts)
        assert (len(overlays(parts)), read(parts)) == (2, 1)


async def test_a_full_pool_names_the_trash_which_can_be_purged(host):
    async with host.running() as parts:
        entry = await with_one_entry(parts)
    async with host.running(reserved_disk_bytes=2**60) as parts:
        with pytest.raises(VmCapacityError) as refusal:
            await add_disk(parts)
        assert "novacron trash" in refusal.value.remedy
        await purge(parts, entry)
        assert len(overlays(parts)) == 2


async def test_queued_tasks_are_checked_when_they_run(host):
    async with host.running() as parts:
        await create(parts, "web")
        await take(parts, "first", memory=False)
        vms = parts.vms
        blocker = await parts.commands.stop(StopVm(vm="web", timeout=600), "test")
        first = {"vm": "web", "snapshot": "first"}
        root = {"vm": "web", "disk": "root"}
        data = AddDisk(vm="web", name="data", size_bytes=MIB)
        queued = [
            (await parts.disks.resize(ResizeDisk(**root, size_bytes=10 * MIB), "test"), None),
            (
                await parts.disks.resize(ResizeDisk(**root, size_bytes=5 * MIB), "test"),
                "vm.invalid",
            ),
            (grown := await parts.disks.resize(ResizeDisk(**root, grow_bytes=MIB), "test"), None),
            (await parts.disks.add(data, "test"), None),
            (await parts.disks.add(data, "test"), "vm.conflict"),
            (await parts.snapshots.delete(DeleteSnapshot(**first), "test"), None),
            (await parts.snapshots.delete(DeleteSnapshot(**first), "test"), "vm.not_found"),
            (await parts.snapshots.restore(RestoreSnapshot(**first), "test"), "vm.not_found"),
            (await vms.delete(DeleteVm(vm="web", force=True), "test"), None),
            (await vms.delete(DeleteVm(vm="web", force=True), "test"), "vm.not_found"),
            (await parts.disks.add(data, "test"), "vm.not_found"),
        ]
        if parts.tasks.view(blocker.id)["state"] in ("waiting", "running"):
            await parts.tasks.cancel(blocker.id)
        codes = [
            ((await parts.tasks.wait_ended(task.id)).error or {}).get("code") for task, _ in queued
        ]
        assert codes == [code for _, code in queued]
        assert (await ended(parts, grown))["size_bytes"] == 11 * MIB


KILLS = [
    *(("vm", moment) for moment in ("move", "3", "4", "5")),
    *(("state", moment) for moment in ("4", "3", "5", "6")),
    *(("disk", moment) for moment in ("3", "4")),
    *(("files", moment) for moment in ("move", "3")),
]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "moment"), share(KILLS, 11))
async def test_a_restore_ends_well_after_its_node_was_killed(host, kind, moment):
    async with host.running() as parts:
        if kind in ("vm", "state"):
            await with_one_entry(parts)
        else:
            await create(parts, "web", start=False)
        stray = f"machines/{vm_named(parts.inventory, 'web').id}/stray"
        if kind == "vm":
            await ended(parts, await parts.vms.delete(DeleteVm(vm="web"), "test"))
        elif kind == "disk":
            await add_disk(parts)
            write(parts, 2, "data")
            removal = RemoveDisk(vm="web", disk="data")
            await ended(parts, await parts.disks.remove(removal, "test"))
        elif kind == "files":
            parts.pools.get("local").path_of(stray).write_bytes(b"data")
            await parts.trash_store.add_orphans("local", [stray])
        await idle(parts)
        [entry] = parts.trash_store.entries()
    name = "web" if kind == "vm" else None
    arguments = {"entry": entry.id, "holder": entry.holder_id, "new_id": new_id(), "name": name}
    die(host, "trash.restore", moment, **arguments)
    async with host.running() as parts:
        assert await entries(parts) == []
        assert {task["state"] for task in parts.tasks.list()} == {"done"}
        if kind == "files":
            assert parts.pools.get("local").path_of(stray).read_bytes() == b"data"
        else:
            assert read(parts, "data" if kind == "disk" else "root") == 2
            assert (await parts.pool_service.check())["findings"] == []
