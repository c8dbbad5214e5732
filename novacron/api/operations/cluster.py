"""Cluster-wide operations. They wait at most a second for unresponsive nodes."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from novacron.api.operations.operation import Group, closed, members, operation
from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.checks.selftest.component import SelfTest
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.node_vms import DeletedVms, NodeVms
    from novacron.api.operations.own_vms import EncodedOwnVms
    from novacron.api.operations.remote_vms import EncodedVms
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.availability.failover.requests import RecoverVm
    from novacron.orchestration.checks.selftest.requests import RunClusterTest
    from novacron.orchestration.frame.requests import ListTasks
    from novacron.orchestration.nodes.headlines import AffectedVm
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.nodes.requests import CheckVms, ListAll, OfHost, OfVmName


class Cluster(Group):
    orchestrated = True
    _encoded: EncodedVms | None = None
    _encoded_own: EncodedOwnVms | None = None
    _deleted: DeletedVms | None = None

    @operation("cluster.vm.list", "GET /cluster/vms", action="vm.read")
    @members("fresh", shows="vms")
    async def list_vms(self, caller: Caller, request: ListAll) -> responses.ClusterVms:
        """List the VMs of all nodes.

        `vms` has this node's VMs, as in `GET /vms`, and `elsewhere` those of the other nodes.
        `nodes` shows which nodes did not respond; their VMs have their last known values. A VM that
        another node has taken over is listed only there.
        """
        vms, projects = (await self._use(Vms)).vms, caller.scope.listed
        page, inventory = caller.page, self._host.inventory
        if self._orchestration.context.is_standalone:
            if page is None:
                return {
                    "vms": self._own_entries(caller, vms.list(projects)),
                    "elsewhere": [],
                    "nodes": [],
                }
            from novacron.api.operations.vm_pages import local_page

            return {"vms": local_page(page, vms, inventory, projects), "elsewhere": [], "nodes": []}
        others = (await self._use(Nodes)).neighbours
        # The catalog has the VMs of the nodes that were down when this one started.
        await self._orchestration.context.cluster.load(3.0)
        if not request.fresh:
            neighbours = others.cached(projects if page is None else None)
        elif projects is None or (page is not None and page.after is not None):
            # The nodes send only their changes, but all VMs of a project for each of its lists.
            neighbours = await others.query_all(vms_only=True)
        else:
            neighbours = await others.query_projects(projects)
        try:
            failover = await self._use(VmFailover)
        except VmUnavailableError:
            failover = None
        stranded = await failover.stranded.list(neighbours, projects) if failover else []
        from novacron.api.operations import remote_vms
        from novacron.orchestration.nodes.vm_history.listings import Listings

        neighbours = await self._without_deleted(neighbours)
        nodes = [_peer_status_to_json(one) for one in neighbours]
        if page is not None:
            from novacron.api.operations.vm_pages import ClusterPage

            everywhere = ClusterPage(self._orchestration.context, vms, inventory, neighbours)
            here, elsewhere = everywhere.select(page, stranded, projects)
            return {"vms": here, "elsewhere": elsewhere, "nodes": nodes}
        # Listed last: a returning node may have dropped a VM during the queries.
        listings = Listings(vms.list(projects), neighbours, stranded)
        own, neighbours, lost = listings.without_leftovers(self._orchestration.context)
        merge: Callable[..., Any] = remote_vms.list_remote_vms
        # The list of a project passes a filter, which needs the entries themselves. Only the
        # entries of a fresh list have versions, by which their JSON is kept.
        if caller.takes_json_text and projects is None and request.fresh:
            self._encoded = self._encoded or remote_vms.EncodedVms()
            merge = self._encoded.encode
        return {
            "vms": self._own_entries(caller, own),
            "elsewhere": merge(neighbours, lost),
            "nodes": nodes,
        }

    def _own_entries(
        self, caller: Caller, vms: Sequence[responses.VmSummary]
    ) -> list[responses.VmSummary]:
        """Return them as JSON text, unless a filter needs the entries themselves."""
        if not caller.takes_json_text or caller.scope.listed is not None:
            return [*vms]
        from novacron.api.operations.own_vms import EncodedOwnVms

        self._encoded_own = self._encoded_own or EncodedOwnVms()
        return self._encoded_own.in_place_of(vms)

    @operation("vm.name.history", "GET /cluster/former-vm-names", action="vm.read")
    @members(shows="former_names")
    async def former_names(self, caller: Caller, request: Nothing) -> responses.FormerVmNames:
        """List the last eight names that each VM had before a rename, a move or a restore."""
        from novacron.orchestration.nodes.vm_history.census import take_census

        context = self._orchestration.context
        neighbours: Sequence[Neighbour] = ()
        if not context.is_standalone:
            await context.cluster.refresh()
            neighbours = await (await self._use(Nodes)).neighbours.query_all(vms_only=True)
        local = self._host.inventory.vms
        census = take_census(context.cluster, context.own, local, neighbours, just_asked=True)
        return {
            "names": [
                {"name": old, "vm": name, "vm_id": id, "vm_created_at": at}
                for old, id, name, at in census.former_names()
            ]
        }

    @operation("vm.name.release", "DELETE /cluster/vm-names/{name}", action="vm.edit")
    @closed("name:name")
    async def release_name(self, caller: Caller, request: OfVmName) -> responses.ReleasedName:
        """Release the name of a VM whose node is unreachable.

        Nothing is deleted: if the VM returns, its name is a duplicate and must be given as
        `NAME@NODE`.
        """
        return await (await self._use(Nodes)).names.release(request.name)

    @operation("vm.recover", "POST /cluster/vms/{name}/recover")
    @closed("name:vm")
    async def recover(self, caller: Caller, request: RecoverVm) -> responses.TaskStarted:
        """Start a failed node's VM on this node, from a shared pool or a local replica.

        To choose the node, prefix the path with `/nodes/{node}/`. Refused while the VM may be
        running elsewhere.
        """
        failover = await self._use(VmFailover)
        id = await failover.stranded.resolve_id(request.name)
        return self._task_response(await failover.recovery.submit(id, request, str(caller)))

    @operation("cluster.forecast", "GET /cluster/forecast", action="vm.read")
    @closed()
    async def forecast(self, caller: Caller, request: Nothing) -> responses.LossForecast:
        """Predict, for each node that is up, which fail-over VMs would restart if it were lost now.

        Considers the quorum and the other nodes' capacity, pools, images, bridges and placement
        rules.
        """
        return {"nodes": await self._simulate_losses(())}

    @operation("cluster.vm.check", "GET /cluster/vm-checks", action="vm.read")
    @members("ids failing list_targets", shows="vm_checks")
    async def check_vms(self, caller: Caller, request: CheckVms) -> responses.VmChecks:
        """Check that what was asked for the VMs of all nodes holds, such as fail-over and backups.

        Unlike `promises` in a VM's details, this asks every node, and counts that the fail-over VMs
        of a node need room together. It may take several seconds.
        """
        from novacron.api.operations.vm_checks import VmChecker

        return await VmChecker(self._services).of_cluster(caller, request, self._simulate_losses)

    async def _simulate_losses(self, only: Collection[str]) -> list[responses.NodeLoss]:
        state = self._services.state
        voters = (await state.describe())["voters"] if state and state.available else []
        serving = {
            one["node_id"]: one["state"] == "serves"
            for one in voters
            if one["role"] == "voter" and not (state and state.uses_external_etcd)
        }
        return await (await self._use(VmFailover)).forecast.simulate_losses(serving, only)

    @operation("cluster.test", "POST /cluster/test", orchestrated=False)
    @closed("clone:vm")
    async def test(self, caller: Caller, request: RunClusterTest) -> responses.TaskStarted:
        """Prove the cluster with real guests, in a project that is removed afterwards. Needs a voter.

        The task is done even if checks fail. Its result has `hosts`, `checks`, `seconds`,
        `unproved`, and in `failed` a line for each failure. A check has `status`, `code`, `summary`, `remedy` and `figures`.
        """
        tests = (await self._use(SelfTest)).cluster_tests
        return self._task_response(await tests.submit(request, str(caller)))

    @operation("cluster.task.list", "GET /cluster/tasks", action="task.read")
    @members("state", shows="tasks")
    async def list_tasks(self, caller: Caller, request: ListTasks) -> responses.ClusterTasks:
        """List the tasks of all nodes, newest first.

        `tasks` has this node's tasks, as in `GET /tasks`, and `elsewhere` those of the other
        reachable nodes.
        """
        others, missing = await (await self._use(Nodes)).forwarder.gather(
            "task.list", request, caller.principal
        )
        elsewhere: list[responses.DistantTask] = []
        for node, response in others:
            tasks: list[responses.Task] = response["tasks"]
            elsewhere += [{**task, "node": node.name} for task in tasks]
        return {
            "tasks": list(self._host.tasks.list(request.state)),
            "elsewhere": sorted(elsewhere, key=lambda task: -task["created_at"]),
            "missing_nodes": [one.to_json() for one in missing],
        }

    @operation("cluster.node.list", "GET /cluster/nodes", action="peers.read")
    @members(shows="nodes")
    async def list_nodes(self, caller: Caller, request: Nothing) -> responses.ClusterNodes:
        """List all nodes as in `GET /nodes`, adding each host's condition, capacity and sessions.

        A node that does not respond has the status unknown; `outage` says what is known of it.
        """
        from novacron.api.operations.condition import PeerConditions, check_condition
        from novacron.api.operations.situation import SituationReader

        nodes = await self._use(Nodes)
        conditions = PeerConditions()
        async with trio.open_nursery() as nursery:
            if not caller.scope.is_member:  # The peers would deny it, and audit that.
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
        vms = await self._locate_vms([*neighbours.values()])
        waiting = await self._read_waiting_vms([*neighbours.values()], caller)
        fencing = await self._use(Fencing)
        doubtful = fencing.suspect_nodes()
        rows: list[responses.ClusterNode] = []
        for row in network.nodes() if network is not None else []:
            id = row["node_id"]
            others = {names[other]: id in seen for other, seen in sees.items() if other != id}
            is_own = id == own.id
            peer = neighbours.get(id)
            host = own if is_own else peer.host if peer else None
            status: responses.Status = "up" if is_own else peer.status if peer else "unknown"
            has_count = is_own or (peer and ((host and host.sees) or vms.has_any(id)))
            condition = own_condition if is_own else conditions.of_peer(id, peer)
            unreachable = status == "unknown"
            found: responses.ClusterNode = {
                **row,
                "cordoned": host.cordoned if host else None,
                "reason": host.reason if host else None,
                "until": host.until if host else None,
                "memory_limit_bytes": host.memory_limit_bytes if host else None,
                "memory_committed_bytes": host.memory_committed_bytes if host else None,
                "memory_reserved_bytes": host.memory_reserved_bytes if host else None,
                "cpus_limit": host.cpus_limit if host else None,
                "cpus_committed": host.cpus_committed if host else None,
                "mode": host.mode if host else None,
                "version": host.version if host else None,
                "labels": dict(host.labels) if host else None,
                "cpus": host.cpus if host else None,
                "memory_bytes": host.memory_bytes if host else None,
                "status": status,
                "why": "" if is_own else peer.why if peer else "the node has just joined",
                "heard_at": peer.heard_at if peer else None,
                "vms": vms.count(id) if has_count else None,
                "condition": condition,
                "taken_vms": vms.taken_from(peer) if peer and unreachable else {},
                "outage": None,  # It depends on all rows.
                "in_doubt": unreachable and id in doubtful,
                "seen_by": sorted(name for name, is_seen in others.items() if is_seen),
                "not_seen_by": sorted(name for name, is_seen in others.items() if not is_seen),
            }
            # The same row, in the released order of a peer's keys.
            rows.append(found if is_own else {**row, "condition": condition, **found})
        listed: responses.ClusterNodes = {"nodes": rows, "condition": conditions.worst_of(rows)}
        if network is None or not rows:
            return listed
        reader = SituationReader(caller.scope, nodes, fencing, vms, waiting)
        return reader.describe(listed, neighbours, network.members)

    @operation("cluster.node.read", "GET /cluster/nodes/{node}", action="peers.read")
    @members("node:node", shows="node")
    async def view_node(self, caller: Caller, request: OfHost) -> responses.ClusterNode:
        """Get one node, as in `GET /cluster/nodes`."""
        from novacron.api.operations.requests import Nothing
        from novacron.api.operations.single_items import only

        id = (await self._use(Nodes)).neighbours.find(request.node).id
        rows = [
            one
            for one in (await self.list_nodes(caller, Nothing()))["nodes"]
            if one["node_id"] == id
        ]
        return only(rows, "node", id, "novacron nodes")

    async def _read_waiting_vms(
        self, neighbours: Sequence[Neighbour], caller: Caller
    ) -> Mapping[VmId, AffectedVm]:
        if any(one.state == "silent" for one in neighbours):
            with suppress(VmUnavailableError):
                return await (await self._use(VmFailover)).stranded.fates(
                    neighbours, caller.scope.listed
                )
        return {}

    async def _without_deleted(self, neighbours: Sequence[Neighbour]) -> Sequence[Neighbour]:
        from novacron.api.operations import node_vms

        self._deleted = self._deleted or node_vms.DeletedVms()
        return await self._deleted.drop_from(neighbours, self._orchestration.context.cluster)

    async def _locate_vms(self, asked: Sequence[Neighbour]) -> NodeVms:
        from novacron.api.operations.node_vms import NodeVms
        from novacron.orchestration.nodes.vm_history.census import take_census
        from novacron.orchestration.nodes.vm_history.listings import Listings

        context, nodes = self._orchestration.context, await self._use(Nodes)
        neighbours = await self._without_deleted(asked)
        own, neighbours, _ = Listings(nodes.local_vms.list(), neighbours).without_leftovers(context)
        listed = {vm["id"] for vm in own}
        local = {id: vm for id, vm in self._host.inventory.vms.items() if id in listed}
        census = partial(
            take_census, context.cluster, context.own, local, neighbours, just_asked=True
        )
        return NodeVms(census, context.own, own, neighbours)

    @operation("node.remove", "DELETE /cluster/nodes/{node}")
    @closed()
    async def remove(self, caller: Caller, request: OfHost) -> responses.RemovedNode:
        """Remove a permanently lost node from the cluster.

        Refused if any node can still reach it; that check may take several seconds. Its fail-over
        VMs restart on other nodes, and a spare node replaces it as a voter: immediately if the
        request is sent to a voter, otherwise after ten minutes. If it starts again with a valid
        certificate, it rejoins.
        """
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
        removed: responses.RemovedNode = {
            "node_id": node.id,
            "name": node.name,
            "vms": sorted(vms),
            "fates": fates,
        }
        if held := self._orchestration.hooks.site_copies_on(node.id):
            removed["lost_copies"] = [{"name": one.name, "site": one.site} for one in held]
        return removed


def _peer_status_to_json(one: Neighbour) -> responses.NodeAnswer:
    return {
        "node_id": one.node.id,
        "name": one.node.name,
        "status": one.status,
        "why": one.why,
        "heard_at": one.heard_at,
        "version": one.host.version if one.host is not None else None,
    }
