"""Ranks the nodes as hosts for a new VM, or for an existing one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.frame.cluster_records import assumed
from novacron.orchestration.frame.requests import CreateVm, EditVm, OfVm
from novacron.orchestration.host import Host as LocalHost
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Replaced
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.shortages import Shortage
from novacron.orchestration.nodes.neighbours import Neighbour, sample
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.candidates import (
    build_fleet,
    decision_to_json,
    demands_of_new,
    host_of,
    host_of_neighbour,
    need_of,
    need_of_arriving,
)
from novacron.orchestration.scheduler.cluster_cpu import note_on_cpu
from novacron.orchestration.scheduler.resolver import RequestResolver, ResolvedRequest
from novacron.orchestration.storage.images.fetcher import ImageFetcher
from novacron.orchestration.vms.lifetimes import LifetimePredictor, VmLifetime
from novacron.pacing import clock
from novacron.parsing.project_names import short_name
from novacron.placement.default_cpu import NewCpu
from novacron.placement.hosts import CPUS, MEMORY, NETWORK, Demands, Host, Need, disk, pci_amounts
from novacron.placement.load import load_without
from novacron.placement.rules import faults_breaking
from novacron.record import Record
from novacron.tasks.references import as_name, is_within
from novacron.units import VmId
from novacron.vm.qemu.allowances import large_caches_bytes
from novacron.vm.spec import Vm
from novacron.vm.storage import allocation

if TYPE_CHECKING:
    from novacron import responses
    from novacron.placement.core import Fleet, PlacementDecision

MAX_CONFIRMATIONS: Final = 4
"""Hosts that are asked one by one before all are."""
ANY_ADDRESS: Final = "0.0.0.0"


class Ranking(Record):
    """The nodes that could take a new VM, best first, and the request to give to any of them."""

    request: ResolvedRequest
    need: Need
    decision: PlacementDecision


class _EditWithCpu(EditVm):
    """An edit of the CPU model, with what the cluster adds to that. No caller can send one."""

    cpu_flags: str = ""
    paravirtual: bool = False


class Platform(Record):
    """The hardware that the cluster chooses for an imported VM."""

    cpu: NewCpu
    machine_type: str
    is_sure: bool = True
    """Whether the releases of all nodes and paired sites were known."""


class Scheduler:
    def __init__(
        self,
        host: LocalHost,
        context: NodeContext,
        nodes: NodeServices,
        learner: LifetimePredictor,
        fetcher: ImageFetcher,
        resolver: RequestResolver,
    ) -> None:
        self._vms = nodes.local_vms
        self._host = host
        self._inventory = host.inventory
        self._learner = learner
        self._power = host.power
        self._own = nodes.own
        self._neighbours = nodes.neighbours
        self._names = nodes.names
        self._last_choice = ""
        self._peers = context.peers
        self._fill_to = context.settings.fill_to
        self._fetcher = fetcher
        self._resolver = resolver
        self._reservations = Reservations(context.hooks)

    async def rank_by_reports(self, request: CreateVm) -> Ranking | None:
        """Rank the hosts by their last reports, and ask the best until one stays the best.

        Returns None if only :meth:`rank_all` can decide, as before any refusal.
        """
        related = [as_name(name) for name in (*request.near, *request.away_from, *request.after)]
        holders = {self._names.recorded_holder(name) for name in related}
        if "" in holders:
            return None
        # Its last report cannot show the VM that this node has just placed there.
        asked = {self._neighbours.own.id, self._last_choice, *holders}
        demands = demands_of_new(await self._reservations.with_default_network(request))
        cached = self._neighbours.cached()
        doubted = [one.node.id for one in cached if _may_fit_by_now(one, request.pool, demands)]
        asked.update(sample(doubted))
        neighbours = await self._neighbours.query_changes(only=asked)
        lists = [self._own.vms(), *(one.vms for one in neighbours)] if related else ()
        if not all(any(vms.vms_named(name) for vms in lists) for name in related):
            return None
        for _ in range(MAX_CONFIRMATIONS):
            ranking = await self._rank(request, neighbours)
            if (best := ranking.decision.best_host) is None:
                return None
            if best.id not in asked:
                asked.add(best.id)
                before = _standing_of(best.id, neighbours)
                neighbours = await self._neighbours.query_changes(only=[best.id])
                if _standing_of(best.id, neighbours) != before:
                    continue
            self._last_choice = best.id
            return ranking
        return None

    async def rank_all(
        self, request: CreateVm, *, on: str = "", replaced: Replaced | None = None
    ) -> Ranking:
        """Ask all nodes, and rank them. With a node's id *on*, the others are excluded."""
        return await self._rank(request, await self._neighbours.query_changes(), on, replaced)

    async def _rank(
        self,
        requested: CreateVm,
        neighbours: Sequence[Neighbour],
        on: str = "",
        replaced: Replaced | None = None,
    ) -> Ranking:
        request, images = await self._resolver.for_any_node(requested, neighbours, replaced)
        own = await self._own.status()
        own_vms, related = self._own.vms(), (*request.near, *request.away_from)
        hosts = [self._own_host(own, own_vms.relevant_to([request.name], related), replaced)] + [
            host_of_neighbour(one, vms=one.vms.relevant_to([request.name], related))
            for one in neighbours
        ]
        memory_bytes = request.memory_bytes + large_caches_bytes([request.disk_bytes or 0])
        need = Need(
            request.name,
            {
                CPUS: request.cpus * request.start,
                MEMORY: memory_bytes * request.start,
                NETWORK: request.network_bps * request.start,
                **pci_amounts(request.pci_devices, runs=request.start),
                # For a thin disk, a pool must only be there and have some room.
                disk(request.pool): await self._allocated_bytes(request),
            },
            demands_of_new(request)._replace(on=on or self._required_node(request, neighbours)),
            near=frozenset(request.near),
            away=frozenset(request.away_from),
            data={image.sha256: image.file_bytes for image in images},
        )
        if not request.start:
            need = need.tolerating()
        decided = await build_fleet(map(_after_earlier_steps, hosts), self._fill_to)
        if request.start:
            listed = {
                own.id: own_vms.running(),
                **{one.node.id: one.vms.running() for one in neighbours},
            }
            life = VmLifetime(request.name, request.cpus, request.memory_bytes, clock.wall())
            lives = await self._learner.predict(decided, listed, [life])
            need = need._replace(life=lives.get(request.name))
        return Ranking(request, need, self._decide(decided, need))

    async def survey_for(
        self, vms: Sequence[Vm], why_barred: Callable[[Host], str]
    ) -> tuple[Fleet, dict[str, Need]]:
        """Ask all nodes, to place *vms* that are on none yet. Also returns their needs, by id."""
        neighbours = await self._neighbours.query_changes()
        own, own_vms, names = await self._own.status(), self._own.vms(), [vm.name for vm in vms]
        hosts = [host_of(own, own_vms.relevant_to(names, ()))] + [
            host_of_neighbour(one, vms=one.vms.relevant_to(names, ())) for one in neighbours
        ]
        fleet = await build_fleet(
            (host._replace(barred=host.barred or why_barred(host)) for host in hosts), self._fill_to
        )
        listed = {own.id: own_vms.running()} | {
            one.node.id: one.vms.running() for one in neighbours
        }
        new = [VmLifetime(vm.name, vm.cpus, vm.memory_bytes, clock.wall()) for vm in vms]
        lives = await self._learner.predict(fleet, listed, new)
        return fleet, {vm.id: need_of_arriving(vm)._replace(life=lives.get(vm.name)) for vm in vms}

    def _decide(self, fleet: Fleet, need: Need) -> PlacementDecision:
        """Rank the hosts. If none fits, note those on which a migration could make room."""
        decision = fleet.decide(need)
        if decision.candidates:
            return decision
        from novacron.placement.room import hosts_short_of_room

        if nodes := tuple(fleet.hosts[index].id for index in hosts_short_of_room(fleet, need)):
            self._host.admission.capacity.shortages.note(
                Shortage(
                    name=need.name,
                    why=decision.excluded[nodes[0]],
                    cpus=need.amounts[CPUS],
                    memory_bytes=need.amounts[MEMORY],
                    nodes=nodes,
                )
            )
        return decision

    def _own_host(
        self, own: HostStatus, vms: Sequence[responses.VmSummary], replaced: Replaced | None
    ) -> Host:
        if replaced is None:
            return host_of(own, vms)
        old = self._power.at_committed_size(replaced.vm)
        need = need_of(old, own, runs=self._power.state(old.id).has_qemu)
        freed = allocation.by_pool(self._host.pools, () if replaced.to_trash else old.disks)
        # The host's bandwidth is summed from its list of VMs.
        amounts = {**need.amounts, NETWORK: 0, **{disk(pool): freed[pool] for pool in freed}}
        host = host_of(own, [vm for vm in vms if vm["id"] != old.id])
        return _host_without_vm(host, need._replace(amounts=amounts))

    async def _allocated_bytes(self, request: CreateVm) -> int:
        """Return what the disk takes at once, by this node's pool of that name if it has one."""
        if not allocation.is_thick(self._host.pools, request.pool):
            return 0
        size_bytes = request.disk_bytes or await self._fetcher.root_disk_bytes(request)
        return allocation.allocated_bytes(self._host.pools, request.pool, size_bytes)

    def _required_node(self, request: CreateVm, neighbours: Sequence[Neighbour]) -> str:
        """Return the id of the node that a request is tied to, or an empty string."""
        # In a private network the gateway publishes the ports, wherever the VM runs.
        on_host = not self._reservations.has_private_network(request)
        if on_host and any(port.host_address != ANY_ADDRESS for port in request.publish):
            # An address belongs to one host, and 127.0.0.1 means the caller's.
            return self._neighbours.own.id
        for name in request.after:
            # Start order applies only among the VMs of one node.
            for one in neighbours:
                by_id = one.vms.get(VmId(short_name(name)))
                if one.vms.vms_named(as_name(name)) or (by_id and is_within(name, by_id["name"])):
                    return one.node.id
            return self._neighbours.own.id
        return ""

    def node_names(self) -> dict[str, str]:
        """Return the names of all nodes by id."""
        return {node.id: node.name for node in (self._neighbours.own, *self._peers.all_nodes())}

    async def common_platform(self) -> Platform:
        """Return the best CPU and machine type that all nodes have."""
        await self._neighbours.query_changes(only=())
        cpu, is_sure = await self._resolver.cpu.choose(None)
        return Platform(cpu, await self._resolver.machine_type(), is_sure)

    async def edit(self, request: EditVm, caller: str = "") -> responses.Vm:
        """Edit a local VM, resolving its CPU model against all nodes."""
        request, is_sure = await self._with_cpu(request)
        vm = await self._vms.edit(request, caller)
        if not is_sure:
            vm["notes"] = [*vm.get("notes", ()), note_on_cpu(vm["name"])]
        return vm

    async def plan_edit(self, request: EditVm) -> Change:
        request, _ = await self._with_cpu(request)
        return await self._vms.plan_edit(request)

    async def _with_cpu(self, request: EditVm) -> tuple[EditVm, bool]:
        """Also returns whether the releases of all nodes and sites were known."""
        if request.cpu_model is None:
            return request, True
        await self._neighbours.query_changes(only=())
        cpu, is_sure = await self._resolver.cpu.choose(request.cpu_model)
        vm = self._inventory.get(request.vm)
        if request.cpu_model == vm.cpu_model and (vm.cpu_flags or not is_sure):
            # A client that sends back what it has read must not cost the VM its flags.
            cpu, is_sure = NewCpu(cpu.cpu_model, vm.cpu_flags, vm.paravirtual), True
        fields = dict(request) | cpu._asdict()
        return _EditWithCpu.model_construct(request.model_fields_set, **fields), is_sure

    async def plan(self, request: OfVm) -> responses.Placement:
        """Rank all nodes, including this one, as hosts for a local VM."""
        vm_record = self._inventory.get(request.vm)
        runs = self._power.state(vm_record.id).has_qemu
        neighbours = await self._neighbours.query_all()
        own = await self._own.status()
        hosts = [
            host_of(own, [vm for vm in self._vms.list() if vm["id"] != vm_record.id]),
            *(host_of_neighbour(one, needs_forwarding=False) for one in neighbours),
        ]
        running = await self._host.hypervisor.hardware(vm_record) if runs else None
        need = need_of(self._power.at_committed_size(vm_record), own, runs=runs, running=running)
        if runs:
            # A VM that runs may stay, also in its host's reserve.
            hosts[0] = _host_without_vm(hosts[0], need).with_reserve_free()
        decided = await build_fleet(hosts, self._fill_to)
        return decision_to_json(need, self._decide(decided, need), self.node_names(), hosts[0])


