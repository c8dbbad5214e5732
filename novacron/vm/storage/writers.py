"""How a pool keeps the QEMUs of other nodes from writing to a VM's volumes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence

from novacron.record import Record
from novacron.vm.spec import Vm


def stay_of(node: str, generation: int) -> str:
    """Name the time that a VM spends on one node."""
    return f"{node}/{generation}"


class FormerHosts(Record):
    """The nodes that may still write to the volumes of a VM which this node takes over."""

    node: str  # the one whose spec is used
    stay: str  # of the VM on that node
    has_flushed: bool = False  # that node has confirmed the end of the VM's writes
    owner: str = ""  # the last to own the VM, which may never have registered it
    others: Sequence[str] = ()
    is_off: bool = False  # an operator has said so of the first node and the others


class Writers:
    """The QEMUs that write to one VM's volumes. Only a pool that ``fences_writers`` tracks them."""

    async def fence_other_nodes(self, vm: Vm) -> None:
        """Lock out every QEMU that another node has started for *vm*."""

    def check_takeover(self, *, is_off: bool) -> None:
        """Raise VmError if :meth:`as_only_writer` could not succeed now."""

    async def note_takeover(self, former: FormerHosts) -> None:
        """Record the *former* hosts, before a claim after which no spec names them."""

    def as_only_writer(
        self, vm: Vm, former: FormerHosts, confirm: Callable[[], None]
    ) -> contextlib.AbstractAsyncContextManager[None]:
        """Enclose the registration of a VM that is taken over; storage may lock out whole hosts.

        *confirm* raises NovaCronError if the VM may be another node's by now.
        """
        return contextlib.nullcontext()

    def as_owner(self, vm: Vm) -> contextlib.AbstractAsyncContextManager[None]:
        """Enclose the node's own changes to the volumes, which must fail after a takeover.

        Storage that locks out whole hosts has nothing to add.
        """
        return contextlib.nullcontext()

    async def note_foreign_clients(self) -> None:
        """Called before QEMU opens a volume."""

    async def register(self, vm: Vm) -> None:
        """Called before QEMU writes. Raises VmConflictError if another node has taken the VM."""

    async def release(self) -> None:
        """Forget this node's QEMU after its exit."""
