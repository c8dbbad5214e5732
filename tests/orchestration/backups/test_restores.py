"""Restores as a new VM, into an existing one and of everything; verification and attached disks."""

import os
from types import SimpleNamespace

import pytest

from novacron.api.operations import response_models
from novacron.orchestration.backups import creation
from novacron.orchestration.backups.requests import (
    AttachBackup,
    ListBackups,
    ReplaceFromBackup,
    RestoreAllBackups,
    RestoreBackup,
    VerifyBackup,
)
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    LimitDisk,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.vm.devices import state_files
from novacron.vm.devices.nic_names import udev_name
from novacron.vm.devices.pci import BACKUP_SLOT
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.spec import Firewall, FirewallRule
from tests.listing import matching
from tests.orchestration.backups.nodes import (
    assert_no_leftovers,
    back_up,
    disks,
    listed,
    migrate,
    restored,
)
from tests.orchestration.networks.reserving import add_network, add_vm, delete_vm
from tests.orchestration.qemu_host import (
    MIB,
    boot_with_disk,
    create,
    do,
    ended,
    failure,
    layers,
    shell,
)
from tests.orchestration.replicas import write
from tests.orchestration.storage.test_archive_imports import idle, take_in
from tests.vm.backups import repositories
from tests.vm.devices.places import on_i440fx, placed
from tests.vm_names import id_of, vm_named

pytestmark = pytest.mark.slow

VAULT = {"target": "vault"}


async def test_a_vm_is_overwritten_only_on_request_and_that_can_be_undone(a, b, monkeypatch):
    vm = await create(a, "db", firmware="uefi", start=False, memory_bytes=256 * MIB, vmgenid=True)
    variables = await state_files.read_all(a.pools, vm, {})
    await back_up(a)
    then = disks(a)
    await state_files.write_all(
        a.pools, vm, {name: bytes(len(one)) for name, one in variables.items()}
    )
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    now = disks(a)
    with pytest.raises(VmConflictError, match="--replace"):
        await a.backups.restores.restore(RestoreBackup(source="DB", **VAULT), "test")
    request = ReplaceFromBackup(vm="db", **VAULT)
    [planned] = (await a.backups.disks.plan_replace(request, frozenset()).refine()).edited
    assert [disk.id for disk in planned.disks] == [disk.id for disk in vm.disks]

    async def fail(*arguments):
        raise VmError("cannot start")

    with monkeypatch.context() as patch:
        patch.setattr(a.restores, "_start_restored_vm", fail)
        assert (await failure(a, await a.backups.disks.replace(request, "test")))[
            "what"
        ] == "cannot start"
    await assert_no_leftovers(a)
    assert (disks(a), layers(a, "db")) == (now, ["data", "root"])

    earlier = "", vm.generation_id, vm_named(a.inventory, "db").generation_id
    result = await do(a, a.backups.disks.replace, request)
    assert vm_named(a.inventory, "db").generation_id not in earlier
    await assert_no_leftovers(a)
    assert (disks(a), result["removed_disks"], result["id"]) == (then, ["data"], vm.id)
    assert await state_files.read_all(a.pools, vm, {}) == variables
    await migrate(a, "b")
    await do(b, b.trash.restore, RestoreTrashEntry(entry=result["trash"][0]["id"]))
    await assert_no_leftovers(b)
    assert disks(b) == now
    await b.inventory.update(vm.id, protect=True)
    with pytest.raises(VmConflictError, match="protected"):
        await b.backups.disks.replace(request, "test")


async def test_everything_is_restored_with_networks_and_relations(members, a, b):
    await add_network(members[0])
    web = await add_vm(members[0], "web", "10.20.0.6")
    db = await add_vm(members[0], "db", "10.20.0.5", after=["web"], pool="team")
    await a.inventory.update(db.id, firewall=Firewall(rules=[FirewallRule(peer_vm=web.id)]))
    await create(b, "kept", start=False)
    await b.neighbours.query_all()
    for node, name in ((a, "db"), (a, "web"), (b, "kept")):
        await back_up(node, name)
    response_models.VmBackupList.model_validate({"backups": await listed(b)})
    for name in ("db", "web"):
        await delete_vm(members[0], name)
    await members[1].networks.delete("backend")

    result = await do(b, b.backups.cluster_restores.restore_all, RestoreAllBackups(**VAULT))
    assert (result["restored"], result["existing"]) == (["db", "web"], ["kept"])
    # Their start order keeps them together, on the emptier node.
    new_db, new_web = vm_named(a.inventory, "db"), vm_named(a.inventory, "web")
    assert (new_db.nics, new_web.nics, new_db.pool) == (db.nics, web.nics, "team")
    assert new_db.firewall.rules[0].peer_vm == new_db.related_ids["web"] == new_web.id != web.id
    assert (new_db.instance_id, new_db.uuid) == (db.id, db.id)


