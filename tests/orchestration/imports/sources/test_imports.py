"""Imports from Debian's libvirt, through the API of a real node."""

import hashlib

import pytest

from novacron.vm.devices import state_files
from novacron.vm.errors import VmUnavailableError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.sources.libvirt import Libvirt
from novacron.vm.uefi.variable_store import VariableStoreError, read_variables
from tests.orchestration.imports.sources.admins import (
    MAC,
    MIB,
    TO_USER,
    admin_at,
    define,
    has_autostart,
    hold,
    is_guarded,
)
from tests.vm_names import vm_named
from tests.waiting import until

pytestmark = pytest.mark.root("runs libvirtd and sshd in namespaces")


def assert_as_before(admin, old, id, state="running"):
    admin.assert_no_vms()
    assert (old.state(id), has_autostart(old, id), is_guarded(old, id)) == (state, True, False)


async def test_a_running_vm_moves_in_and_its_original_is_released(root, old, tmp_path):
    id, disk = define(old, tmp_path, "shop", running=True, autostart=True, mac=MAC, tags=["Web"])
    content = hashlib.sha256(disk.read_bytes()).digest()
    async with admin_at(root, old) as admin:
        outcome = await admin.imported("SHOP", live=True, **TO_USER)
        assert (outcome["name"], outcome["state"]) == ("shop", "running")
        await admin.settled()
        vm = await admin("vm.read", vm="shop")
        assert (vm["state"], vm["live_import"], vm["guest_uuid"]) == ("running", None, id)
        assert (vm["nics"][0]["mac"], vm["autostart"], vm["tags"]) == (MAC, "always", ["web"])
        admin.assert_disk("shop", disk)
        text = await admin.refused("source.import", "vm.conflict", vms=["shop"], name="again")
        assert "imported already, as shop" in text
    assert (old.state(id), has_autostart(old, id), is_guarded(old, id)) == (
        "shut off",
        False,
        False,
    )
    assert hashlib.sha256(disk.read_bytes()).digest() == content


async def test_a_stopped_vm_is_copied_and_can_be_imported_again_once_deleted(root, old, tmp_path):
    id, disk = define(old, tmp_path, "shop")
    async with admin_at(root, old) as admin:
        assert (await admin("source.vm.list"))["vms"][0]["disk_bytes"] == 16 * MIB
        await admin("project.create", name="team")
        outcome = await admin.imported(id, project="team", cpus=2, memory_bytes=96 * MIB)
        vm = await admin("vm.read", vm="team_shop")
        assert (outcome["state"], vm["cpus"], vm["memory_bytes"]) == ("stopped", 2, 96 * MIB)
        assert (vm["live_import"], is_guarded(old, id)) == (None, False)
        admin.assert_disk("team_shop", disk)
        await admin("vm.edit", vm="team_shop", name="store")
        [listed] = (await admin("source.vm.list"))["vms"]
        assert (listed["imported_as"], listed["needs"]) == ("team_store", [])
        await admin.task("vm.delete", vm="team_store")
        assert await admin.needs("shop") == ""


async def test_a_vm_with_too_many_nics_has_a_need_and_keeps_the_names_of_the_rest(
    root, old, tmp_path
):
    nic = "<interface type='user'><model type='virtio'/></interface>"
    define(old, tmp_path, "router", q35=True, extra_devices=nic * 11)
    without_last = [{"source": "NIC 11", "network": None}]
    async with admin_at(root, old) as admin:
        [listed] = (await admin("source.vm.list"))["vms"]
        assert (
            "at most 10. Omit 1 of them, as with --map-network 'NIC 11=none'" in listed["needs"][-1]
        )
        twice = [{"source": f"NIC {one}", "network": "user"} for one in (1, 2)]
        assert "--map-network 'NIC 2=none'" in await admin.needs("router", network_map=twice)
        assert "at most 10" in await admin.needs("router", trial=True)
        plan = await admin(
            "source.import.plan", vms=["router"], trial=True, network_map=without_last
        )
        [vm] = plan["vms"]
        names = [(one["former_guest_name"], one["guest_name"]) for one in vm["plan"]["nics"]]
        assert (vm["needs"], names) == ([], [(f"enp{bus}s0",) * 2 for bus in range(1, 11)])


