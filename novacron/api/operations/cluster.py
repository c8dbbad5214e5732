"""Cluster-wide operations. They wait at most a second for unresponsive nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import trio

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject
from novacron.orchestration.failover.component import VmFailover
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.failover.requests import RecoverVm
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.nodes.requests import ListAll, OfHost, OfVmName
    from novacron.orchestration.requests import ListTasks


class Cluster(Group):
    orchestrated = True

    @operation("cluster.vm.list", "GET /cluster/vms", action="vm.read")
    async def list_vms(self, caller: Caller, request: ListAll) -> responses.ClusterVms:
        """List the VMs of all nodes.

        `vms` has this node's VMs, as in `GET /vms`, and `elsewhere` those of the other nodes.
        `nodes` shows which nodes did not respond; their VMs have their last known values. A VM that
        another node has taken over is listed only there.
        """
        vms = (await self._use(Vms)).vms
        if self._orchestration.context.is_standalone:
            return {"vms": list(vms.list()), "elsewhere": [], "nodes": []}  # type: ignore[arg-type]
        others = (await self._use(Nodes)).neighbours
        neighbours = await others.query_all() if request.fresh else others.cached()
        failover = await self._orchestration.feature(VmFailover).use_if_up()
        stranded = await failover.stranded.list(neighbours) if failover else []
        answering = [one.vms for one in neighbours if one.state == "answers"]
        # Listed last: a returning node may have dropped a VM during the queries.
        own = [
            vm
            for vm in vms.list()
            if not any(_supersedes(theirs.get(vm["id"]), vm) for theirs in answering)
        ]
        return {
            "vms": own,  # type: ignore[typeddict-item]
            "elsewhere": _list_remote_vms({vm["id"] for vm in own}, neighbours, stranded),  # type: ignore[typeddict-item]
            "nodes": [_peer_status_to_json(one) for one in neighbours],  # type: ignore[misc]
        }

    @operation("vm.name.release", "DELETE /cluster/vm-names/{name}", action="vm.edit")
    async def release_name(self, caller: Caller, request: OfVmName) -> responses.ReleasedName:
        """Release the name of a VM whose node is unreachable.

        Nothing is deleted: if the VM returns, its name is a duplicate and must be given as
        `NAME@NODE`.
        """
        return await (await self._use(Nodes)).names.release(request.name)  # type: ignore[return-value]

    @operation("vm.recover", "POST /cluster/vms/{name}/recover")
    async def recover(self, caller: Caller, request: RecoverVm) -> responses.TaskStarted:
        """Start a failed node's VM on this node, from a shared pool or a local replica.

        To choose the node, prefix the path with `/nodes/{node}/`. Refused while the VM may be
        running elsewhere.
        """
        failover = await self._use(VmFailover)
        id = await failover.stranded.resolve_id(request.name)
        return self._task_response(await failover.recovery.submit(id, request, str(caller)))

    @operation("cluster.forecast", "GET /cluster/forecast", action="vm.read")
    async def forecast(self, caller: Caller, request: Nothing) -> responses.LossForecast:
        """Predict, for each node that is up, which fail-over VMs would restart if it were lost now.

        Considers the quorum and the other nodes' capacity, pools, images, bridges and placement
        rules.
        """
        state = self._services.state
        voters = (await state.describe())["voters"] if state and state.available else []
        serving = {
            one["node_id"]: one["state"] == "serves"
            for one in voters
            if one["role"] == "voter" and not (state and state.uses_external_etcd)
        }
        return {"nodes": await (await self._use(VmFailover)).forecast.simulate_losses(serving)}  # type: ignore[typeddict-item]

    @operation("cluster.task.list", "GET /cluster/tasks", action="task.read")
    async def list_tasks(self, caller: Caller, request: ListTasks) -> responses.ClusterTasks:
        """List the tasks of all nodes, newest first.

        `tasks` has this node's tasks, as in `GET /tasks`, and `elsewhere` those of the other
        reachable nodes.
        """
        others, missing = await (await self._use(Nodes)).forwarder.gather(
            "task.list", request, caller.principal
        )
        elsewhere = [
            {**task, "node": node.name} for node, answer in others for task in answer["tasks"]
        ]
        return {
            "tasks": list(self._host.tasks.list(request.state)),
            "elsewhere": sorted(elsewhere, key=lambda task: -task["created_at"]),  # type: ignore[arg-type]
            "missing_nodes": [one.to_json() for one in missing],  # type: ignore[misc]
        }

    @operation("cluster.node.list", "GET /cluster/nodes", action="peers.read")
    async def list_nodes(self, caller: Caller, request: Nothing) -> responses.ClusterNodes:
        """List all nodes as in `GET /nodes`, adding each host's condition, capacity and sessions.

        An unreachable node is reported as unknown, not dead: other nodes may still reach it.
        """
        # Imported lazily to keep boot fast.
        from novacron.api.operations.condition import PeerConditions, check_condition

        nodes = await self._use(Nodes)
        conditions = PeerConditions()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(conditions.query, nodes.forwarder, caller.principal)
            neighbours = {one.node.id: one for one in await nodes.neighbours.query_all()}
        # After the queries, which may find that the node with a VM's replica is down.
        own_condition = await check_condition(self._services)
        own = await nodes.own.status()
        names = {own.id: own.name} | {id: one.node.name for id, one in neighbours.items()}
        sees = {own.id: own.sees} | {
            id: one.host.sees
            for id, one in neighbours.items()
            if one.state == "answers" and one.host is not None
        }
        network = self._services.network
        listed = [*nodes.local_vms.list()]
        for neighbour in neighbours.values():
            listed += neighbour.vms
        doubtful = (await self._use(Fencing)).suspect_nodes()
        rows = []
        for row in network.nodes() if network is not None else []:
            id = row["node_id"]
            others = {names[other]: id in seen for other, seen in sees.items() if other != id}
            found = dict(row)
            if id == own.id:
                found |= _host_fields(own._asdict()) | {"status": "up", "why": "", "heard_at": None}
                found["vms"] = _count_running_and_all_vms(nodes.local_vms.list())
                found["condition"] = own_condition
            else:
                one = neighbours.get(id)
                found["condition"] = conditions.of_peer(id, one)
                host = one.host._asdict() if one is not None and one.host is not None else {}
                found |= _host_fields(host) | {
                    "status": one.status if one is not None else "unknown",
                    "why": one.why if one is not None else "the node has just joined",
                    "heard_at": one.heard_at if one is not None else None,
                    "vms": _count_running_and_all_vms(one.vms)
                    if one is not None and host.get("sees")
                    else None,
                }
            unreachable = found["status"] == "unknown"
            found["taken_vms"] = {
                vm["name"]: vm["node"]
                for vm in listed
                if unreachable and vm.get("taken_from") == row["name"] and vm["state"] != "unknown"
            }
            found["in_doubt"] = unreachable and id in doubtful
            found["seen_by"] = sorted(name for name, is_seen in others.items() if is_seen)
            found["not_seen_by"] = sorted(name for name, is_seen in others.items() if not is_seen)
            rows.append(found)
        return {"nodes": rows, "condition": conditions.worst_of(rows)}  # type: ignore[typeddict-item]

    @operation("node.remove", "DELETE /cluster/nodes/{node}")
    async def remove(self, caller: Caller, request: OfHost) -> responses.RemovedNode:
        """Remove a permanently lost node from the cluster.

        Refused if any node can still reach it; that check may take several seconds. Its fail-over
        VMs restart on other nodes, and a spare node replaces it as a voter: immediately if the
        request is sent to a voter, otherwise after ten minutes. If it starts again with a valid
        certificate, it rejoins.
        """
        # Imported lazily to keep boot fast.
        from novacron.orchestration.nodes.removal import remove_node

        nodes, network = await self._use(Nodes), self._services.network
        fencing, failover = await self._use(Fencing), await self._use(VmFailover)
        assert network is not None
        node = nodes.neighbours.find(request.node)
        caller.target = f"node:{node.id}"
        own_vms = {vm["id"] for vm in nodes.local_vms.list()}
        left = await remove_node(node, network, nodes.neighbours, fencing.declare_lost)
        # Only a peer vouches for a forwarded call, which is not enough to remove a voter.
        if self._services.state is not None and not caller.via:
            await self._services.state.confirm_removal(node.id)
        fates = failover.recovery.node_removed(node.id)
        vms = {vm["name"] for vm in (*left, *fates) if vm["id"] not in own_vms}
        return {"node_id": node.id, "name": node.name, "vms": sorted(vms), "fates": fates}  # type: ignore[typeddict-item]


def _supersedes(other: JsonObject | None, vm: JsonObject) -> bool:
    """Return whether *other*, the same VM on another node, makes *vm* a returning node's leftover."""
    if other is None or other["state"] == "unknown":
        return False
    was_taken = other.get("taken_from") == vm["node"] and other["state"] in ("running", "paused")
    return vm["state"] == "unknown" or (vm["state"] == "stopped" and was_taken)


