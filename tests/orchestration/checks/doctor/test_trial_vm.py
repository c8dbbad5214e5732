"""The throw-away VM, with the real launcher and QEMU."""

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.orchestration.checks.doctor import trial_vm
from novacron.orchestration.checks.doctor.trial_vm import TrialVm
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import Launcher
from novacron.vm.storage.pools import Pools
from tests.orchestration.qemu_host import until


def trial(data, **settings):
    settings = VmSettings(accelerator="tcg", **settings)
    pools = Pools(settings, data)
    hypervisor = Hypervisor(settings, data, pools, local_processes, lambda guest: None)
    return TrialVm(str(data.root), hypervisor, Launcher(settings, data, local_processes), pools)


async def traces(vm, data, launcher):
    """Files, processes and entries of the launcher."""
    return [
        *(data.root / "vm").glob("run/*"),
        *(data.root / "vm").glob("pool/*/*"),
        *(one for one in await local_processes.list_running() if one.vm_id == vm.id),
        *await launcher.children(),
    ]


def change_code(monkeypatch, old, new):
    real = trial_vm.boot_sector

    def changed(challenge):
        sector = real(challenge)
        assert bytes.fromhex(old) in sector[:256]
        return sector.replace(bytes.fromhex(old), bytes.fromhex(new), 1)

    monkeypatch.setattr(trial_vm, "boot_sector", changed)


async def test_the_guest_runs_and_nothing_is_left_also_of_two_runs_at_once(data, launcher):
    vm, found = trial(data), []

    async def check():
        found.append(await vm.check_vm_can_boot())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(check)
        nursery.start_soon(check)
    assert [one.status for one in found] == ["ok", "ok"], found
    assert await traces(vm, data, launcher) == []


async def test_a_write_that_does_not_reach_the_disk_is_found(data, launcher, monkeypatch):
    change_code(monkeypatch, "cd13", "9090")
    vm = trial(data)
    assert (await vm.check_vm_can_boot()).code == "vm.disk_not_written"
    assert await traces(vm, data, launcher) == []


async def test_a_running_qemu_does_not_count_without_the_guests_response(
    data, launcher, monkeypatch
):
    change_code(monkeypatch, "0461", "0441")
    monkeypatch.setattr(trial_vm, "LIFETIME_SECONDS", 0)
    found = await trial(data).check_vm_can_boot()
    assert found.code == "vm.qemu_ended"
    assert "exit 0" in found.summary, "the guest did not power itself off"


async def test_a_qemu_that_refuses_is_quoted(data, launcher, monkeypatch):
    monkeypatch.setattr(trial_vm, "BOOT_DISK_SLOT", 1)  # The chipset's.
    vm = trial(data)
    found = await vm.check_vm_can_boot()
    assert (found.status, found.code) == ("failed", "vm.qemu_ended")
    assert "slot 1" in found.summary
    assert await traces(vm, data, launcher) == []


async def test_without_qemu_no_vm_starts(data):
    assert (await trial(data, qemu="/absent/qemu").check_vm_can_boot()).code == "vm.no_start"


@pytest.mark.parametrize("crashed", [False, True], ids=["cancelled", "crashed"])
async def test_a_guest_that_hangs_is_removed(data, launcher, monkeypatch, crashed):
    change_code(monkeypatch, "31c0", "ebfe")
    vm = trial(data)
    if crashed:
        monkeypatch.setattr(vm, "remove_leftovers", trio.lowlevel.checkpoint)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vm.check_vm_can_boot)
        await until((data.root / "vm" / "run" / vm.id / "qmp").exists)
        nursery.cancel_scope.cancel()
    if crashed:
        assert len(await traces(vm, data, launcher)) == 4
        await trial(data).remove_leftovers()
    assert await traces(vm, data, launcher) == []
