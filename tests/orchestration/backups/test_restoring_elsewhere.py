"""Restores and imports on hosts unlike the former ones, and of whole clusters."""

import pytest

from novacron.cli.backups.cluster_restores import format_cluster_restore
from novacron.orchestration.backups import creation
from novacron.orchestration.backups.requests import (
    AttachBackup,
    ListBackups,
    ReplaceFromBackup,
    RestoreAllBackups,
    RestoreBackup,
    SetBackupSchedule,
    VerifyBackup,
)
from novacron.orchestration.frame.requests import EditVm, OfVm
from novacron.orchestration.networks import host_fit
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.networks.requests import OfNic
from novacron.orchestration.storage.requests import AddDisk
from novacron.vm.devices import firmware
from novacron.vm.errors import VmCapacityError, VmError, VmInvalidError, VmUnavailableError
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish
from tests.orchestration.backups.nodes import assert_no_leftovers, back_up, disks, listed
from tests.orchestration.networks.reserving import add_network, add_vm, delete_vm, until_reserved
from tests.orchestration.qemu_host import MIB, bring, create, do, ended, failure, until
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.vm_names import id_of, vm_named

pytestmark = pytest.mark.slow

VAULT = {"target": "vault"}


async def restore(parts, source="db", **more):
    return await do(
        parts, parts.backups.restores.restore, RestoreBackup(source=source, **VAULT | more)
    )


async def restore_all(parts, **more):
    return await do(
        parts, parts.backups.cluster_restores.restore_all, RestoreAllBackups(**VAULT | more)
    )


async def delete(members, *names):
    """Delete VMs of the first node, and wait until the second knows."""
    for name in names:
        await delete_vm(members[0], name)
    other = members[1].parts
    await other.neighbours.query_all()
    await until(lambda: not {vm.name for vm in other.backups.creation._library.vms()} & {*names})


async def through_backup(a, b):
    await back_up(a)
    return lambda **more: restore(b, **more)


async def through_export(a, b):
    data = b"".join([chunk async for chunk in a.exports.send(id_of(a, "db"), "test")])

    async def import_vm(name="", pool=None):
        return await ended(
            b, await b.imports.receive(name, len(data), "test", parts_of(data), pool)
        )

    return import_vm


async def test_a_vm_finds_the_backups_of_its_original_but_not_of_another_vm_with_its_name(
    members, a
):
    await create(a, "db", start=False)
    theirs = (await back_up(a))["backup"]["id"]
    await delete(members, "db")
    await create(a, "db")
    backups = a.backups
    for action, request in (
        (backups.disks.replace, ReplaceFromBackup(vm="db", **VAULT)),
        (backups.disks.attach, AttachBackup(vm="db", **VAULT)),
        (backups.verification.verify, VerifyBackup(source="db", **VAULT)),
    ):
        error = await failure(a, await action(request, "test"))
        assert (error["code"], theirs[:8] in error["remedy"]) == ("vm.not_found", True)
    listing = await backups.targets.list_backups(ListBackups(source="db", **VAULT))
    assert (listing["backups"], listing["namesakes"]) == ([], 1)
    assert (await restore(a, name="former"))["backup"]["namesake"]

    assert [one["id"] for one in await listed(a, "former")] == [theirs]
    b = members[1].parts
    await members[1].is_indexed(vm_named(a.inventory, "former"))
    assert [one["id"] for one in await listed(b, "former")] == [theirs]


