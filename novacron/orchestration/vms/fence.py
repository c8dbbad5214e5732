"""What the VM layer needs to know of the cluster: whether a VM may run on this node."""

from __future__ import annotations

from typing import Protocol

from novacron.component import JsonObject
from novacron.vm.spec import Vm


class Fence(Protocol):
    """Keeps a VM from running on two nodes."""

    def deadline(self, id: str, name: str) -> float | None:
        """Until when the VM may run here, in seconds of CLOCK_BOOTTIME; None: without limit.

        Raises VmUnavailableError: another node may run it.
        """
        ...

    async def confirm_owner(self, id: str, *, starting: bool = False) -> None:
        """Call it before any VM is started or changed. It may replace an outdated record of the VM.

        Raises VmError: the VM has gone to another node, or with *starting* that cannot be ruled out.
        """
        ...

    async def wait_settled(self, id: str) -> None:
        """Return once it is known whether this node owns the VM."""
        ...

    async def share(self, vm: Vm) -> None:
        """Return once the saved change of *vm* would survive this node. Raises VmUnavailableError."""
        ...

    def exposed(self, vm: Vm) -> str:
        """Why no other node would start *vm* now although it has fail-over; else empty."""
        ...

    def replica(self, vm: Vm) -> JsonObject | None:
        """Where the VM's replica is, and how old; None: it is not replicated."""
        ...
