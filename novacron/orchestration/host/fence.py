"""The host's way to the component ``fence``, which keeps a VM from running on two nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host.hooks import Hooks
    from novacron.tasks.queue import Task
    from novacron.vm.spec import Vm


class Fence:
    """Lets no VM start or change before READY, or if the fence has failed to start."""

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks
        self._hook = hooks.leases

    def deadline(self, id: str, name: str) -> float | None:
        """Return until when the VM may run here (CLOCK_BOOTTIME seconds), or None if unlimited.

        Raises VmUnavailableError: another node may run it.
        """
        if not self._hook.is_needed:
            return None  # No VM has a lease.
        return self._hook.require().deadline(id, name)

    async def confirm_owner(self, id: str, *, starting: bool = False) -> None:
        """Confirm that this node owns the VM, refreshing its record; call before any change.

        Raises VmError: another node owns the VM, or with *starting* that cannot be ruled out.
        """
        await (await self._hooks.ownership.get()).confirm(id, starting=starting)

    async def before_task(self, task: Task) -> None:
        """Pause a VM's replication and fail-over, so no node starts it half-changed by *task*."""
        await (await self._hooks.before_task.get())(task)

    async def wait_settled(self, id: str) -> None:
        """Wait until it is known whether this node owns the VM."""
        await (await self._hook.get()).wait_settled(id)

    async def share(self, vm: Vm) -> None:
        """Wait until the saved *vm* is in the cluster state. Raises VmUnavailableError."""
        await (await self._hook.get()).share(vm)

    def exposed(self, vm: Vm) -> str:
        """Return why *vm* could not fail over right now despite its policy, or an empty string."""
        if (leases := self._hook.loaded) is not None:
            return leases.exposed(vm)
        return self._hook.unavailable_error().what if vm.on_node_loss == "restart" else ""

    def doubt(self, vm: Vm) -> str:
        """Return why *vm*, which does not run here, may run on another node, or an empty string."""
        ownership = self._hooks.ownership.loaded
        if ownership is not None and ownership.is_superseded(vm):
            return "another node has taken the VM over, and this node is about to drop its record"
        # With autostart never, a reboot has erased whether it was running when the host failed.
        may_have_run = vm.wanted == "running" or vm.autostart == "never"
        if may_have_run and (leases := self._hook.loaded) is not None:
            return leases.doubt(vm.id)
        return ""

    def replica(self, vm: Vm) -> responses.ReplicaView | None:
        """Return the location and age of the VM's replica, or None if it is not replicated."""
        leases = self._hook.loaded
        return None if leases is None else leases.replica(vm)
