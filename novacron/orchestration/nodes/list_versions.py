"""Versions of a node's list of VMs, so that a peer that has one gets only the differences.

Events do not suffice for that: a guest's addresses, the age of a replica and the state of fail-over
change without one. So each query compares the entries themselves.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from novacron.orchestration.nodes.calls import HostReport, ListVersion
from novacron.pacing import clock

if TYPE_CHECKING:
    from novacron import responses

MAX_REMOVED: Final = 1000
"""Removed VMs that are remembered. A peer that has missed more gets the whole list."""


class ListVersions:
    def __init__(self) -> None:
        self._run = secrets.token_hex(8)
        """Tells this run's versions from those of earlier ones."""
        self._number = self._oldest = 0
        self._vms: dict[str, responses.VmSummary] = {}
        self._changed_at: dict[str, int] = {}
        self._removed_at: dict[str, int] = {}

    def report(self, vms: Iterable[responses.VmSummary], known: str) -> HostReport:
        """Return how *vms* differ from the version *known*, or all of them if it is unknown."""
        self._update({vm["id"]: vm for vm in vms})
        version = ListVersion(
            id=f"{self._run}-{self._number}", count=len(self._vms), time=clock.wall()
        )
        run, _, digits = known.partition("-")
        since = int(digits) if run == self._run and digits.isdecimal() and len(digits) < 20 else -1
        if not self._oldest <= since <= self._number:
            return HostReport(version=version, vms=list(self._vms.values()))
        return HostReport(
            version=version,
            changed=[self._vms[id] for id, at in self._changed_at.items() if at > since] or None,
            removed=tuple(id for id, at in self._removed_at.items() if at > since) or None,
        )

    def _update(self, vms: dict[str, responses.VmSummary]) -> None:
        changed = [id for id, vm in vms.items() if not _is_same(self._vms.get(id), vm)]
        removed = self._vms.keys() - vms.keys()
        self._vms = vms
        if changed or removed:
            self._number += 1
        for id in changed:
            self._changed_at[id] = self._number
            self._removed_at.pop(id, None)
        for id in removed:
            self._removed_at[id] = self._number
            del self._changed_at[id]
        while len(self._removed_at) > MAX_REMOVED:
            self._oldest = self._removed_at.pop(next(iter(self._removed_at)))


def _is_same(old: responses.VmSummary | None, new: responses.VmSummary) -> bool:
    """The uptime does not count: the peer derives it from the start and the version's time."""
    return old is new or (
        old is not None and {**old, "uptime_seconds": new["uptime_seconds"]} == new
    )
