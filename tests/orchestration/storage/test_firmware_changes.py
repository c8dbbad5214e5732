"""A stopped VM changes its firmware and renews its keys, and every copy of it stays right."""

import pytest

from novacron.orchestration.availability.replication.requests import CloneReplica
from novacron.orchestration.checks.doctor.secure_boot import check_secure_boot
from novacron.orchestration.frame.requests import CreateVm, DeleteVm
from novacron.orchestration.storage.requests import (
    ChangeFirmware,
    CloneVm,
    DeleteSnapshot,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import VARIABLES_NAME
from novacron.vm.errors import VmConflictError, VmError, VmInvalidError
from novacron.vm.uefi.variable_store import read_variables
from tests.orchestration.backups.nodes import migrate
from tests.orchestration.disk_contents import assert_clean
from tests.orchestration.qemu_host import (
    MIB,
    create,
    do,
    empty_trash,
    ended,
    failure,
    submit,
    vm_directory,
)
from tests.orchestration.replicas import next_round
from tests.orchestration.storage.test_archive_imports import idle, parts_of
from tests.vm.uefi.stores import BOOT_ENTRY, OF_2011, OF_2023, changed, install_old_package
from tests.vm_names import id_of, vm_named

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def add_template(monkeypatch, tmp_path):
    return install_old_package(monkeypatch, tmp_path)


async def change(parts, **fields):
    return await do(parts, parts.firmware.change, ChangeFirmware(vm="db", **fields))


async def undo(parts, result, **more):
    request = RestoreTrashEntry(entry=result["trash"][0]["id"], **more)
    return await do(parts, parts.trash.restore, request)


async def firmware(parts, name="db"):
    """The settings, and the variables that are in the pool once all tasks have ended."""
    await idle(parts)
    vm = vm_named(parts.inventory, name)
    assert vm.chipset in vm.machine_type
    file = vm_directory(parts, vm) / VARIABLES_NAME
    return vm.firmware, vm.secure_boot, vm.chipset, file.read_bytes() if file.exists() else None


async def add_boot_entry(parts):
    content = changed((await firmware(parts))[-1], BOOT_ENTRY)
    await state_files.write_all(
        parts.pools, vm_named(parts.inventory, "db"), {VARIABLES_NAME: content}
    )
    return await firmware(parts)


async def doctor(parts):
    finding = await check_secure_boot(parts.inventory, parts.pools)
    return finding.status, finding.code


async def test_old_keys_are_reported_until_they_are_renewed(host, add_template):
    async with host.running() as parts:
        assert await doctor(parts) == ("skipped", "secure_boot.unused")
        request = CreateVm(name="db", disk_bytes=MIB, secure_boot=True, start=False)
        warning = (await ended(parts, await submit(parts, request)))["warning"]
        assert "Windows UEFI CA 2023" in warning
        assert "local.fd" in warning
        view = await parts.vms.view(id_of(parts, "db"))
        assert (view["secure_boot_certificates"], view["secure_boot_warning"]) == (OF_2011, warning)
        assert await doctor(parts) == ("warning", "secure_boot.old_template")
        archive = b"".join(
            [chunk async for chunk in parts.exports.send(id_of(parts, "db"), "test")]
        )
        old = await add_boot_entry(parts)
        in_vain = await change(parts, renew_keys=True)
        assert (in_vain["trash"], in_vain["warning"]) == ([], warning)

        add_template()
        assert await doctor(parts) == ("warning", "secure_boot.old_keys")
        renewal = await change(parts, renew_keys=True)
        view = await parts.vms.view(id_of(parts, "db"))
        assert view["secure_boot_certificates"] == OF_2011 + OF_2023
        assert (view["secure_boot_warning"], renewal.get("warning")) == ("", None)
        assert BOOT_ENTRY.items() <= read_variables((await firmware(parts))[-1]).items()
        await create(parts, "new", secure_boot=True, start=False)
        assert await doctor(parts) == ("ok", "")

        receiving = await parts.imports.receive("old", 0, "test", parts_of(archive), "local")
        warning = (await ended(parts, receiving))["warning"]
        assert "vm firmware old --renew-keys" in warning
        assert "local.fd" not in warning
        await undo(parts, renewal)
        assert await firmware(parts) == old


async def test_each_change_is_undone_from_the_trash_without_touching_the_disks(host):
    async with host.running() as parts:
        disks = (await create(parts, "db", firmware="uefi", start=False)).disks
        states, results = [await add_boot_entry(parts)], []
        for fields in ({"secure_boot": True, "chipset": "q35"}, {"secure_boot": False}):
            results.append(await change(parts, **fields))
            states.append(await firmware(parts))
            assert BOOT_ENTRY.items() <= read_variables(states[-1][-1]).items()
        results.append(await change(parts, firmware="bios"))
        assert await firmware(parts) == ("bios", False, "q35", None)
        assert [one["kind"] for one in (await parts.trash.list())["entries"]] == ["firmware"] * 3
        for state, result in zip(states, results, strict=True):
            await undo(parts, result)
            assert await firmware(parts) == state
        await change(parts, firmware="bios")
        await empty_trash(parts)
        await assert_clean(parts)
        vm = vm_named(parts.inventory, "db")
        assert (vm.disks, list(vm_directory(parts, vm).glob("*.fd"))) == (disks, [])
        await change(parts, firmware="uefi")
        assert (await do(parts, parts.vms.delete, DeleteVm(vm="db")))["trash"] == []
        assert not vm_directory(parts, vm).exists()


async def test_an_impossible_change_is_refused_and_a_running_vm_has_portable_nics(host):
    async with host.running() as parts:
        vm = await create(parts, "db", disk_bus="scsi")
        assert (await parts.hypervisor.hardware(vm)).portable_nics
        with pytest.raises(VmConflictError):
            await change(parts, chipset="q35")
        await parts.power.stop(vm, force=True, timeout_seconds=0)
        for fields in (
            {"secure_boot": True},
            {"secure_boot": True, "firmware": "bios", "chipset": "q35"},
            {"renew_keys": True},
            {"firmware": "uefi"},  # It has no driver for the boot disk.
        ):
            with pytest.raises(VmInvalidError):
                await change(parts, **fields)


@pytest.mark.parametrize("before", [{}, {"firmware": "uefi"}, {"secure_boot": True}])
async def test_a_change_that_fails_at_its_last_step_leaves_the_vm_as_it_was(
    host, monkeypatch, before
):
    async def fail(*arguments):
        raise VmError("injected fault")

    async with host.running() as parts:
        vm = await create(parts, "db", chipset="q35", start=False, **before)
        old, files = await firmware(parts), set(vm_directory(parts, vm).iterdir())
        for fields in (
            {"secure_boot": not vm.secure_boot},
            {"firmware": "bios", "chipset": "i440fx"},
        ):
            with monkeypatch.context() as patch:
                patch.setattr(
                    "novacron.orchestration.storage.firmware_changes.notes_on_secure_boot", fail
                )
                await failure(
                    parts, await parts.firmware.change(ChangeFirmware(vm="db", **fields), "test")
                )
            assert (await firmware(parts), set(vm_directory(parts, vm).iterdir())) == (old, files)


async def test_a_snapshot_under_the_other_firmware_is_restored_and_cloned_as_it_was(
    host, monkeypatch
):
    async def restore(name):
        return await do(parts, parts.snapshots.restore, RestoreSnapshot(vm="db", snapshot=name))

    async def fail(*arguments):
        raise VmError("injected fault")

    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        bios = await firmware(parts)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="bios"))
        await change(parts, secure_boot=True, chipset="q35")
        secure = await firmware(parts)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="secure"))
        with_entry = await add_boot_entry(parts)

        to_bios = await restore("bios")
        assert await firmware(parts) == bios
        with monkeypatch.context() as patch:
            patch.setattr(parts.restores, "_start_restored_vm", fail)
            request = RestoreSnapshot(vm="db", snapshot="secure")
            await failure(parts, await parts.snapshots.restore(request, "test"))
        assert await firmware(parts) == bios
        await do(parts, parts.clones.clone, CloneVm(vm="db", name="clone", snapshot="secure"))
        assert await firmware(parts, "clone") == secure
        await undo(parts, to_bios)
        assert await firmware(parts) == with_entry
        await restore("secure")
        assert await firmware(parts) == secure

        await change(parts, firmware="bios")
        await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="secure"))
        await empty_trash(parts)
        assert list(vm_directory(parts, vm).glob("*.fd")) == []
        await assert_clean(parts)


