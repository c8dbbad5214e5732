"""Admission, protection, references and versions, on a node with real pools."""

import json

import pytest
import trio

from novacron.database.host_records import Put
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, OfVm, PublishedPort
from novacron.orchestration.frame.spec_versions import check_spec_supported, serve_spec_version
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.scheduler.candidates import (
    build_fleet,
    host_of,
    need_of,
    need_of_listed,
)
from novacron.orchestration.storage.requests import AddDisk, RemoveDisk
from novacron.orchestration.vms.provisioner import AdmittedPlan, CreatePlan
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.spec import Nic, Publish, Vm
from novacron.vm.versions import SPEC_VERSION
from tests.orchestration.qemu_host import MIB, bring, create, ended, failure, state, submit
from tests.orchestration.twins import Switchboard
from tests.vm_names import has_vm, id_of, vm_named


def record(name, **more):
    return Vm(**{"name": name, "memory_bytes": 64 * MIB, **more})


async def test_a_protected_vm_keeps_itself_and_its_disks(host):
    async with host.running() as parts:
        vms = parts.vms
        vm = await create(parts, "db", start=False, protect=True)
        await ended(
            parts, await parts.disks.add(AddDisk(vm="db", name="data", size_bytes=MIB), "t")
        )
        with pytest.raises(VmConflictError, match="cannot delete"):
            await vms.delete(DeleteVm(vm="db", force=True), "t")
        with pytest.raises(VmConflictError, match="cannot remove"):
            await parts.disks.remove(RemoveDisk(vm="db", disk="data"), "t")
        # As a task does that was submitted before the protection.
        queued = await parts.provisioner.delete(vm, caller="t")
        assert (await failure(parts, queued))["code"] == "vm.conflict"
        assert len((await parts.vms.view(id_of(parts, "db")))["disks"]) == 2
        assert (await vms.edit(EditVm(vm="db", protect=False)))["protect"] is False
        await ended(parts, await vms.delete(DeleteVm(vm="db"), "t"))
        assert not has_vm(parts, "db")


async def test_references_follow_a_rename_and_after_ends_with_a_deletion(host):
    host.without_work.add("update references to renamed VMs")  # It would replace the remote names.
    async with host.running() as parts:
        await create(parts, "db", start=False)
        # Names alone, as earlier releases stored them.
        await parts.inventory.save(record("web", after=("db",), near=("db",), away_from=("far",)))
    async with host.running() as parts:
        await parts.vms.edit(EditVm(vm="db", name="postgres"))
        await parts.inventory.save(record("db"))
        await parts.inventory.refresh_references({"1": "far"})
        await parts.inventory.refresh_references({"1": "further", "2": "far"})
    async with host.running() as parts:
        web = state(parts, "web")
        assert (web["after"], web["near"], web["away_from"]) == (
            ["postgres"],
            ["postgres"],
            ["further"],
        )
        await ended(parts, await parts.vms.delete(DeleteVm(vm="postgres"), "t"))
        assert state(parts, "web")["after"] == []