def _list_remote_vms(
    here: set[str], neighbours: Iterable[Neighbour], stranded: Iterable[JsonObject]
) -> list[JsonObject]:
    """Return the VMs of other nodes, sorted by name. A migrating VM is listed only once."""
    found: dict[str, JsonObject] = {}
    for one in sorted(neighbours, key=lambda one: one.state == "answers"):
        for vm in one.vms:
            if vm["id"] in here:
                continue
            listed = {**vm, "node": one.node.name}
            if one.state == "answers" and _supersedes(found.get(vm["id"]), listed):
                continue
            if one.state != "answers":
                why = f"{one.node.name} is unreachable; the VM's last known state was {vm['state']}"
                vm = {**vm, "state": "unknown", "why": why}
            found[vm["id"]] = {**vm, "node": one.node.name}
    for vm in stranded:
        # Its node's last report also has its addresses and the age of its replica.
        reported = found.get(vm["id"], vm)
        notes = {"why": vm["why"], "stranded": True}
        found[vm["id"]] = reported | notes if reported["node"] == vm["node"] else vm
    return sorted(found.values(), key=lambda vm: (vm["name"].lower(), vm["node"].lower()))


def _peer_status_to_json(one: Neighbour) -> JsonObject:
    return {
        "node_id": one.node.id,
        "name": one.node.name,
        "status": one.status,
        "why": one.why,
        "heard_at": one.heard_at,
        "version": one.host.version if one.host is not None else None,
    }


_HOST_FIELDS = (
    "cordoned",
    "reason",
    "until",
    "memory_limit_bytes",
    "memory_committed_bytes",
    "cpus_limit",
    "cpus_committed",
    "mode",
    "version",
    "labels",
    "cpus",
    "memory_bytes",
)


def _host_fields(host: Mapping[str, Any]) -> JsonObject:
    """Return a host's capacity and status fields, with None for any it never reported."""
    return {name: host.get(name) for name in _HOST_FIELDS}


def _count_running_and_all_vms(vms: Iterable[Mapping[str, Any]]) -> JsonObject:
    states = Counter(vm["state"] for vm in vms)
    return {"running": states["running"], "all": states.total()}
