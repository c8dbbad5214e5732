"""swtpm lives as long as its QEMU, and its state is in every copy of the VM."""

import os
import signal

import pytest
import trio

from novacron.orchestration.availability.replication.requests import CloneReplica
from novacron.orchestration.backups.disks import _check_replaceable
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm
from novacron.orchestration.host.state_saver import StateSaver
from novacron.orchestration.storage.requests import (
    CloneVm,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.vm.devices import state_files, tpm
from novacron.vm.errors import VmConflictError, VmError, VmUnavailableError
from novacron.vm.qemu import installation
from novacron.vm.qemu.local_processes import wait_for_exit
from novacron.vm.spec import Vm
from tests.orchestration.disk_contents import assert_clean, move
from tests.orchestration.qemu_host import (
    answering,
    boot,
    create,
    do,
    ended,
    shell,
    submit,
    until,
    vm_directory,
)
from tests.orchestration.replicas import next_round
from tests.orchestration.storage.test_archive_imports import idle, parts_of
from tests.orchestration.tpm_guest import READ, in_pool, store, store_and_wait
from tests.vm_names import id_of, vm_named
from tests.waiting import DEADLINE

STATE_NAME = "tpm-state.bin"


async def emulators(parts):
    return [one for one in await parts.hypervisor._launcher.children() if "tpm" in one.id]


@pytest.mark.slow
async def test_the_state_is_in_snapshots_copies_and_the_trash(hosts, tmp_path):
    pools = {"tank": str(tmp_path)}
    async with hosts[0].running(pools=pools) as a:
        await boot(a, "db", tpm=True, replicate_seconds=3600)
        assert await shell(a, store("1st!"), "db") == "1st!"
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="first"))
    async with hosts[0].running(pools=pools) as a, hosts[1].running() as b:
        await answering(a, "db")
        assert await shell(a, store("2nd!"), "db") == "2nd!"
        cloned = await do(a, a.clones.clone, CloneVm(vm="db", name="clone", start=False))
        assert "same keys" in cloned["warning"]
        archive = b"".join([chunk async for chunk in a.exports.send(id_of(a, "db"), "test")])
        await ended(b, await b.imports.receive("import", 0, "test", parts_of(archive), "local"))
        await idle(a)
        await next_round(a)
        await do(b, b.replicas.clone, CloneReplica(replica="db", name="replica"))
        for parts, name in (a, "clone"), (b, "import"), (b, "replica"):
            assert b"2nd!" in await in_pool(parts, name), name
        await a.vms.edit(EditVm(vm="db", replicate_seconds=0))

        await move(a, "tank")
        assert vm_named(a.inventory, "db").pool == "tank"
        await store_and_wait(a, "3rd!")
        restored = await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
        await answering(a, "db")
        assert await shell(a, READ, "db") == "1st!"
        await assert_clean(a)
        await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
        entry = RestoreTrashEntry(entry=restored["trash"][0]["id"], name="db")
        await do(a, a.trash.restore, entry)
        assert b"3rd!" in await in_pool(a)


async def test_only_the_owner_saves_what_the_tpm_stored_while_the_node_was_down(host, monkeypatch):
    def refuse(id, name):
        raise VmUnavailableError("no lease")

    async def too_late(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(StateSaver, "follow", too_late)
    async with host.running() as parts:
        vm = await create(parts, "db", tpm=True, restart="no")
        qemu, [swtpm] = parts.power.guest_of(vm).process, await emulators(parts)
        await parts.inventory.update(vm.id, wanted="stopped")
        monkeypatch.setattr(parts.fence, "deadline", refuse)
        assert not await parts.power.state_saver._try_save(tpm.Tpm().working_copy(vm))
    os.kill(qemu.pid, signal.SIGKILL)
    for process in qemu, swtpm:
        with trio.fail_after(DEADLINE):
            await wait_for_exit(process.pid, process.started)
    last = (await state_files.read_all(parts.pools, vm, {}))[STATE_NAME]
    file = vm_directory(parts, vm) / STATE_NAME
    assert file.read_bytes() == bytes(tpm.STATE_BYTES) != last
    async with host.running():
        await until(lambda: file.read_bytes() == last, "the write-back")


async def test_a_failed_start_leaves_no_swtpm_and_damage_is_not_overwritten(host):
    async with host.running() as parts:
        vm = await create(parts, "db", tpm=True, start=False)
        with pytest.raises(VmError, match="QEMU failed"):
            await parts.power.start(vm.model_copy(update={"name": "a,b=c"}))
        await until(lambda: not parts.power.all_guests())
        assert await emulators(parts) == []
        await state_files.write_all(parts.pools, vm, {STATE_NAME: b"cut"})
        with pytest.raises(VmError, match="damaged"):
            await parts.power.start(vm)


@pytest.mark.parametrize(
    ("missing", "package", "settings"),
    [
        ((tpm, "SWTPM", "no-swtpm"), "swtpm", {"tpm": True}),
        (
            (installation, "SECURE_BOOT_FILES", ()),
            "ovmf",
            {"secure_boot": True, "firmware": "uefi", "chipset": "q35"},
        ),
    ],
)
async def test_a_host_without_the_package_takes_no_such_vm(
    host, monkeypatch, missing, package, settings
):
    request = CreateVm(name="db", disk_bytes=2**20, **settings)
    async with host.running() as parts:
        assert "lacks" not in str(await parts.vm_creation.placement(request))
        monkeypatch.setattr(*missing)
        assert f"lacks the package {package}" in str(await parts.vm_creation.placement(request))
        with pytest.raises(VmUnavailableError, match=package):
            await submit(parts, request)


@pytest.mark.parametrize(("setting", "named"), [("tpm", "a TPM"), ("secure_boot", "Secure Boot")])
def test_a_backup_replaces_only_a_vm_with_the_same_devices(setting, named):
    plain = Vm(name="db", memory_bytes=2**26)
    other = plain.model_copy(update={setting: True})
    _check_replaceable(other, other)
    for vm, saved in (plain, other), (other, plain):
        with pytest.raises(VmConflictError, match=named) as refused:
            _check_replaceable(vm, saved)
        # No change of firmware adds or removes a TPM.
        assert ("vm firmware" in refused.value.remedy) == (setting == "secure_boot")