async def test_each_restore_has_a_new_generation_id_and_the_former_uuid(a):
    db = await create(a, "db", start=False, vmgenid=True)
    await back_up(a)
    ids = {"", db.generation_id}
    for name, live in (("copy", False), ("live", True)):
        request = RestoreBackup(source="db", name=name, live=live, **VAULT)
        await do(a, a.backups.restores.restore, request)
        assert vm_named(a.inventory, name).uuid == db.id
        ids.add(vm_named(a.inventory, name).generation_id)
    assert len(ids) == 4


async def test_a_name_means_the_vm_that_has_it_now(a):
    new, old = await create(a, "new", start=False), await create(a, "db", start=False)
    own = await back_up(a, "new")
    await back_up(a, "db")
    await a.inventory.update(old.id, name="old")
    await a.inventory.update(new.id, name="db")
    result = await do(a, a.backups.disks.replace, ReplaceFromBackup(vm="db", **VAULT))
    assert result["backup"] == own["backup"]


async def test_damage_is_reported_and_leaves_nothing_behind(a, tmp_path):
    await create(a, "db")
    first = (await back_up(a))["backup"]
    empty = disks(a)
    (noise := a.pools.get("local").vms / vm_named(a.inventory, "db").id / "noise").write_bytes(
        os.urandom(MIB)
    )
    noise.chmod(0o644)
    await write(a, f"write -s {noise} 0 1M")
    noise.unlink()
    second = (await back_up(a))["backup"]
    verify = a.backups.verification.verify
    assert (await do(a, verify, VerifyBackup(**VAULT)))["backups"] == 2
    repositories.damage_largest_pack(tmp_path / "vault")
    for action, request in (
        (verify, VerifyBackup(source="db", **VAULT)),
        (a.backups.restores.restore, RestoreBackup(source="db", name="copy", **VAULT)),
        (a.backups.disks.replace, ReplaceFromBackup(vm="db", **VAULT)),
    ):
        assert "damaged" in (await failure(a, await action(request, "test")))["why"]
    await assert_no_leftovers(a)
    assert await restored(a, first["id"]) == empty != disks(a)

    line = f"restic forget $(restic snapshots | grep -F '001.{second['id']}.qcow2' | grep /root | cut -c-8)"
    repositories.shell(tmp_path / "vault", line)
    assert [one["complete"] for one in await listed(a)] == [True, False]


async def test_an_older_backup_does_not_pass_for_a_later_one_that_is_unreadable(
    a, b, tmp_path, monkeypatch
):
    ids = iter(["db" + "1" * 14, "db" + "2" * 14])  # The VM's name must not pass for an id.
    monkeypatch.setattr(creation, "secrets", SimpleNamespace(token_hex=lambda size: next(ids)))
    await create(a, "db", start=False)
    first, second = (await back_up(a))["backup"], (await back_up(a))["backup"]
    line = f"restic snapshots | grep -F '/{second['id']}.json' | cut -c-8"
    (snapshot,) = (tmp_path / "vault/snapshots").glob(
        repositories.shell(tmp_path / "vault", line).strip() + "*"
    )
    snapshot.chmod(0o600)
    snapshot.write_bytes(bytes(snapshot.stat().st_size))

    verify = b.backups.verification.verify
    for node in (a, b):  # Only a has the entry in its cache.
        task = await node.backups.verification.verify(VerifyBackup(source="db", **VAULT), "test")
        assert "damaged" in (await failure(node, task))["why"]
    await do(b, verify, VerifyBackup(source=first["id"][:8], **VAULT))
    assert (await b.backups.targets.list_backups(ListBackups(**VAULT)))["warnings"]
    for action, request in (
        (b.backups.restores.restore, RestoreBackup(source="db", name="copy", **VAULT)),
        (b.backups.disks.replace, ReplaceFromBackup(vm="copy", source="db", **VAULT)),
        (b.backups.cluster_restores.restore_all, RestoreAllBackups(dry_run=True, **VAULT)),
    ):
        assert "a later backup may be missing" in (await do(b, action, request))["warning"]