async def test_concurrent_changes_all_stay_and_none_revives_a_deleted_vm(host):
    async with host.running() as parts:
        vm = await parts.inventory.save(record("web"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(parts.vms.edit, EditVm(vm="web", cpus=2))
            nursery.start_soon(parts.vms.edit, EditVm(vm=vm.id, name="www"))
            nursery.start_soon(lambda: parts.inventory.update(vm.id, autostart="never"))
        now = parts.inventory.get(vm.id)
        assert (now.cpus, now.name, now.autostart) == (2, "www", "never")
        await parts.inventory.drop(vm.id)
        with pytest.raises(VmNotFoundError):
            await parts.inventory.update(vm.id, wanted="stopped")


async def test_every_way_in_passes_the_same_checks(host):
    bridged = record("new", nics=(Nic(kind="bridge", bridge="br9", mac="52:54:00:00:00:01"),))
    async with host.running(shared_pools=("shared",), pools={"shared": str(pool(host))}) as parts:
        await parts.inventory.save(record("taken"))
        refused = [
            (record("new", memory_bytes=2**47), VmCapacityError),
            (record("new", spec_version=SPEC_VERSION + 1), VmUnavailableError),
            (bridged, VmInvalidError),
        ]
        for purpose in set(Purpose) - {Purpose.EDIT}:
            await parts.admission.admit(record("new", pool="shared"), purpose, runs=True)
            for vm, error in refused:
                with pytest.raises(error):
                    shared = vm.model_copy(update={"pool": "shared"})
                    await parts.admission.admit(shared, purpose, runs=True)
            # A VM that has its name already keeps it, also beside a duplicate.
            gives_name = purpose in (Purpose.CREATE, Purpose.CLONE, Purpose.IMPORT)
            refusals = await parts.admission.dry_run(record("TAKEN", pool="shared"), purpose)
            assert [type(one) for one in refusals.values()] == [VmConflictError] * gives_name
        found = await parts.admission.dry_run(
            bridged.model_copy(update={"memory_bytes": 2**47}), Purpose.MIGRATE
        )
        assert sorted(error.code for error in found.values()) == ["vm.capacity", "vm.invalid"]


def pool(host):
    path = host.root / "shared"
    path.mkdir(parents=True)
    return path


async def test_a_creation_is_checked_again_when_its_task_runs(host):
    async with host.running() as parts:
        await parts.admission.cordon.set("")
        task = await parts.provisioner.create(
            AdmittedPlan(CreatePlan(record("web"), start=False)), "t"
        )
        assert (await failure(parts, task))["code"] == "vm.conflict"
        assert not has_vm(parts, "web")


async def test_a_vm_on_a_bridge_publishes_no_port(host):
    port = {"host_port": 28080, "guest_port": 80}
    # The loopback interface stands in for a bridge: nothing is connected to it.
    nic = Nic(kind="bridge", bridge="lo", mac="52:54:00:00:00:01", publish=(Publish(**port),))
    async with host.running(bridges=("lo",)) as parts:
        request = CreateVm(name="new", disk_bytes=MIB, bridge="lo", publish=[port])
        with pytest.raises(VmInvalidError, match="cannot publish"):
            await submit(parts, request)
        await parts.inventory.save(record("old", nics=(nic,)))
        assert (await parts.vms.edit(EditVm(vm="old", cpus=2)))["publish"] == []
        with pytest.raises(VmInvalidError, match="cannot publish"):
            other = PublishedPort(host_port=28081, guest_port=80)
            await parts.vms.edit(EditVm(vm="old", publish=[other]))


async def test_a_record_of_a_later_release_is_neither_run_nor_stripped(host):
    vm = record("web", wanted="running", restart="no", autostart="never")
    later = vm.model_dump(mode="json") | {"spec_version": SPEC_VERSION + 1, "tpm": True}
    odd = later | {"id": "1", "name": "odd", "firmware": "coreboot"}
    async with host.running() as parts:
        for one in (later, odd):
            await parts.records.apply(Put("machine", one["id"], one["name"], json.dumps(one)))
    async with host.running() as parts:
        with pytest.raises(VmUnavailableError):
            await parts.vms.edit(EditVm(vm="web", cpus=2))
        with pytest.raises(VmUnavailableError):
            await parts.inventory.update(vm.id, cpus=2)
        with pytest.raises(VmUnavailableError):
            await parts.power.start(vm_named(parts.inventory, "web"))
        await parts.inventory.update(vm.id, wanted="stopped")
        stored = {one["name"]: one for one in map(json.loads, await parts.records.load("machine"))}
        assert stored == {"web": later | {"wanted": "stopped"}, "odd": odd}


async def test_a_node_of_the_first_release_gets_only_what_it_knows():
    board = Switchboard()
    sender = board.node("a")
    board.node("old")
    serve_spec_version(board.node("new"))
    protected = record("web", protect=True)
    await check_spec_supported(sender, Node("old", "old"), record("web"), "cannot migrate web")
    await check_spec_supported(sender, Node("new", "new"), protected, "cannot migrate web")
    with pytest.raises(VmUnavailableError, match="cannot migrate web"):
        await check_spec_supported(sender, Node("old", "old"), protected, "cannot migrate web")


async def test_placement_avoids_a_node_that_is_too_old():
    room = {"memory_limit_bytes": 2**34, "cpus": 8, "cpus_limit": 8}
    old, new = HostStatus("a", "a", "", **room), HostStatus("b", "b", "", spec_version=2, **room)
    hosts = await build_fleet([host_of(old, ()), host_of(new, ())], 1.0)
    for protect, excluded in ((False, []), (True, ["a"])):
        vm = record("web", protect=protect)
        for need in (need_of(vm, new, runs=True), need_of_listed(vm.model_dump(mode="json"))):
            assert list(hosts.decide(need).excluded) == excluded
    assert CreateVm(name="web", protect=False).model_dump(exclude_unset=True) == {"name": "web"}


async def test_two_starts_at_once_do_not_get_the_same_memory(host):
    async with host.running() as parts:
        names = [(await create(parts, name, start=False)).name for name in "ab"]
        parts.admission.capacity.memory_limit_bytes = 100 * MIB
        await parts.hypervisor.capabilities()
        tasks = [await parts.commands.start(OfVm(vm=name), "t") for name in names]
        errors = [(await parts.tasks.wait_ended(task.id)).error for task in tasks]
        assert [error["code"] for error in errors if error] == ["vm.capacity"]


async def test_an_edit_ejects_at_once_and_says_what_waits_for_a_restart(host, tmp_path):
    iso = tmp_path / "install.iso"
    iso.write_bytes((bytes(32768) + b"\x01CD001\x01").ljust(MIB, b"\0"))
    async with host.running() as parts:
        await bring(parts, "install", iso, "iso")
        vm = await create(parts, "web", iso="install")
        guest = parts.power.state(vm.id).guest

        async def inserted():
            return [one for one in await guest.execute("query-block") if "inserted" in one]

        before = len(await inserted())
        view = await parts.vms.edit(EditVm(vm="web", eject=True, protect=True))
        assert len(await inserted()) == before - 1
        assert [disk["kind"] for disk in view["disks"]] == ["disk"]
        assert not view["restart_needed"]
        assert (await parts.vms.edit(EditVm(vm="web", cpus=2)))["restart_needed"]
