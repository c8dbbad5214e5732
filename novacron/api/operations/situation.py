"""Collects the facts from which :mod:`novacron.orchestration.nodes.headlines` tells what happened."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from novacron.orchestration.nodes.headlines import (
    AffectedVm,
    Fate,
    NodeFacts,
    describe_situation,
)
from novacron.pacing import clock
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.node_vms import NodeVms
    from novacron.network.members import Members
    from novacron.orchestration.fence.wiring import FenceServices
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.nodes.wiring import NodeServices
    from novacron.security.access.scope import ProjectScope


class SituationReader:
    """Serves one call. *waiting* has the fates of the VMs that the catalog has on absent nodes."""

    def __init__(
        self,
        scope: ProjectScope,
        nodes: NodeServices,
        fencing: FenceServices,
        vms: NodeVms,
        waiting: Mapping[VmId, AffectedVm],
    ) -> None:
        self._scope = scope
        self._departed = nodes.departures.departed
        self._detector = engine.detector if (engine := fencing.fence.engine) else None
        self._vms = vms
        self._waiting = waiting

    def describe(
        self,
        listed: responses.ClusterNodes,
        neighbours: Mapping[str, Neighbour],
        members: Members,
    ) -> responses.ClusterNodes:
        """Return the *listed* nodes with their outages, the headlines and the verdict."""
        rows, scope = listed["nodes"], self._scope
        started = {one.node_id: float(one.since) for one in (members.own, *members.all())}
        fenced = self._detector.absent_nodes()[0] if self._detector else frozenset()
        taken = self._vms.failed_over()
        facts = []
        for row in rows:
            id, peer = row["node_id"], neighbours.get(row["node_id"])
            responds = peer is None or peer.state != "silent"
            moved = taken.get(row["name"], ())
            if peer is not None and not responds:
                # Not those of an earlier loss.
                vms = [_moved(*one) for one in moved if one[1]["name"] in row["taken_vms"]]
                vms += self._left_behind(peer)
            else:
                vms = [_moved(*one) for one in moved if one[0] != row["name"]]
            wait = self._detector.lease_wait(id) if self._detector else None
            is_empty = not (self._vms.has_any(id) or (peer and peer.vms))
            facts.append(
                NodeFacts(
                    row["name"] or id[:8],
                    responds,
                    row["heard_at"],
                    started.get(id),
                    row["seen_by"],
                    has_announced_stop=id in self._departed or bool(wait and wait.is_long),
                    is_drained=bool(row["cordoned"]) and is_empty,
                    is_fenced=id in fenced,
                    in_doubt=row["in_doubt"],
                    vms=[vm for vm in vms if scope.lists(vm.name)],
                    condition=None if scope.is_member else row["condition"],
                )
            )
        headlines, verdict, outages = describe_situation(
            facts, clock.wall(), of_some_vms=scope.listed is not None, is_member=scope.is_member
        )
        return {
            **listed,
            "nodes": [{**row, "outage": outages.get(index)} for index, row in enumerate(rows)],
            "headlines": headlines,
            "verdict": None if scope.is_member else verdict,
        }

    def _left_behind(self, peer: Neighbour) -> Iterator[AffectedVm]:
        for id in self._vms.ids_on(peer.node.id):
            if id in self._waiting:
                yield self._waiting[id]
            elif (vm := peer.vms.get(id)) is not None:
                if vm["wanted"] != "running":
                    yield AffectedVm(id, vm["name"], "was_stopped")
                elif vm.get("on_node_loss") == "restart":
                    yield AffectedVm(id, vm["name"], "pending")
                else:
                    yield AffectedVm(id, vm["name"], "no_failover")


def _moved(node: str, vm: responses.VmSummary) -> AffectedVm:
    fate: Fate = "not_running" if vm["wanted"] == "running" else "was_stopped"
    fate = "running" if vm["state"] == "running" else fate
    return AffectedVm(vm["id"], vm["name"], fate, node, vm.get("taken_at"))
