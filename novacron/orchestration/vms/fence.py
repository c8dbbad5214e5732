"""The VM layer's interface to fencing: whether a VM may run on this node."""

from __future__ import annotations

from typing import Protocol

from novacron.component import JsonObject
from novacron.vm.spec import Vm


class Fence(Protocol):
    """Prevents a VM from running on two nodes at once."""

    def deadline(self, id: str, name: str) -> float | None:
        """Return until when the VM may run here (CLOCK_BOOTTIME seconds), or None if unlimited.

        Raises VmUnavailableError: another node may run it.
        """
        ...

    async def confirm_owner(self, id: str, *, starting: bool = False) -> None:
        """Confirm that this node owns the VM, refreshing its record; call before any change.

        Raises VmError: another node owns the VM, or with *starting* that cannot be ruled out.
        """
        ...

    async def wait_settled(self, id: str) -> None:
        """Wait until it is known whether this node owns the VM."""
        ...

    async def share(self, vm: Vm) -> None:
        """Wait until the saved *vm* is in the cluster state. Raises VmUnavailableError."""
        ...

    def exposed(self, vm: Vm) -> str:
        """Return why *vm* could not fail over right now despite its policy, or an empty string."""
        ...

    def replica(self, vm: Vm) -> JsonObject | None:
        """Return the location and age of the VM's replica, or None if it is not replicated."""
        ...