async def test_a_frozen_guest_is_booted_from_its_backup_and_reads_a_file_from_it(a, b):
    await boot_with_disk(a, "db")
    # QEMU then starts paused, as for disks in Ceph.
    await do(a, a.disks.limit, LimitDisk(vm="db", disk="root", limit_iops=100_000))
    await shell(a, "echo unsynced >/mnt/file", "db")
    assert (await back_up(a))["backup"]["frozen"]
    await shell(a, "rm /mnt/file", "db")

    result = await do(
        b, b.backups.verification.verify, VerifyBackup(source="db", boot=True, **VAULT)
    )
    assert result["boot_seconds"] > 0
    await assert_no_leftovers(b)
    assert [path for path in matching(b.pools.get("local").path, "*/**/*") if path.is_file()] == []

    await do(a, a.backups.disks.attach, AttachBackup(vm="db", **VAULT))
    await assert_no_leftovers(a)
    find = "until d=$(grep -l novacron_backup /sys/block/*/serial); do sleep 1; done; d=${d%/*}"
    mount = (
        f"{find}; cat $d/ro; mkdir /old; mount -r /dev/${{d##*/}} /old; cat /old/file; umount /old"
    )
    assert (await shell(a, mount, "db")).split() == ["1", "unsynced"]
    with pytest.raises(VmConflictError, match="backup detach"):
        await migrate(a, "b")
    snapshot = await a.snapshots.create(
        TakeSnapshot(vm="db", name="with-memory", memory=True), "test"
    )
    assert "backup detach" in (await failure(a, snapshot))["remedy"]
    assert (await back_up(a))["backup"]["incremental"]
    await do(a, a.backups.disks.detach, id_of(a, "db"))
    assert await a.power.guest_of(vm_named(a.inventory, "db")).execute("query-fdsets") == []
    await migrate(a, "b")


async def test_a_backup_without_an_agent_does_not_pass_for_booted(a):
    await create(a, "db", start=False)
    await back_up(a)
    request = VerifyBackup(source="db", boot=True, timeout_seconds=1, **VAULT)
    task = await a.backups.verification.verify(request, "test")
    assert (await failure(a, task))["code"] == "vm.unresponsive"
    await assert_no_leftovers(a)
    assert task.holds[0] not in await a.hypervisor.find_all()


async def test_kept_addresses_and_serial_numbers_return_with_every_copy_of_a_vm(a):
    def kept(name):
        vm = vm_named(a.inventory, name)
        return udev_name(vm, vm.nics[0]), vm.disks[0].serial

    vm = await create(a, "db", start=False)
    # In the slot of an attached backup.
    layout = placed(vm, [on_i440fx(BACKUP_SLOT)]).pci_layout
    root = vm.disks[0].model_copy(update={"serial": "S1"})
    await a.inventory.update(vm.id, pci_layout=layout, disks=(root, *vm.disks[1:]))
    await back_up(a)
    await do(a, a.backups.restores.restore, RestoreBackup(source="db", name="restored", **VAULT))
    await do(a, a.backups.disks.replace, ReplaceFromBackup(vm="db", **VAULT))
    data = b"".join([chunk async for chunk in a.exports.send(vm.id, "test")])
    await idle(a)
    await ended(a, await take_in(a, data, "imported"))
    assert {kept(name) for name in ("db", "restored", "imported")} == {("ens30", "S1")}

    await do(a, a.commands.start, OfVm(vm="db"))
    await do(a, a.backups.disks.attach, AttachBackup(vm="db", **VAULT))
    with pytest.raises(VmConflictError, match="serial number"):
        await a.disks.add(AddDisk(vm="db", name="S1", size_bytes=MIB), "test")
