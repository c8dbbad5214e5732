"""A real QEMU that the hypervisor starts with a guard."""

import signal

import pytest
import trio

from novacron.data_directory import DataDirectory
from novacron.pacing import clock
from novacron.vm.qemu import disk_io, local_processes
from novacron.vm.qemu.guards import Guard
from novacron.vm.storage.directory.takeover_notices import notice_path
from tests.orchestration.qemu_host import create
from tests.vm.qemu.watchdog_device import open_device
from tests.waiting import DEADLINE, until


async def test_a_qemu_that_starts_with_a_guard_ends_on_a_notice_once_it_is_frozen(host):
    async with host.running() as parts:
        hypervisor = parts.hypervisor
        vm = await create(parts, "web", start=False)
        root = hypervisor.pools.get("local").vms.parent
        notice = notice_path(root, vm.id, 2)
        notice.parent.mkdir()
        notice.parent.chmod(0o755)
        notice.touch()
        bound = vm.model_copy(update={"on_node_loss": "restart"})
        guest = await hypervisor.start(bound, {}, guard=Guard((root,), 1))
        with trio.fail_after(DEADLINE):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(guest.supervise)
                await guest.wait_started(DEADLINE)
                assert local_processes.is_running(guest.process.pid, guest.process.started)
                assert await hypervisor.watchdog_seconds(vm.id) == 0
                await hypervisor.set_watchdog([vm.id], clock.boot())
        assert await hypervisor.exit_status(vm.id) == "signal 9"


@pytest.mark.parametrize("is_on_at_start", [True, False])
async def test_the_watchdog_covers_a_guarded_qemu_unless_it_started_with_native_aio(
    host, monkeypatch, is_on_at_start
):
    monkeypatch.setattr(disk_io, "suits_native_aio", lambda *_, **__: True)
    with open_device(DataDirectory(host.root)) as device:
        device.start_launcher()
        host.vm["launcher"], path = str(device.socket), str(device.path)
        async with host.running(watchdog=path if is_on_at_start else None) as parts:
            vm = await create(parts, "web", start=False)
            bound = vm.model_copy(update={"on_node_loss": "restart"})
            guard = Guard((parts.hypervisor.pools.get("local").vms.parent,), 1)
            guest = await parts.hypervisor.start(bound, {}, guard=guard)
            assert bool((await guest.disk_io()).aio) != is_on_at_start
            covered = (await device.launcher.guard_state(vm.id)).watchdog_seconds
            assert covered == (22 if is_on_at_start else 0)
        async with host.running(watchdog=path) as parts:
            await until(lambda: parts.hypervisor.host_watchdog.seconds == 22)
            assert await parts.hypervisor.watchdog_seconds(vm.id) == covered
        async with host.running() as parts:
            await parts.hypervisor.launcher.kill(vm.id, signal.SIGKILL)
            await until(lambda: device.read().endswith("SV"))
