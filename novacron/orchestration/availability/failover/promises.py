"""Checks where a VM would fail over and what it would lose, by the nodes' last reports.

It judges each VM alone. The forecast, which asks every node and places all VMs of a node together,
replaces that where the scene has one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.tolerance import why_no_failover
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.failover_checks import (
    check_replicable,
    failover_blocker,
    keeps_quorum,
)
from novacron.orchestration.host.hooks import FenceVerdict
from novacron.orchestration.host.promises import FailoverOutcome, PlacedVm, Promise, Scene
from novacron.orchestration.nodes.neighbours import POLL_INTERVAL_SECONDS, Neighbour
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.baseline import describe_lack, flags_lacking
from novacron.orchestration.scheduler.candidates import demands_to_recover, host_of, need_to_recover
from novacron.pacing import clock
from novacron.parsing.text import format_span
from novacron.placement.hosts import CPUS, MEMORY, Demands, Need
from novacron.placement.rules import faults_breaking, find_shortage, why_unfit
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import pools_of
from novacron.vm.storage.volumes import owned_pools

if TYPE_CHECKING:
    from novacron import responses

MAX_NAMED_NODES: Final = 3
REPORT_DELAY_SECONDS: Final = POLL_INTERVAL_SECONDS + 5.0
"""How long the report of a node may lack a pool or a network that it has just got."""
_SEE_STATUS: Final = "see `novacron cluster status`"


class FailoverPromises:
    def __init__(
        self, host: Host, context: NodeContext, fencing: FenceServices, nodes: NodeServices
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._cluster = context.cluster
        self._fence = fencing.fence
        self._nodes = nodes
        self._neighbours = nodes.neighbours
        self._lacking_since: dict[tuple[str, str], float] = {}
        """By node id and pool or network: since when its reports have been seen without that."""

    async def check(self, scene: Scene, vm: PlacedVm) -> list[Promise]:
        spec = vm.spec
        if spec.on_node_loss != "restart":
            return []
        now = scene.present(spec.id)
        listed = self._nodes.listed(now) if now else None
        fence = self._fence_of(spec, now, listed)
        terms = "on shared storage" + (" without a fence" if fence and fence.kind == "none" else "")
        promise = Promise(
            "failover", "fail-over", terms="from its replica" if spec.replicate_seconds else terms
        )
        if why := self._why_unable(scene, vm, now):
            remedy = "keep all its files in shared pools, or only in local ones with --replicate"
            return [promise._replace(why=why, remedy=remedy, is_suspended=True)]
        if why := self._why_exposed(scene, vm, now, listed):
            return [promise._replace(why=why, remedy=_SEE_STATUS)]
        if spec.replicate_seconds and spec.wanted != "running":
            # Nothing has to restart, and `vm recover` can still use the replica.
            return [promise._replace(facts="once it runs; while stopped, it stays with its node")]
        replica = listed.get("replica") if listed else None
        outcome = scene.forecast.get(spec.id)
        if outcome is None:
            outcome = self._destinations(scene, vm, replica["node"] if replica else None)
        if outcome.why:
            remedy = "make room on another node, or give it what the VM needs"
            return [promise._replace(why=outcome.why, remedy=remedy)]
        facts = f"to {outcome.node}, {_describe_loss(spec, replica, fence)}"
        if outcome.drawback:
            facts += f", although there {outcome.drawback}"
        return [promise._replace(facts=facts)]

    def _is_remote(self, now: PlacedVm | None) -> bool:
        return now is not None and now.spec.id not in self._inventory.vms

    def _fence_of(
        self, spec: Vm, now: PlacedVm | None, listed: responses.VmSummary | None
    ) -> FenceVerdict | None:
        if not self._is_remote(now):
            return self._fence.fencing_of(spec)
        if listed is None or not (kind := listed.get("fence")):
            return None
        return FenceVerdict(kind, listed.get("fence_seconds", 0.0))

    def _why_unable(self, scene: Scene, vm: PlacedVm, now: PlacedVm | None) -> str:
        """Return what in the VM's storage rules out a fail-over."""
        spec, images = vm.spec, self._inventory.images
        if removed := pools_of(spec, images).intersection(scene.change.removed_pools):
            return f"pool {min(removed)} is removed"
        # This node may lack the pools of another node's VM. That node's report tells.
        if self._is_remote(now) and now and _storage_of(now.spec) == _storage_of(spec):
            return ""
        return self._why_storage_unfit(spec)

    def _why_storage_unfit(self, spec: Vm) -> str:
        try:
            check_replicable(spec, self._pools.all())
        except VmConflictError as exc:
            return exc.what
        return failover_blocker(spec, self._inventory.images, self._pools.all())

    def _why_exposed(
        self, scene: Scene, vm: PlacedVm, now: PlacedVm | None, listed: responses.VmSummary | None
    ) -> str:
        """Return what the VM's node, or the cluster state, lacks for a fail-over."""
        nodes = [self._neighbours.own.id, *(one.node.id for one in self._neighbours.cached())]
        up = {id for id in nodes if not self._neighbours.why_down(id)}
        up.difference_update(scene.change.removed_nodes)
        if vm.node not in up:
            return f"{vm.node_name} is unreachable, and no other node has taken the VM over"
        # The report says nothing of a fail-over that the change asks for, or makes possible.
        if now and listed and (why := listed.get("exposed")):
            is_same = _storage_of(now.spec) == _storage_of(vm.spec)
            if is_same or not self._why_storage_unfit(now.spec):
                return why
        if (service := self._cluster.service) is None or len(nodes) == 1:
            return "this node is not connected to a cluster"
        if why := why_no_failover(service):
            return why
        if service.external or (voters := service.voter_list.current) is None:
            return ""
        if keeps_quorum(voters.nodes, {*voters.nodes} - up | {vm.node}):
            return ""
        return f"the other voters have no quorum without {vm.node_name}"

    def _destinations(self, scene: Scene, vm: PlacedVm, holder: str | None) -> FailoverOutcome:
        """Return some nodes that could run the VM, or why none could."""
        spec = vm.spec
        # After a migration to the replica's node, another one gets the replica.
        holder = holder if spec.replicate_seconds and holder != vm.node_name else None
        rivals = [*(scene.related(spec, name) for name in spec.away_from), *scene.avoiding(spec)]
        shunned = {one.node: one.spec.name for one in rivals if one and not spec.replicate_seconds}
        able, lesser, reasons, last_resort = [], [], [], None
        need = need_to_recover(spec, HostStatus("", "", ""), runs=spec.wanted == "running")
        for one in self._nodes_with_own(scene, spec):
            id, name = one.node.id, one.node.name
            if id == vm.node or id in scene.change.removed_nodes or holder not in (None, name):
                continue
            why = f"it has {shunned[id]}, which the VM must be away from" if id in shunned else ""
            if why := why or self._why_excluded(scene, one, spec, need):
                reasons.append(f"{name}: {why}")
            elif one.host and (faults := faults_breaking(one.host.faults, need.tolerated)):
                drawback = "; ".join(faults + describe_lack(one.host, spec))
                last_resort = last_resort or FailoverOutcome(name, drawback=drawback)
            elif one.host and (lacking := flags_lacking(one.host, spec)):
                [drawback] = describe_lack(one.host, spec)
                lesser.append((len(lacking), name, drawback))
            else:
                able.append(name)
            if len(able) > MAX_NAMED_NODES:
                able[-1] = "another node"
                break
        if able:
            return FailoverOutcome(" or ".join(filter(None, (", ".join(able[:-1]), able[-1]))))
        if lesser:
            _, name, drawback = min(lesser)
            return FailoverOutcome(name, drawback=drawback)
        if last_resort:
            return last_resort
        if len(reasons) > MAX_NAMED_NODES:
            reasons[MAX_NAMED_NODES:] = [f"and {len(reasons) - MAX_NAMED_NODES} more"]
        subject = "no node with its replica" if holder else "no other node"
        if not reasons:
            return FailoverOutcome(why=f"{subject} is up")
        return FailoverOutcome(why=f"{subject} can run the VM ({'; '.join(reasons)})")

    def _nodes_with_own(self, scene: Scene, spec: Vm) -> Iterator[Neighbour]:
        """Yield all nodes. A VM that is about to leave this one gives its room back."""
        status, now = self._nodes.own.last_status, scene.present(spec.id)
        if status and now and not self._is_remote(now) and now.spec.wanted == "running":
            status = status._replace(
                cpus_committed=status.cpus_committed - now.spec.cpus,
                memory_committed_bytes=status.memory_committed_bytes - now.spec.memory_bytes,
                pci_free={
                    name: count + now.spec.pci_devices.count(name)
                    for name, count in status.pci_free.items()
                },
            )
        yield Neighbour(self._neighbours.own, "answers", host=status)
        yield from self._neighbours.cached()

    def _why_excluded(self, scene: Scene, node: Neighbour, spec: Vm, need: Need) -> str:
        """Ask the placement rules about *node* as the scene would leave it."""
        if self._neighbours.why_down(node.node.id):
            return "node is unreachable"
        if node.state == "older":
            return "the node's release has no fail-over"
        # Only the replica's node can run a replicated VM, and does so even if it is cordoned.
        if _is_cordoned(scene, node) and not spec.replicate_seconds:
            return "node is cordoned"
        if (status := node.host) is None:
            return ""  # It has not reported yet, so nothing is known to stand in the way.
        others = node.vms.relevant_to((), ()) if spec.network_bps else ()
        host = host_of(status._replace(cordoned=False, images=()), others).with_reserve_free()
        demands = demands_to_recover(spec)._replace(networks=frozenset(), bridges=frozenset())
        # Even a stopped VM is refused by a host that could never start it.
        limits = {CPUS: status.cpus_limit or spec.cpus, MEMORY: status.start_limit_bytes}
        return (
            why_unfit(host, demands)
            or self._why_lacking(status, spec, need.demands)
            or find_shortage(host.free, need.amounts)
            or find_shortage(limits, {CPUS: spec.cpus, MEMORY: spec.memory_bytes})
        )

    def _why_lacking(self, status: HostStatus, spec: Vm, demands: Demands) -> str:
        """Name a pool, bridge or network that the host has lacked for longer than its report can lag."""
        pools = {one.name for one in status.pools}
        has = {f"network {name}": name in status.networks for name in sorted(demands.networks)}
        if status.bridges is not None:
            has |= {f"bridge {name}": name in status.bridges for name in sorted(demands.bridges)}
        if not spec.replicate_seconds:
            has |= {f"pool {name}": name in pools for name in sorted(owned_pools(spec))}
        now, found = trio.current_time(), ""
        for thing, is_there in has.items():
            if is_there:
                self._lacking_since.pop((status.id, thing), None)
            elif (
                now - self._lacking_since.setdefault((status.id, thing), now)
                >= REPORT_DELAY_SECONDS
            ):
                found = found or f"the node lacks {thing}"
        return found


def _is_cordoned(scene: Scene, node: Neighbour) -> bool:
    if node.node.id in scene.change.cordoned_nodes:
        return True
    status = node.host
    return bool(status and status.cordoned and (not status.until or status.until > clock.wall()))


def _storage_of(spec: Vm) -> object:
    """Return all that decides whether the VM's files can reach another node."""
    pools = owned_pools(spec) | {one.pool for one in spec.disks}
    return pools, spec.kernel, spec.initrd, bool(spec.replicate_seconds)


def _describe_loss(
    spec: Vm, replica: responses.ReplicaView | None, fence: FenceVerdict | None
) -> str:
    if spec.replicate_seconds:
        at = replica["copied_at"] if replica else None
        span = format_span(clock.wall() - at if at else spec.replicate_seconds)
        return f"losing the writes of the last {span}"
    if fence is None:
        return "possibly without a fence"
    if fence.kind == "none":
        return "where a late write of the former host can corrupt a disk"
    wait = f", after up to {format_span(fence.seconds)} for its fence" if fence.seconds else ""
    return f"losing no writes{wait}"
