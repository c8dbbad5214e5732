"""A real QEMU that the hypervisor starts with a guard."""

import trio

from novacron.cluster.fence.heartbeat import boot_time
from novacron.vm.qemu import processes
from novacron.vm.qemu.guards import Guard, notice_path
from tests.orchestration.qemu_host import create
from tests.waiting import DEADLINE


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
                assert processes.is_running(guest.process.pid, guest.process.started)
                assert await hypervisor.watchdog_seconds(vm.id) == 0
                await hypervisor.set_watchdog([vm.id], boot_time())
        assert await hypervisor.exit_status(vm.id) == "signal 9"