async def test_a_failure_after_the_shutdown_starts_the_original_again(
    root, old, tmp_path, monkeypatch
):
    """By then its disks are served, and the servers' locks would keep it from starting."""

    async def fail(*arguments, **options):
        assert old.state(id) == "shut off"
        raise VmUnavailableError("injected fault")

    id, _ = define(old, tmp_path, "shop", running=True, autostart=True)
    monkeypatch.setattr(Hypervisor, "start", fail)
    async with admin_at(root, old) as admin:
        error = await admin.failure(await admin.begin("shop", live=True))
        assert error["what"] == "injected fault"
        assert "shop at old is as it was before" in error["why"]
        assert_as_before(admin, old, id)


async def test_a_node_that_stops_before_the_boot_puts_the_original_back(
    root, old, tmp_path, monkeypatch
):
    id, _ = define(old, tmp_path, "shop", running=True, autostart=True)
    reached = hold(monkeypatch, Libvirt, "mark")
    async with admin_at(root, old) as admin:
        task = await admin.begin("shop", live=True)
        await reached.wait()
        assert (old.state(id), has_autostart(old, id), is_guarded(old, id)) == (
            "shut off",
            False,
            True,
        )
        old.link.cut()
        old.link.reset()
    async with admin_at(root) as admin:
        await until(lambda: not admin.host.inventory.vms)
        await admin.refused("source.remove", "vm.conflict")
        old.link.restore()
        assert (await admin.failure(task))["what"].endswith("was interrupted")
        await admin.settled()
        assert_as_before(admin, old, id)


async def test_a_source_that_cannot_serve_is_found_out_by_the_plan(root, old, tmp_path):
    id, _ = define(old, tmp_path, "shop", running=True, autostart=True)
    async with admin_at(root, old) as admin:
        with old.replaced("qemu-nbd", "echo broken >&2; exit 1"):
            assert "broken" in await admin.needs("shop", live=True)
        assert_as_before(admin, old, id)


async def test_what_the_guard_cannot_enforce_is_said_before_the_import(root, old, tmp_path):
    id, _ = define(old, tmp_path, "shop")
    gap = "Another definition with the same disks, here or on another host, can still start."
    async with admin_at(root, old) as admin:
        for trial in (False, True):
            [planned] = (await admin("source.import.plan", vms=["shop"], trial=trial))["vms"]
            assert (gap in planned["warnings"]) != trial
        assert not is_guarded(old, id)
        assert (await admin.imported("shop"))["warnings"].count(gap) == 1


async def test_uefi_variables_and_the_tpm_are_kept_and_no_loss(root, old, tmp_path):
    id, _ = define(old, tmp_path, "shop", uefi=True, tpm=True, boot=False, memory_mib=128)
    async with admin_at(root, old) as admin:
        [never_started] = (await admin("source.vm.list"))["vms"]
        assert any("TPM" in loss for loss in never_started["not_carried_over"])
        old.virsh("start", id)
        store = old.path("/var/lib/libvirt/qemu/nvram/shop_VARS.fd")
        await until(lambda: any(name == "BootOrder" for _, name in _variables(store)), every=0.2)
        old.virsh("destroy", id)
        [listed] = (await admin("source.vm.list"))["vms"]
        outcome = await admin.imported("shop")
        assert outcome["not_carried_over"] == listed["not_carried_over"]
        assert not [loss for loss in listed["not_carried_over"] if "TPM" in loss or "UEFI" in loss]
        vm = vm_named(admin.host.inventory, "shop")
        files = await state_files.read_all(admin.host.pools, vm, {})
        tpm = old.path(f"/var/lib/libvirt/swtpm/{id}/tpm2/tpm2-00.permall").read_bytes()
        assert files["tpm-state.bin"].startswith(tpm)
        kept = read_variables(files["uefi-variables.fd"])
        boot = {key: one for key, one in _variables(store).items() if key[1].startswith("Boot")}
        assert boot.items() <= kept.items()
        await admin.task("vm.start", vm="shop")
        await admin.task("vm.stop", vm="shop", force=True)


def _variables(store):
    try:
        return read_variables(store.read_bytes())
    except VariableStoreError:  # The firmware is writing.
        return {}