def _may_fit_by_now(one: Neighbour, pool: str, demands: Demands) -> bool:
    """Return whether a report excludes its host for a reason whose end is gossiped late."""
    if one.state != "answers" or (host := one.host) is None:
        return False
    if host.cordoned:
        return host.until is not None
    has_room = any(its.name == pool and its.free_bytes > 0 for its in host.pools)
    has_links = demands.networks.issubset(host.networks) and (
        host.bridges is None or demands.bridges.issubset(host.bridges)
    )
    return not (has_room and has_links) or bool(faults_breaking(host.faults, demands.working))


def _standing_of(id: str, neighbours: Sequence[Neighbour]) -> object:
    """Return what placement knows of a node, without the figures that always change."""
    for one in neighbours:
        if one.node.id == id and one.host is not None:
            pools = [(pool.name, pool.free_bytes > 0) for pool in one.host.pools]
            steady = one.host._replace(pools=(), sees={}, load=None, vm_loads={})
            return one.state, one.number, pools, steady, one.host.load and one.host.load.coarse
    return None


def _host_without_vm(host: Host, need: Need) -> Host:
    """Return *host* as placement would see it with one VM's vCPUs and memory freed."""
    host = host.with_more_vms(-bool(need.amounts[MEMORY]), 0, 0)
    free = {name: amount + need.amounts.get(name, 0) for name, amount in host.free.items()}
    return host._replace(
        memory_use=host.memory_use and host.memory_use.with_more(-need.expected_resident_bytes),
        load=host.load and load_without(host.load, need.expected_load),
        free=free,
        used_cpus=host.used_cpus - need.amounts[CPUS],
        used_memory=host.used_memory - need.amounts[MEMORY],
    )


def _after_earlier_steps(host: Host) -> Host:
    """Return *host* with the VMs that the present dry run takes as started or stopped."""
    if (taken := assumed()) is None or host.id not in taken.room:
        return host
    return host.with_more_vms(taken.running.get(host.id, 0), *taken.room[host.id])
