"""Predicts where a node's VMs would restart if it were lost, given the current free capacity.

Each node reports what it lacks for a VM, such as a pool or a bridge. The coordinating node then
places the VMs one by one, as a fail-over does.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.availability.failover.takeovers import STOPPED_REPLICA
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.failover_checks import failover_blocker
from novacron.orchestration.host.promises import FailoverOutcome
from novacron.orchestration.nodes.neighbours import QUERY_TIMEOUT_SECONDS, Neighbour
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.orchestration.nodes.vm_list import RUNNING_STATES
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.baseline import describe_lack
from novacron.orchestration.scheduler.candidates import (
    build_fleet,
    demands_of,
    demands_to_recover,
    host_of,
    need_of_listed,
)
from novacron.orchestration.storage.pool_proofs import PoolSharingProofs
from novacron.placement.default_cpu import optional_flags
from novacron.placement.hosts import ANYWHERE, Need
from novacron.placement.hosts import Host as Candidate
from novacron.placement.rules import faults_breaking, why_unfit
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.store import image_file

if TYPE_CHECKING:
    from novacron import responses

OBSTACLES_SECONDS: Final = 2 * QUERY_TIMEOUT_SECONDS


class ObstaclesRequest(PeerMessage):
    nodes: tuple[str, ...] = ()
    """Ids of the nodes whose VMs to check; empty for all nodes."""


class Obstacles(PeerMessage):
    by_vm: dict[str, str] = {}  # noqa: RUF012
    """By VM id: why the node could not take the VM over even with free capacity."""
    for_all: str = ""
    """Why the node cannot take over any VM."""


OBSTACLES: Final = PeerCall("vm.obstacles", ObstaclesRequest, Obstacles)


class Survivor(Record):
    """A node that is up."""

    status: HostStatus
    vms: Sequence[responses.VmSummary]
    obstacles: Obstacles


class FailoverForecast:
    """Simulates node losses to predict fail-overs; *refusals* gives failed takeovers by VM id."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        fencing: FenceServices,
        nodes: NodeServices,
        proofs: PoolSharingProofs,
        refusals: Callable[[], Mapping[str, str]],
    ) -> None:
        self._catalog = fencing.catalog
        self._pools = host.pools
        self._admission = host.admission
        self._vms = nodes.local_vms
        self._fence = fencing.fence
        self._host = nodes.own
        self._neighbours = nodes.neighbours
        self._peers = context.peers
        self._proofs = proofs
        self._refusals = refusals
        self._fill_to = context.settings.fill_to

    def serve_obstacle_queries(self) -> None:
        OBSTACLES.serve(self._peers, self._list_takeover_obstacles)

    async def simulate_losses(
        self, voters: Mapping[str, bool], only: Collection[str] = ()
    ) -> list[responses.NodeLoss]:
        """Simulate the loss of each node that is up, or *only* of those with these ids.

        *voters* maps voter ids to their health.
        """
        survivors = await self.query_survivors(await self._neighbours.query_all(), only)
        found: list[responses.NodeLoss] = []
        for lost in sorted(survivors, key=lambda one: one.status.name.lower()):
            if only and lost.status.id not in only:
                continue
            serving = sum(serves for id, serves in voters.items() if id != lost.status.id)
            keeps_quorum = not voters or 2 * serving > len(voters)
            vms = [vm for vm in lost.vms if vm.get("on_node_loss") == "restart"]
            vms.sort(key=lambda vm: vm["name"].lower())
            outcomes = {
                vm["id"]: FailoverOutcome(why=vm["exposed"]) for vm in vms if vm.get("exposed")
            }
            rest = [vm for vm in vms if vm["id"] not in outcomes]
            if keeps_quorum:
                outcomes |= await self.place_vms(
                    rest, [one for one in survivors if one is not lost]
                )
            else:
                why = f"the other voters have no quorum without {lost.status.name}"
                outcomes |= {vm["id"]: FailoverOutcome(why=why) for vm in rest}
            found.append(
                {
                    "node_id": lost.status.id,
                    "name": lost.status.name,
                    "keeps_quorum": keeps_quorum,
                    "vms_without_failover": len(lost.vms) - len(vms),
                    "vms": [
                        {
                            "id": vm["id"],
                            "name": vm["name"],
                            "restarts_on": outcomes[vm["id"]].node or None,
                            "why": outcomes[vm["id"]].why,
                        }
                        for vm in vms
                    ],
                }
            )
        return found

    async def query_survivors(
        self, neighbours: Sequence[Neighbour], lost: Collection[str]
    ) -> list[Survivor]:
        """Return the reachable nodes, with what each lacks for the VMs of *lost* (empty: all)."""
        request = ObstaclesRequest(nodes=tuple(lost))
        up = [one for one in neighbours if one.state == "answers"]
        responses: dict[str, Obstacles] = {}

        async def query_obstacles(node: str) -> None:
            responses[node] = Obstacles(for_all="node is unreachable")
            with contextlib.suppress(NovaCronError), trio.move_on_after(OBSTACLES_SECONDS):
                try:
                    responses[node] = await OBSTACLES.call(self._peers, node, request)
                except UnknownRequestError:
                    # An older release takes VMs over too; only its capacity is known.
                    responses[node] = Obstacles()

        async with trio.open_nursery() as nursery:
            for one in up:
                nursery.start_soon(query_obstacles, one.node.id)
            obstacles = await self._list_takeover_obstacles("", request)
        return [
            Survivor(await self._host.status(), self._vms.list(), obstacles),
            *(Survivor(one.host, list(one.vms), responses[one.node.id]) for one in up if one.host),
        ]

    async def place_vms(
        self, vms: Sequence[responses.VmSummary], survivors: Sequence[Survivor]
    ) -> dict[VmId, FailoverOutcome]:
        """Return the node on which each of the listed VMs would restart, by VM id."""
        if not vms:
            return {}
        hosts = await build_fleet(
            (host_of(one.status, one.vms) for one in survivors), self._fill_to
        )
        ports = {
            one.status.id: self._host_ports(vm for vm in one.vms if vm["state"] in RUNNING_STATES)
            for one in survivors
        }
        found = {}
        for vm in sorted(vms, key=lambda vm: vm["id"]):
            await trio.lowlevel.checkpoint()
            id, runs, spec = vm["id"], vm.get("wanted") == "running", self._spec_of(vm["id"])
            need = self._need_of(vm, spec)
            needed_ports = self._host_ports([vm] if runs else [])
            if vm.get("replica") and not runs:
                found[id] = FailoverOutcome(why=STOPPED_REPLICA)
                continue
            if replica := vm.get("replica"):
                # Only the replica's holder can run the VM, and does so even if cordoned.
                able = [one for one in survivors if one.status.name == replica["node"]]
                order, excluded = [one.status.id for one in able], {}
                for node in order:
                    excluded[node] = hosts.shortage(need, hosts.host_index(node))
            else:
                decision = hosts.decide(need)
                able, excluded = list(survivors), decision.excluded
                order = [candidate.host.id for candidate in decision.candidates]
            reasons = {
                one.status.id: one.obstacles.for_all
                or excluded.get(one.status.id)
                or one.obstacles.by_vm.get(id)
                or (
                    "a port that the VM publishes is in use"
                    if needed_ports & ports[one.status.id]
                    else ""
                )
                for one in able
            }
            names = {one.status.id: one.status.name for one in able}
            if target := next((node for node in order if not reasons[node]), None):
                hosts.add_vm(need, hosts.host_index(target))
                ports[target] |= needed_ports
                faults = hosts.hosts[hosts.host_index(target)].faults
                drawbacks = faults_breaking(faults, need.tolerated)
                if spec is not None:
                    status = next(one.status for one in able if one.status.id == target)
                    drawbacks += describe_lack(status, spec)
                found[id] = FailoverOutcome(node=names[target], drawback="; ".join(drawbacks))
            else:
                why = "; ".join(sorted(f"{names[node]}: {why}" for node, why in reasons.items()))
                subject = "no node with its replica" if vm.get("replica") else "no other node"
                found[id] = FailoverOutcome(why=why or f"{subject} is up")
        return found

    def _spec_of(self, id: VmId) -> Vm | None:
        if record := self._catalog.view().get(id):
            with contextlib.suppress(VmUnavailableError):
                return record.vm()
        return None

    def _need_of(self, vm: responses.VmSummary, spec: Vm | None) -> Need:
        need = need_of_listed(vm, demands_of(spec) if spec else None).tolerating()
        need = need._replace(
            uses_reserve=True, cpu_flags=optional_flags(spec) if spec else frozenset()
        )
        if vm.get("wanted") != "running":
            need = need._replace(amounts=dict.fromkeys(need.amounts, 0))
        return need

    def _host_ports(self, vms: Iterable[responses.VmSummary]) -> set[tuple[str, int]]:
        """Return the ports that *vms* need on their host, unlike those that a gateway publishes."""
        found: set[tuple[str, int]] = set()
        for vm in vms:
            ports = vm.get("publish", ())
            if vm.get("networks") and (record := self._catalog.view().get(vm["id"])):
                nics = (nic for nic in record.spec["nics"] if nic["kind"] == "user")
                ports = [port for nic in nics for port in nic["publish"]]
            found |= {(port["protocol"], port["host_port"]) for port in ports}
        return found

    async def _list_takeover_obstacles(self, caller: str, request: ObstaclesRequest) -> Obstacles:
        engine = self._fence.engine
        if engine is None:
            return Obstacles(for_all="node is not connected to the cluster state")
        if why := engine.why_unavailable():
            return Obstacles(for_all=why)
        # The caller judges the cordon and the labels.
        own = host_of((await self._host.status())._replace(cordoned=False), ())
        if why := why_unfit(own, ANYWHERE):
            return Obstacles(for_all=why)
        records = {
            id: record
            for id, record in self._catalog.view().items()
            if record.fails_over
            and record.node != self._neighbours.own.id
            and (not request.nodes or record.node in request.nodes)
        }
        refusals = {**self._refusals(), **engine.lost_vms.refusals}
        known: dict[tuple[str, ...], str] = {}
        found = {}
        for id, record in records.items():
            await trio.lowlevel.checkpoint()
            try:
                why = await self._find_obstacle(record, own, known)
            except NovaCronError as exc:
                why = f"{exc.what}: {exc.why}" if exc.why else exc.what
            if why := why or refusals.get(id, ""):
                found[id] = why
        return Obstacles(by_vm=found)

    async def _find_obstacle(
        self, record: VmRecord, own: Candidate, known: dict[tuple[str, ...], str]
    ) -> str:
        """Return why this node cannot run the VM, if so. *known* caches pool and image checks."""
        vm = record.vm()
        self._admission.check_host(vm)
        demands = demands_to_recover(vm)._replace(labels=frozenset())
        if (why := why_unfit(own, demands)) or record.replicated:
            return why
        images = {image.id: image for image in record.boot_images()}
        files = [(image.pool, image_file(image)) for image in images.values()]
        files += [(one.pool, one.file) for one in vm.disks if one.kind == "cdrom" and one.file]
        if absent := self._pools.absence_error({*record.pool_ids, *(pool for pool, _ in files)}):
            return f"{absent.what}: {absent.why}"
        if why := failover_blocker(vm, images, self._pools.all()):
            return why
        for name, id in record.pool_ids.items():
            pool, stamp = self._pools.get(name), record.pool_stamps.get(name, "")
            if id and self._pools.status(pool).id != id:
                return f"pool {name} has a different identity than on {record.node_name}"
            key = name, record.node, stamp
            if stamp and key not in known:
                known[key] = await self._proofs.mismatch_reason(pool, record.node, stamp)
            if known.get(key):
                return f"pool {name} appears to be a copy: {known[key]}"
        for name, file in files:
            if (name, file) not in known:
                there = await driver_for(self._pools, name).exists(file)
                known[name, file] = "" if there else f"pool {name} lacks the image {file}"
            if known[name, file]:
                return known[name, file]
        return ""
