"""Imports from Debian's libvirt, through the API of a real node."""

import hashlib

import pytest

from novacron.vm.devices import state_files
from novacron.vm.errors import VmUnavailableError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.sources.errors import SourceError
from novacron.vm.sources.libvirt import Libvirt
from novacron.vm.sources.model import Startup
from novacron.vm.uefi.variable_store import VariableStoreError, read_variables
from tests.api.nodes import paired
from tests.orchestration.imports.sources.admins import (
    MIB,
    SLOWLY,
    WRITING_GUEST,
    Admin,
    admin_at,
    define,
    has_autostart,
    hold,
    is_guarded,
)
from tests.vm.sources.lab import DEAF_GUEST
from tests.vm_names import vm_named
from tests.waiting import until

pytestmark = pytest.mark.root("runs libvirtd and sshd in namespaces")

MAC = "52:54:00:12:34:56"
TO_USER = {"network_map": [{"source": "NIC 1", "network": "user"}]}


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


async def test_what_would_fail_is_refused_while_the_original_runs(root, old, tmp_path):
    id, _ = define(old, tmp_path, "shop", running=True, autostart=True, mac=MAC)
    live = {"live": True, **TO_USER}
    async with admin_at(root, old) as admin:
        assert await admin.needs("shop", **live) == ""
        assert "--live" in await admin.needs("shop", **TO_USER)
        assert "it is running at old" in await admin.needs("shop", trial=True)
        assert (
            "--map-network 'NIC 1=NETWORK'" in (await admin("source.vm.list"))["vms"][0]["needs"][0]
        )
        nowhere = [{"source": "nic 1", "network": "lan"}]
        assert "lan" in await admin.needs("shop", live=True, network_map=nowhere)
        assert "nowhere" in await admin.needs("shop", pool="nowhere", **live)
        assert "too large" in await admin.needs("shop", memory_bytes=2**40, **live)
        await admin("project.create", name="team", cpus=1, allows=["user-network"])
        assert "quota" in await admin.needs("shop", project="team", cpus=2, **live)
        with old.replaced("qemu-nbd", "echo broken >&2; exit 1"):
            assert "broken" in await admin.needs("shop", **live)
        nics = [{"network": "user", "mac": MAC}]
        other = {"start": False, "memory_bytes": 64 * MIB, "disk_bytes": MIB, "nics": nics}
        await admin.task("vm.create", name="shop", uuid=id, **other)
        text = await admin.refused("source.import", "vm.conflict", vms=["shop"], **live)
        assert f"shop has its UUID {id} and its MAC address {MAC}" in text
        await admin.task("vm.delete", vm="shop")
        await admin.refused("source.import", "vm.not_found", vms=["--all"], **live)
        await admin.refused("source.import", "vm.not_found", tag="none", **live)
        for wrong in ({}, {"tag": "a", "name": "b"}, {"vms": ["shop"], "trial": True}):
            await admin.refused("source.import", "vm.invalid", **wrong, **live)
        assert_as_before(admin, old, id)
    async with admin_at(root, settings={"vm.reserved_disk_bytes": 2**50}) as admin:
        await admin.refused("source.import", "vm.capacity", vms=["shop"], **live)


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


@pytest.mark.parametrize("step", ["mark", "start"])
async def test_a_failure_after_the_shutdown_starts_the_original_again(
    root, old, tmp_path, monkeypatch, step
):
    async def fail(*arguments, **options):
        assert old.state(id) == "shut off"
        raise (SourceError if step == "mark" else VmUnavailableError)("injected fault")

    id, _ = define(old, tmp_path, "shop", running=True, autostart=True)
    monkeypatch.setattr(Libvirt if step == "mark" else Hypervisor, step, fail)
    async with admin_at(root, old) as admin:
        error = await admin.failure(await admin.begin("shop", live=True))
        assert error["what"] == "injected fault"
        assert "shop at old is as it was before" in error["why"]
        assert_as_before(admin, old, id)


async def test_a_guest_that_ignores_the_shutdown_is_powered_off_only_on_request(
    root, old, tmp_path
):
    id, _ = define(old, tmp_path, "shop", running=True, autostart=True, boot=DEAF_GUEST)
    briefly = {"live": True, "shutdown_seconds": 1}
    async with admin_at(root, old) as admin:
        remedy = (await admin.failure(await admin.begin("shop", **briefly)))["remedy"]
        assert "--power-off; if the guest shuts down after all" in remedy
        assert_as_before(admin, old, id)
        assert (await admin.imported("shop", power_off=True, **briefly))["state"] == "running"


async def test_a_guest_that_shuts_down_after_a_cancellation_is_started_again(
    root, old, tmp_path, monkeypatch
):
    id, _ = define(old, tmp_path, "shop", running=True, autostart=True)
    reached = hold(monkeypatch, "shut_down")
    async with admin_at(root, old) as admin:
        task = await admin.begin("shop", live=True)
        await reached.wait()
        assert (await admin("task.cancel", task=task["id"]))["state"] == "cancelled"
        await admin.until("source.read", lambda source: source["imports"][0]["problem"])
        old.virsh("destroy", id)
        await admin.settled()
        assert_as_before(admin, old, id)


async def test_a_node_that_stops_before_the_boot_puts_the_original_back(
    root, old, tmp_path, monkeypatch
):
    id, _ = define(old, tmp_path, "shop", running=True, autostart=True)
    reached = hold(monkeypatch, "mark")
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