@pytest.mark.parametrize("way", [through_backup, through_export])
async def test_a_vm_is_restored_on_a_host_that_cannot_run_it_and_starts_after_edits(
    members, a, b, way, monkeypatch
):
    await add_network(members[0])
    vm = await add_vm(
        members[0], "db", "10.20.0.5", firmware="uefi", cpus=2, memory_bytes=256 * MIB
    )
    port = Publish(host_address="192.0.2.77", host_port=8080, guest_port=80)
    bridged = Nic(kind="bridge", bridge="br9", mac="52:54:00:00:00:01", slot=4)
    user = Nic(mac="52:54:00:00:00:02", slot=5, publish=[port])
    await a.inventory.update(vm.id, nics=(*vm.nics, bridged, user), cpu_model="Unheard-Of")
    then, bring_back = disks(a), await way(a, b)
    await delete(members, "db")
    await members[1].networks.delete("backend")
    b.admission.capacity.memory_limit_bytes, b.admission.capacity.cpu_limit = 128 * MIB, 1

    def find_no_firmware(**_):
        raise VmUnavailableError("no UEFI firmware")

    with monkeypatch.context() as patch:
        patch.setattr(firmware, "find_uefi_files", find_no_firmware)
        needs = (await bring_back())["before_start"]
    advice = [
        "db --memory",
        "db --cpus",
        "UEFI",
        "nic remove db",
        "network create",
        "db --publish",
        "db --cpu-model",
    ]
    assert [one in need for one, need in zip(advice, needs, strict=True)] == [True] * 7
    assert disks(b) == then

    with pytest.raises(VmInvalidError, match="nic remove db"):
        await b.power.start(vm_named(b.inventory, "db"))
    await b.vms.edit(EditVm(vm="db", memory_bytes=128 * MIB))
    await b.vms.edit(EditVm(vm="db", publish=(), cpu_model=CPU_MODEL))
    await do(b, b.nics.remove, OfNic(vm="db", nic="br9"))
    await add_network(members[1])
    await until_reserved(members[1], {"db": ["10.20.0.5"]})
    assert len(await b.admission.before_start(vm_named(b.inventory, "db"))) == 1
    with pytest.raises(VmCapacityError, match="db --cpus"):
        await b.power.start(vm_named(b.inventory, "db"))
    await b.vms.edit(EditVm(vm="db", cpus=1))
    # These nodes have no network service that could connect the private NIC.
    vm = vm_named(b.inventory, "db")
    await b.inventory.update(vm.id, nics=vm.nics[1:])
    await do(b, b.commands.start, OfVm(vm="db"))


@pytest.mark.parametrize("way", [through_backup, through_export])
async def test_disks_return_to_their_pools_and_images_keep_their_names(
    members, a, b, way, monkeypatch, tmp_path
):
    iso = tmp_path / "tools.iso"
    iso.write_bytes(bytes(32768) + b"\1CD001\1" + bytes(32761))
    await bring(a, "tools", iso, "iso")
    await create(a, "db", start=False, iso="tools")
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, pool="team"))
    bring_back = await way(a, b)
    await bring(b, "other-name", iso, "iso")

    def pools(name):
        return [disk.pool for disk in vm_named(b.inventory, name).disks if disk.kind == "disk"]

    await bring_back(name="copy")
    assert pools("copy") == ["local", "team"]
    [drive] = [disk for disk in vm_named(b.inventory, "copy").disks if disk.kind == "cdrom"]
    assert b.inventory.images[drive.image].name == "tools"

    require_space = b.pools.require_space

    async def team_is_full(pool, size, *more):
        await require_space(pool, 2**62 if pool.name == "team" else size, *more)

    with monkeypatch.context() as patch:
        patch.setattr(b.pools, "require_space", team_is_full)
        assert "disk data went to pool local" in (await bring_back(name="squeezed"))["warning"]
    assert pools("squeezed") == ["local", "local"]
    assert len(b.inventory.images) == 2

    async def refuse(name, vm_id):
        raise VmError("refused after the files were written")

    before = sorted(b.pools.get("team").vms.iterdir())
    monkeypatch.setattr(b.names, "reserve", refuse)
    with pytest.raises(AssertionError, match="refused after"):
        await bring_back(name="failed")
    await assert_no_leftovers(b)
    assert sorted(b.pools.get("team").vms.iterdir()) == before


