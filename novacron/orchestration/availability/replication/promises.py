"""Checks a VM's replica."""

from __future__ import annotations

from novacron.orchestration.host import Host
from novacron.orchestration.host.failover_checks import check_replicable, why_replica_behind
from novacron.orchestration.host.promises import PlacedVm, Promise, Scene
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.pacing import clock
from novacron.parsing.text import format_span
from novacron.vm.errors import VmConflictError
from novacron.vm.storage.volumes import owned_pools


class ReplicaPromises:
    def __init__(self, host: Host, nodes: NodeServices) -> None:
        self._pools = host.pools
        self._nodes = nodes

    async def check(self, scene: Scene, vm: PlacedVm) -> list[Promise]:
        if not (seconds := vm.spec.replicate_seconds):
            return []
        promise = Promise("replica", "its replica", terms=f"every {format_span(seconds)}")
        if removed := owned_pools(vm.spec).intersection(scene.change.removed_pools):
            return [promise._replace(why=f"pool {min(removed)} is removed", is_suspended=True)]
        try:
            check_replicable(vm.spec, self._pools.all())
        except VmConflictError as exc:
            return [promise._replace(why=exc.what, remedy=exc.remedy, is_suspended=True)]
        others = {one.node.id for one in self._nodes.neighbours.cached()}
        if not others.difference(scene.change.removed_nodes):
            remedy = "add one with `novacron cluster add`"
            return [promise._replace(why="the cluster has no other node", remedy=remedy)]
        now = scene.present(vm.spec.id)
        if now is None or not now.spec.replicate_seconds:
            return [promise]
        facts, why = self._state_of_replica(scene, now)
        remedy = why and "see the runbook docs/runbook/alerts.md#a-replica-is-old"
        return [promise._replace(facts=facts, why=why, remedy=remedy)]

    def _state_of_replica(self, scene: Scene, now: PlacedVm) -> tuple[str, str]:
        """Return where the present replica is and how old, and why it is not current."""
        neighbours, removed = self._nodes.neighbours, scene.change.removed_nodes
        nodes = [neighbours.own, *(one.node for one in neighbours.cached())]
        up = {one.id: one.name for one in nodes if not neighbours.why_down(one.id)}
        up = {id: name for id, name in up.items() if id not in removed}
        listed = self._nodes.listed(now)
        if listed is None or not (replica := listed.get("replica")):
            # Its node has not reported since this one started, and the record has no time.
            record = scene.view(VMS).get(now.spec.id)
            if record is not None and record.holder in up:
                return f"on {up[record.holder]}, of unknown age", ""
            return "", "no reachable node is known to have one"
        holder, copied_at = replica["node"], replica["copied_at"]
        down = [holder] if holder and holder not in up.values() else []
        why = why_replica_behind(replica, now.spec.replicate_seconds, down, clock.wall())
        if holder is None or copied_at is None:
            return "", why
        return f"on {holder}, {format_span(clock.wall() - copied_at)} old", why
