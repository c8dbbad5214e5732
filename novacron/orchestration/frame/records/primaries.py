"""The record that says which of the paired sites runs a VM."""

from __future__ import annotations

from typing import Any, Final

from novacron.cluster.collections.collection import (
    Decision,
    Restore,
    Saved,
    SharedRecord,
    VmCollection,
)
from novacron.units import VmId


class Handover(SharedRecord):
    """A planned switch at the site that gives the VM away. The VM cannot start meanwhile."""

    pairing: str
    token: str
    node: str
    task: str
    """The task that runs the switch, on the node with the id :attr:`node`."""
    was_running: bool
    after: tuple[str, ...] = ()
    """The ids of the VMs of the same switch that start before it."""
    offered: int = 0
    """The generation that the other site may take. From then on, only its answer ends the switch."""
    destination: str = ""
    """In a live migration, the id of the other site's node, which alone can give that answer."""


class Primary(SharedRecord):
    """Which site runs a VM. The key is the VM's id, and both sites have their own record.

    A VM without one has never changed sites, and runs where it was created, at generation 0.
    No round writes it: a partner must not turn one of this site's VMs into a standby.
    """

    pairing: str = ""
    """The id of the pairing with the primary site; empty if this site is the primary."""
    generation: int
    """Rises with each change of site. ``Vm.generation`` counts changes of node instead."""
    name: str
    since: float
    """Seconds since the epoch, by this site's clock."""
    token: str = ""
    """Names the switch or promotion, and orders two that have the same generation."""
    installed: int = 0
    """The generation at which the primary site made the VM from a copy, and so its least
    ``Vm.generation``. A switch that is withdrawn raises only :attr:`generation`."""
    round: str = ""
    """The id of the round that it was made from."""
    sites: tuple[str, ...] = ()
    """The pairings that are told of this record."""
    is_passed_on: bool = False
    """Whether the site of :attr:`pairing` has said that a third site runs the VM."""
    handover: Handover | None = None
    start_after: tuple[VmId, ...] | None = None
    """Set while the VM has yet to start here: the ids of the VMs that start before it."""
    start_on: str = ""
    """The id of the node that it moves to first, because its copy's holder has no room."""
    start_error: str = ""
    seed_until: float = 0.0
    former: dict[str, Any] | None = None
    """The VM's settings on this site's hosts, which it gets back when it returns."""
    has_arrived: bool = False
    """Whether the VM was created here after it came. If it is missing then, it was deleted."""
    is_disowned: bool = False
    """Whether its project here was deleted while it was away. A later namesake knows nothing of it."""

    @property
    def is_here(self) -> bool:
        return not self.pairing

    def awaits_seed(self, now: float) -> bool:
        """Return whether the VM's old disks are about to become the base of its copy."""
        return now < self.seed_until


def _restore(restore: Restore, key: str, record: Primary) -> Decision:
    """A VM that has come back since must not go to the trash. The other site says which it runs."""
    if record.is_here and record.handover is None:
        return Decision(record.model_copy(update={"start_after": None}))
    why = f"the record that VM {record.name} runs at another site: it may have come back since"
    return Decision(None, skipped=(why,))


PRIMARIES: Final = VmCollection("site-primaries", Primary, Saved(_restore))
