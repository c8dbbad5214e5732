"""Chooses the nodes for the VMs that leave because of an outage."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.orchestration.availability.outages.calls import MAX_RESOURCES
from novacron.orchestration.availability.outages.core import MAX_WITNESSES, Finding, Resource
from novacron.orchestration.availability.outages.watch import OutageWatch
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.failover_waits import Wait, timed_wait
from novacron.placement.hosts import Need

if TYPE_CHECKING:
    from novacron.placement.core import Fleet

MAX_REASONS: Final = 3


class Destinations:
    """One pass over the VMs, which need some of *resources*. It asks a few nodes, each only once."""

    def __init__(self, fleet: Fleet, watch: OutageWatch, resources: Sequence[Resource]) -> None:
        self._fleet = fleet
        self._watch = watch
        self._resources = resources[:MAX_RESOURCES]
        self._findings: dict[str, Mapping[Resource, Finding]] = {}

    def reserve(self, need: Need, node: str) -> None:
        if any(host.id == node for host in self._fleet.hosts):
            self._fleet.add_vm(need, self._fleet.host_index(node))

    async def choose(
        self,
        need: Need,
        causes: Sequence[Resource],
        needs: Sequence[Resource],
        refusals: Counter[str],
    ) -> Node | str:
        """Reserve room on a node that has the *causes*, or return why there is none.

        It must not lack another of the VM's *needs* that works here. *refusals* counts how often
        each node was tried in vain, so that the others get their turn.
        """
        decision = self._fleet.decide(need)
        names = {host.id: host.name for host in self._fleet.hosts}
        reasons = {}
        for id in sorted((one.host.id for one in decision.candidates), key=refusals.__getitem__):
            if why := self._why_ruled_out(id, causes):
                reasons[id] = why
                continue
            if id not in self._findings:
                if len(self._findings) >= MAX_WITNESSES:
                    continue
                self._findings[id] = await self._watch.consult(id, self._resources)
            if why := self._why_lacking(id, causes, needs):
                reasons[id] = why
                refusals[id] += 1
                continue
            self.reserve(need, id)
            return Node(id, names[id])
        listed = sorted(f"{names[id]}: {why}" for id, why in (reasons | decision.excluded).items())
        return f"no other host can take it ({'; '.join(listed[:MAX_REASONS]) or 'none is up'})"

    def wait_for(self, need: Need, causes: Sequence[Resource]) -> Wait | None:
        """Return the wait of a VM without a destination, if a node with room has yet to prove fit."""
        now, waits = trio.current_time(), []
        outages = [outage for one in causes if (outage := self._watch.outages.get(one))]
        for candidate in self._fleet.decide(need).candidates:
            id = candidate.host.id
            if ends := [one.fit_time(id, now) for one in outages if not one.works_on(id, now)]:
                waits.append(max(math.inf if end is None else end - now for end in ends))
        if not waits:
            return None
        return timed_wait("host_fault", min(waits)) if min(waits) < math.inf else Wait("host_fault")

    def _why_ruled_out(self, node: str, causes: Sequence[Resource]) -> str:
        for resource in causes:
            outage = self._watch.outages.get(resource)
            if outage is not None and outage.is_ruled_out(node, trio.current_time()):
                return f"it has lost {resource.title} too, or had a moment ago"
        return ""

    def _why_lacking(self, node: str, causes: Sequence[Resource], needs: Sequence[Resource]) -> str:
        outages, findings = self._watch.outages, self._findings[node]
        for resource in needs:
            finding = findings.get(resource)
            if resource in causes:
                outage = outages.get(resource)
                if outage is None or not outage.works_on(node, trio.current_time()):
                    return f"it has not shown that {resource.title} works there"
            elif resource not in outages and (finding is None or finding.is_fault):
                return f"it lacks {resource.title}"
        return ""