async def test_a_cluster_is_restored_from_its_last_backups_on_another_lan(
    members, a, b, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setattr(host_fit, "check_outside_address", lambda *_: None)
        await add_network(members[0], outside_addresses=("198.51.100.9",), default=True)
    await add_vm(members[0], "trial", "10.20.0.5")
    await back_up(a, "trial")
    await delete(members, "trial")
    web, db = await add_vm(members[0], "web", "10.20.0.5"), await add_vm(members[0], "db")
    await a.inventory.update(db.id, firewall=Firewall(rules=[FirewallRule(peer_vm=web.id)]))
    schedule = SetBackupSchedule(name="nightly", vms=("db",), at="02:00", keep_last=1, **VAULT)
    await a.backups.schedules.set(schedule)
    for name in ("db", "web"):
        await back_up(a, name)
    await delete(members, "db", "web")
    await a.backups.schedules.delete("nightly")
    await members[0].networks.delete("backend")
    members[0].hosts.findings["a"] = {"mtu": 1400}

    plan = await restore_all(a, dry_run=True)
    planned = [(vm["name"], vm["node"], vm["deleted"]) for vm in plan["vms"]]
    assert planned == [("db", "b", False), ("web", "a", False), ("trial", "a", True)]
    assert (plan["networks"], plan["schedules"]) == (["backend"], ["nightly"])
    assert "--outside-address" in plan["warning"]
    assert "trial" in format_cluster_restore(plan).partition("--skip-deleted")[2]
    assert not any([a.inventory.vms, b.inventory.vms, a.context.cluster.view(NETWORKS)])

    result = await restore_all(a, skip_deleted=True)
    assert (result["restored"], result["left_out"]) == (["db", "web"], ["trial"])
    assert [vm["before_start"] for vm in result["vms"]] == [[], []]
    new_db, new_web = vm_named(b.inventory, "db"), vm_named(a.inventory, "web")
    assert (new_db.firewall.rules[0].peer_vm, new_web.nics[0].ipv4) == (new_web.id, "10.20.0.5")
    network = await members[0].networks.view("backend")
    assert (network["default"], network["outside_addresses"], network["mtu"] < 1400) == (
        True,
        [],
        True,
    )
    assert "--outside-address" in result["warning"]
    await a.neighbours.query_all()
    [shown] = (await a.backups.schedules.list())["schedules"]
    assert (shown["paused"], shown["vms"], shown["keep_last"]) == (True, ["db"], 1)


async def test_restore_all_holds_back_deleted_vms_until_the_others_are_restored(
    members, a, b, monkeypatch
):
    await create(a, "trial", start=False)
    await back_up(a, "trial")
    await delete(members, "trial")
    await create(a, "db", start=False)
    await back_up(a)
    await delete(members, "db")
    await create(a, "ballast", start=False)

    async def refuse(vm):
        raise VmError("cannot store it")

    monkeypatch.setattr(b.admission, "admit_stopped", refuse)
    with monkeypatch.context() as patch:
        patch.setattr(a.admission, "admit_stopped", refuse)
        task = await a.backups.cluster_restores.restore_all(RestoreAllBackups(**VAULT), "test")
        assert "trial: it was deleted, and waits" in (await failure(a, task))["why"]
    result = await restore_all(a, skip_deleted=True)
    assert [(vm["name"], vm["node"]) for vm in result["vms"]] == [("db", "a")]
    assert "because b failed" in result["warning"]


async def test_a_backup_without_a_quorum_marks_no_vm_as_deleted(members, a, b, monkeypatch):
    for parts in (a, b):
        parts.backups.creation._library.cluster_id = lambda: "c0ffee"
    await create(a, "trial", start=False)
    await back_up(a, "trial")
    await delete(members, "trial")
    await members[0].is_indexed(await create(b, "kept", start=False))
    await create(a, "db", start=False)
    await back_up(a)
    with monkeypatch.context() as patch:
        patch.setattr(members[1], "has_quorum", False)
        patch.setattr(creation, "OUTLINE_SECONDS", 0.1)
        patch.setattr(b.backups.creation._library, "vms", lambda *_: [])  # Its views are stale.
        await back_up(b, "kept")
    await delete(members, "db")

    plan = await restore_all(a, dry_run=True)
    assert [(vm["name"], vm["deleted"]) for vm in plan["vms"]] == [("db", False), ("trial", True)]


async def test_the_disks_of_a_stopped_vm_that_is_too_large_for_the_host_are_replaced(a):
    await create(a, "db", start=False)
    await back_up(a)
    a.admission.capacity.memory_limit_bytes = a.admission.capacity.cpu_limit = 0
    result = await do(a, a.backups.disks.replace, ReplaceFromBackup(vm="db", **VAULT))
    assert len(result["trash"]) == 1
    with pytest.raises(VmCapacityError):
        await a.power.start(vm_named(a.inventory, "db"))


async def test_the_disks_of_a_stopped_vm_whose_network_is_gone_are_replaced(members, a):
    await add_network(members[0])
    await add_vm(members[0], "db", "10.20.0.5")
    await back_up(a)
    await delete(members, "db")
    await members[0].networks.delete("backend")
    assert (await restore(a))["before_start"]
    result = await do(a, a.backups.disks.replace, ReplaceFromBackup(vm="db", **VAULT))
    assert len(result["trash"]) == 1