async def test_the_guard_is_lifted_although_that_fails_and_the_node_restarts(
    root, old, tmp_path, monkeypatch
):
    async def fail(*arguments):
        raise SourceError("injected fault")

    id, _ = define(old, tmp_path, "shop", autostart=True)
    with monkeypatch.context() as patch:
        patch.setattr(Libvirt, "unguard", fail)
        async with admin_at(root, old) as admin:
            assert "injected fault" in (await admin.imported("shop"))["warnings"][-1]
            [pending] = (await admin("source.read"))["imports"]
            assert (pending["state"], pending["problem"]) == ("releasing", "injected fault")
            assert "--force" in await admin.refused("source.remove", "vm.conflict")
            # Only the VM of an unfinished import takes its original back to how it was.
            await admin.task("vm.delete", vm="shop")
    assert is_guarded(old, id)
    async with admin_at(root) as admin:
        await admin.settled()
        await admin("source.remove")
    assert (has_autostart(old, id), is_guarded(old, id)) == (False, False)


async def test_what_the_guard_cannot_enforce_is_said_before_the_import(root, old, tmp_path):
    id, _ = define(old, tmp_path, "shop")
    gap = "Another definition with the same disks, here or on another host, can still start."
    async with admin_at(root, old) as admin:
        for trial in (False, True):
            [planned] = (await admin("source.import.plan", vms=["shop"], trial=trial))["vms"]
            assert (gap in planned["warnings"]) != trial
        assert not is_guarded(old, id)
        assert (await admin.imported("shop"))["warnings"].count(gap) == 1


async def test_autostart_and_ha_that_are_still_on_are_reported(root, old, tmp_path, monkeypatch):
    read_guard = Libvirt.read_guard

    async def read_as_on(driver, id):
        return (await read_guard(driver, id))._replace(
            startup=Startup(autostart=True, ha="started")
        )

    define(old, tmp_path, "shop")
    monkeypatch.setattr(Libvirt, "read_guard", read_as_on)
    async with admin_at(root, old) as admin:
        warnings = " | ".join((await admin.imported("shop"))["warnings"])
    assert "shop still starts with its host" in warnings
    assert "HA still manages shop" in warnings


async def test_cancelling_needs_a_confirmation_once_the_guest_has_written(root, old, tmp_path):
    id, disk = define(old, tmp_path, "shop", autostart=True, boot=WRITING_GUEST)
    content = disk.read_bytes()
    async with admin_at(root, old) as admin:
        await admin.imported("shop", live=True, **SLOWLY)
        await admin.until("vm.import.read", lambda loss: loss["written_bytes"], vm="shop")
        assert "--cancel" in await admin.refused("vm.delete", "vm.conflict", vm="shop", force=True)
        assert "512 bytes" in await admin.refused("vm.import.cancel", "vm.conflict", vm="shop")
        assert "512 bytes" in (await admin("plan.vm.import.cancel", vm="shop"))["refusal"]["why"]
        plan = await admin("plan.vm.import.cancel", vm="shop", discard_writes=True)
        assert (plan["refusal"], plan["unknown"]) == (None, [])
        effects = {(one["outcome"], one["kind"]) for one in plan["effects"]}
        assert effects >= {("destroys", "vm"), ("destroys", "disk"), ("stops", "vm")}
        await admin.refused("source.remove", "vm.conflict", force=True)
        started = await admin("vm.import.cancel", vm="shop", discard_writes=True)
        assert started["plan"] == plan
        result = await admin.result(started["task"])
        assert (result["has_written"], result["written_bytes"]) == (True, 512)
        assert "start it there" in result["going_back"]
        assert_as_before(admin, old, id, "shut off")
    assert disk.read_bytes() == content


async def test_cancelling_the_task_of_a_copy_deletes_the_vm(root, old, tmp_path):
    id, _ = define(old, tmp_path, "shop", autostart=True)
    async with admin_at(root, old) as admin:
        task = await admin.begin("shop", **SLOWLY)
        await admin.until(
            "task.read", lambda now: "copying" in now["progress"]["text"], task=task["id"]
        )
        await admin("task.cancel", task=task["id"])
        await admin.settled()
        assert_as_before(admin, old, id, "shut off")


async def test_two_nodes_cannot_import_one_vm(old, tmp_path):
    id, _ = define(old, tmp_path, "shop", autostart=True)
    async with paired(tmp_path) as pair, pair.a.client() as first, pair.b.client() as second:
        a, b = Admin(pair.a, first), Admin(pair.b, second)
        await a.add_source(old)
        await a.add_source(old, "alias")
        # Each has passed its plan before the other has claimed the VM.
        b.host.tasks._nursery, nursery = None, b.host.tasks._nursery
        late = await b.begin("shop", name="late", source="alias")
        await a.begin("shop", **SLOWLY)
        await a.until("source.read", lambda source: source["imports"])
        b.host.tasks._nursery = nursery
        b.host.tasks.note_new_handlers()
        assert "being imported as shop" in (await b.failure(late))["why"]
        await a.until("source.read", lambda source: source["imports"][0]["state"] == "copying")
        assert not (await b.task("vm.import.cancel", vm="shop"))["has_written"]
        assert_as_before(a, old, id, "shut off")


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
