"""The fail-over engine's interface to a host, real or simulated."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from novacron.cluster.fence.owners import Owner
from novacron.units import VmId


class LocalVms(Protocol):
    """The local VMs, as the fail-over engine sees them."""

    def vm_ids(self) -> Collection[VmId]: ...

    def marked_ids(self) -> Collection[VmId]:
        """Return the ids of the VMs that are durably marked as open to takeover by other nodes."""

    async def mark_for_failover(self, id: VmId) -> None: ...

    async def unmark_for_failover(self, id: VmId) -> None: ...

    def is_busy(self, id: VmId) -> bool:
        """Return whether a running task is changing the VM's spec."""

    def is_handed_over(self, id: VmId) -> bool:
        """Return whether the VM's migration has released it, and is not settled yet."""

    def encode_spec(self, id: VmId) -> bytes | None:
        """Return the spec from which another node can start the VM; None without fail-over."""

    async def has_left(self, id: VmId) -> bool:
        """Return whether another node has a newer record of the VM. Raises StateError."""

    def is_running(self, id: VmId) -> bool: ...

    async def set_watchdog(self, ids: Collection[VmId], until: float | None) -> Collection[VmId]:
        """Arm the watchdog to freeze the running VMs at *until*; return the ids that it covers.

        Frozen VMs resume if *until* is in the future. None disarms the watchdog.
        """

    async def recorded_specs(self, ids: Collection[VmId]) -> Mapping[VmId, bytes]:
        """Return this node's copies of other nodes' specs, where a rank should rest on those."""

    async def rank_vms(
        self, described: Mapping[VmId, bytes], lost: Collection[str], owners: Mapping[VmId, Owner]
    ) -> Mapping[VmId, int | str]:
        """Return this node's placement rank for each VM (0 is best), or why it has none.

        *owners* are those of the other nodes' VMs, some of which are yet to start there.
        """

    async def check_vms(self, described: Mapping[VmId, bytes]) -> Mapping[VmId, str]:
        """Return why this node cannot run some of these VMs; it can run the others together."""

    async def adopt(
        self, id: VmId, description: bytes, lost: str, confirm: Callable[[], None]
    ) -> None:
        """Register and mark a VM that is taken over from the node with the id *lost*.

        *confirm* raises NovaCronError if the VM may be another node's by now. It is called last
        before the VM's former writers are locked out.
        """

    async def start_if_desired(self, id: VmId) -> None:
        """Start the VM if it should be running. Raises NovaCronError if it cannot start here."""

    async def drop(self, id: VmId) -> None:
        """Kill and unregister a VM that another node now owns, keeping its disks."""

    def report_lost_nodes(
        self, lost: Collection[str], doubtful: Collection[str], removed: Collection[str]
    ) -> None:
        """Report which nodes are lost, and which may be lost but keep their VMs (*doubtful*).

        Missing heartbeats of *removed* nodes are expected and not reported.
        """

    def report_frozen(self, *, frozen: bool, is_certain: bool) -> None:
        """Report that the marked VMs are *frozen*, or have resumed. Idempotent.

        Unless it *is_certain*, some may still run on an earlier lease.
        """
