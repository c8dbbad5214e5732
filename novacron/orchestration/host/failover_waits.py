"""Everything that a fail-over waits for. docs/reference/failover-waits.md has the same list."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from novacron.pacing import clock
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

_RETURN_OR_OPERATOR: Final = "its node returns, or you confirm that the host is off"

WAITS: Final[Mapping[responses.FailoverWaitKind, tuple[str, str]]] = {
    "quorum": ("a quorum", "most voters are back"),
    "task": ("its node, which has suspended its fail-over", _RETURN_OR_OPERATOR),
    "lease": ("the lease of its node", "its node has been silent for 12 seconds"),
    "planned_stop": ("the long lease of a planned stop", _RETURN_OR_OPERATOR),
    "silent_nodes": ("half of the nodes or more", "most nodes are back, or you confirm a loss"),
    "returning_nodes": ("nodes that return from an outage", _RETURN_OR_OPERATOR),
    "host_fault": ("proof that only its host has the fault", "another host has given that proof"),
    "lock_out": ("the storage to lock its former host out", "the storage confirms that"),
    "locks": ("the NFS locks of its former host", "the server frees them"),
    "watchdog": ("the watchdog of its former host", "you confirm that the host is off"),
    "copy": ("a copy of its disks", "that is done, or its former host has the pool again"),
    "start_order": ("the VMs that it starts after", "they are ready"),
}
"""By kind: what the VM waits for, and the event that ends the wait."""


class Wait(Record):
    kind: responses.FailoverWaitKind
    until: float | None = None
    """When it ends at the latest, in seconds since the epoch; None if only an event ends it."""
    task: str = ""
    """The kind of the task that keeps the VM on a host with a fault."""
    destination: str = ""
    """The node to which a migration has handed the VM over, and which has not confirmed that."""

    def to_json(self) -> responses.FailoverWait:
        what, ends = WAITS[self.kind]
        if self.task:
            what, ends = f"its task {self.task}", "that task ends, or its host has recovered"
        if self.destination:
            what = f"{self.destination} to confirm its migration"
            ends = f"{self.destination} returns, or you cancel the task vm.settle"
        # In whole seconds, or the VM's entry would differ in every list.
        until = None if self.until is None else float(math.ceil(self.until))
        return {"kind": self.kind, "what": what, "until": until, "ends": ends}


def timed_wait(kind: responses.FailoverWaitKind, seconds_left: float) -> Wait:
    return Wait(kind, clock.wall() + seconds_left)