async def test_a_deleted_vm_returns_from_the_trash_with_the_firmware_of_that_entry(host):
    async with host.running() as parts:
        await create(parts, "db", start=False)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="bios"))
        await change(parts, firmware="uefi")
        uefi = await add_boot_entry(parts)
        restored = await do(
            parts, parts.snapshots.restore, RestoreSnapshot(vm="db", snapshot="bios")
        )
        deleted = await do(parts, parts.vms.delete, DeleteVm(vm="db"))
        assert [one["id"] for one in deleted["trash"]] == [restored["trash"][0]["id"]]
        await undo(parts, restored, name="db")
        assert await firmware(parts) == uefi
        await assert_clean(parts)


async def test_a_replica_and_a_migration_keep_firmware_and_variables_together(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db", firmware="uefi", start=False, replicate_seconds=3600)
        uefi = await add_boot_entry(a)
        await next_round(a)
        store = b.replicas._replica_store
        [earlier] = store.rounds()
        to_bios = await change(a, firmware="bios", chipset="q35")
        # A fail-over starts from the VM's newest record, and the last round before it.
        newest = vm_named(a.inventory, "db")
        assert store._spec_from_replica(newest, earlier).firmware == "uefi"
        await next_round(a)
        await do(b, b.replicas.clone, CloneReplica(replica="db", name="replica"))
        assert await firmware(b, "replica") == ("bios", False, "q35", None)
        await migrate(a, "b")
        await undo(b, to_bios)
        assert await firmware(b) == uefi
        await assert_clean(b)
