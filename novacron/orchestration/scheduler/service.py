"""Chooses the node for a new VM, and the best node for an existing one."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Final, cast

from novacron.errors import NovaCronError, RemoteProtocolError
from novacron.files.stored import OMITTED_IF_EMPTY, Stored
from novacron.orchestration.host import Host as LocalHost
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.mixed_releases import note_on_generation_id
from novacron.orchestration.host.relations import check_same_project
from novacron.orchestration.images.fetcher import ImageFetcher, Source, with_references
from novacron.orchestration.nodes.neighbours import Neighbour, sample
from novacron.orchestration.nodes.status import HeldImage
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.peers import Node
from novacron.orchestration.requests import CreateVm, EditVm, OfVm
from novacron.orchestration.scheduler.baseline import common_model, common_type
from novacron.orchestration.scheduler.candidates import (
    build_fleet,
    decision_to_json,
    host_of,
    host_of_neighbour,
    need_of,
)
from novacron.orchestration.storage.costs import task_started
from novacron.orchestration.vms.lifetimes import LifetimePredictor, VmLifetime
from novacron.parsing.project_names import SEPARATOR, short_name
from novacron.placement.hosts import CPUS, MEMORY, NETWORK, Demands, Host, Need, disk, pci_amounts
from novacron.placement.load import load_without
from novacron.placement.processors import features
from novacron.security.access.resources import is_member
from novacron.tasks.children import run_child
from novacron.tasks.kinds import future_vm_id
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.references import as_name, is_within, pinned
from novacron.vm.devices.registry import required_packages
from novacron.vm.errors import (
    ProjectQuotaError,
    ProjectRuleError,
    VmCapacityError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.qemu.allowances import large_caches_bytes
from novacron.vm.qemu.cpu_models import invalid_cpu_model_error, normalize_model
from novacron.vm.settings import MAX_CPU_MODEL_CHARACTERS, version_of_settings
from novacron.vm.storage import allocation
from novacron.vm.storage.images.names import content_reference, is_catalog_name
from novacron.vm.versions import IDENTITY_SPEC_VERSION, PROJECTS_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses
    from novacron.placement.core import PlacementDecision
    from novacron.security import Principal

log = logging.getLogger("novacron.orchestration")

MAX_CANDIDATES: Final = 5
"""Hosts to try in turn, since their reported capacity may be slightly stale."""
MAX_CONFIRMATIONS: Final = 4
"""Hosts that are asked one by one before all are."""
MAX_LOGGED_HOSTS: Final = 8
ANY_ADDRESS: Final = "0.0.0.0"
NICS_SPEC_VERSION: Final = 3
"""That of the first release that accepts ``nics`` in a request."""
CATALOG_SPEC_VERSION: Final = 4
DEVICE_MODELS_SPEC_VERSION: Final = 4


def _version_of_devices(request: CreateVm) -> int:
    chosen = {"disk_bus", "nic_model", "extra_isos"} & request.model_fields_set
    if chosen or any(nic.model for nic in request.nics):
        return DEVICE_MODELS_SPEC_VERSION
    return NICS_SPEC_VERSION if request.nics else 0


class _SourceNode(Stored):
    id: str
    name: str


class _SourceImage(Stored):
    id: str
    name: str
    kind: str
    sha256: str
    file_bytes: int


class FetchAndCreate(TaskArguments):
    """Fetch images from other nodes or the catalog, then create a VM from them."""

    KIND = "vm.fetch"
    wanted: CreateVm
    sources: tuple[tuple[_SourceNode, _SourceImage], ...]
    by_member: Annotated[bool, OMITTED_IF_EMPTY] = False


class Scheduler:
    def __init__(
        self,
        host: LocalHost,
        context: NodeContext,
        nodes: NodeServices,
        learner: LifetimePredictor,
        fetcher: ImageFetcher,
    ) -> None:
        self._vms = nodes.local_vms
        self._host = host
        self._inventory = host.inventory
        self._hypervisor = host.hypervisor
        self._learner = learner
        self._power = host.power
        self._releases = host.admission.releases
        self._tasks = host.tasks
        self._own = nodes.own
        self._neighbours = nodes.neighbours
        self._forwarder = nodes.forwarder
        self._names = nodes.names
        self._last_choice = ""
        self._peers = context.peers
        self._fill_to = context.settings.fill_to
        self._fetcher = fetcher
        host.tasks.register(FetchAndCreate, self._fetch_images_and_create_vm, idle=True)

    async def create(
        self, request: CreateVm, caller: str, principal: Principal, *, here: bool
    ) -> responses.TaskStarted:
        """Create a VM on the best node, or *here*; return its task. A refusal has no effect."""
        if here or not self._peers.all_nodes():
            neighbours = await self._neighbours.query_changes(only=())
            await self._vms.check_name(request.name)
            request = await self._vms.resolve_networks(request)
            request = request if here else self._resolve_affinity(request, ())
            model = await self._resolve_cpu_model(request.cpu_model, neighbours)
            return await self._create_vm_on_this_node(
                request.model_copy(update={"cpu_model": model}), caller, principal
            )
        refusals: dict[str, NovaCronError] = {}
        if chosen := await self._decide_by_reports(request):
            resolved, decision = chosen
            if started := await self._try_hosts(resolved, decision, 1, caller, principal, refusals):
                return started
        request, decision = await self._decide(request, await self._neighbours.query_changes())
        if started := await self._try_hosts(
            request, decision, MAX_CANDIDATES, caller, principal, refusals
        ):
            return started
        raise next(iter(refusals.values()), None) or self._no_capacity_error(request.name, decision)

    async def _try_hosts(
        self,
        request: CreateVm,
        decision: PlacementDecision,
        count: int,
        caller: str,
        principal: Principal,
        refusals: dict[str, NovaCronError],
    ) -> responses.TaskStarted | None:
        """Create the VM on the first of *count* hosts that accepts it, adding to *refusals*."""
        self._log_placement_decision(request.name, decision)
        for candidate in decision.candidates[:count]:
            node = Node(candidate.host.id, candidate.host.name)
            if node.id in refusals:
                continue
            try:
                if node.id == self._neighbours.own.id:
                    return await self._create_vm_on_this_node(request, caller, principal)
                sent = _for_release(request, candidate.host.spec_version)
                started = await self._forwarder.forward(node, "vm.create", sent, principal)
                return cast("responses.TaskStarted", started)
            except (VmUnresponsiveError, RemoteProtocolError):
                # After a timeout or an internal error, the VM may have been created there anyway.
                raise
            except (ProjectQuotaError, ProjectRuleError):
                raise  # Every node would say the same.
            except NovaCronError as exc:
                refusals[node.id] = exc
        return None

    async def _decide_by_reports(
        self, request: CreateVm
    ) -> tuple[CreateVm, PlacementDecision] | None:
        """Rank the hosts by their last reports, and ask the best until one stays the best.

        Returns None if only a query of all nodes can decide, as before any refusal.
        """
        await self._vms.check_name(request.name)
        related = [as_name(name) for name in (*request.near, *request.away_from, *request.after)]
        holders = {self._names.recorded_holder(name) for name in related}
        if "" in holders:
            return None
        # Its last report cannot show the VM that this node has just placed there.
        asked = {self._neighbours.own.id, self._last_choice, *holders}
        attached = await self._vms.resolve_networks(request)
        cached = self._neighbours.cached()
        asked.update(sample([one.node.id for one in cached if _may_fit_by_now(one, attached)]))
        neighbours = await self._neighbours.query_changes(only=asked)
        lists = [self._own.vms(), *(one.vms for one in neighbours)] if related else ()
        if not all(any(vms.vms_named(name) for vms in lists) for name in related):
            return None
        for _ in range(MAX_CONFIRMATIONS):
            resolved, decision = await self._decide(request, neighbours)
            if (best := decision.best_host) is None:
                return None
            if best.id not in asked:
                asked.add(best.id)
                before = _standing_of(best.id, neighbours)
                neighbours = await self._neighbours.query_changes(only=[best.id])
                if _standing_of(best.id, neighbours) != before:
                    continue
            self._last_choice = best.id
            return resolved, decision
        return None

    async def plan_new(self, request: CreateVm, *, here: bool = False) -> responses.Placement:
        """Return where :meth:`create` would place a new VM. Raises its project's refusal."""
        neighbours = await self._neighbours.query_changes()
        request, decision = await self._decide(request, neighbours, here=here)
        image_bytes = 0 if request.disk_bytes else await self._fetcher.root_disk_bytes(request)
        await self._vms.check_project(request, image_bytes)
        return decision_to_json(request.name, decision, self._node_names())

    async def _decide(
        self, request: CreateVm, neighbours: Sequence[Neighbour], *, here: bool = False
    ) -> tuple[CreateVm, PlacementDecision]:
        """Normalise a create request for all nodes, and rank the hosts for it."""
        await self._vms.check_name(request.name)
        request = await self._vms.resolve_networks(request)
        model = await self._resolve_cpu_model(request.cpu_model, neighbours)
        await self._check_unreported(request, neighbours)
        own = await self._own.status()
        request = self._resolve_affinity(request, neighbours)
        request = await self._fetcher.resolve_catalog_name(request)
        images = await self._fetcher.required_images(request)
        own_vms, related = self._own.vms(), (*request.near, *request.away_from)
        hosts = [host_of(own, own_vms.relevant_to([request.name], related))] + [
            host_of_neighbour(one, vms=one.vms.relevant_to([request.name], related))
            for one in neighbours
        ]
        request = with_references(
            request, {key: content_reference(image) for key, image in images.items()}
        )
        request = request.model_copy(update={"cpu_model": model})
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
            Demands(
                on=self._neighbours.own.id if here else self._required_node(request, neighbours),
                features=features(model),
                labels=frozenset(request.where.items()),
                packages=required_packages(request),
                spec_version=max(
                    version_of_settings(dict(request)),
                    _version_of_devices(request),
                    PROJECTS_SPEC_VERSION if SEPARATOR in request.name else 0,
                    CATALOG_SPEC_VERSION if is_catalog_name(request.image) else 0,
                ),
                networks=_networks_of(request),
            ),
            near=frozenset(request.near),
            away=frozenset(request.away_from),
            data={image.sha256: image.file_bytes for image in images.values()},
        )
        decided = await build_fleet(hosts, self._fill_to)
        if request.start:
            listed = {
                own.id: own_vms.running(),
                **{one.node.id: one.vms.running() for one in neighbours},
            }
            life = VmLifetime(request.name, request.cpus, request.memory_bytes, time.time())
            lives = await self._learner.predict(decided, listed, [life])
            need = need._replace(life=lives.get(request.name))
        return request, decided.decide(need)

    async def _allocated_bytes(self, request: CreateVm) -> int:
        """Return what the disk takes at once, by this node's pool of that name if it has one."""
        if not allocation.is_thick(self._host.pools, request.pool):
            return 0
        size_bytes = request.disk_bytes or await self._fetcher.root_disk_bytes(request)
        return allocation.allocated_bytes(self._host.pools, request.pool, size_bytes)

    async def _resolve_cpu_model(
        self, requested: str | None, neighbours: Sequence[Neighbour]
    ) -> str:
        """Expand a CPU model to a form that every release accepts; the VM's node validates it."""
        with contextlib.suppress(VmUnavailableError):
            await self._hypervisor.probe_host()
        model = common_model(
            [await self._own.status(), *(one.host for one in neighbours)], requested
        )
        if len(model) > MAX_CPU_MODEL_CHARACTERS:
            raise invalid_cpu_model_error(
                str(requested),
                f"the expanded model is longer than {MAX_CPU_MODEL_CHARACTERS} characters: {model}",
            )
        if requested is not None:
            # The QEMU of another node may know a model that this one does not.
            with contextlib.suppress(VmInvalidError, VmUnavailableError):
                return normalize_model(model, await self._hypervisor.cpu_models())
        return model

    async def _check_unreported(self, request: CreateVm, neighbours: Sequence[Neighbour]) -> None:
        """Raise VmUnresponsiveError if a silent node may have a VM that an affinity rule names.

        A VM that was created a moment ago is in no earlier report of its node.
        """
        related = (*request.near, *request.away_from)
        silent = [one for one in neighbours if one.state == "silent"] if related else ()
        if not silent:
            return
        check_same_project(request.name, related)
        lists = [self._own.vms(), *(one.vms for one in neighbours)]
        for name in related:
            if not any(vms.vms_named(name) for vms in lists):
                await self._names.check_absent(pinned(name), silent)
                return

    def _resolve_affinity(self, request: CreateVm, neighbours: Sequence[Neighbour]) -> CreateVm:
        """Normalise the VM names in a request's affinity rules. Raises VmError."""
        check_same_project(request.name, (*request.near, *request.away_from))
        lists = [self._own.vms(), *(one.vms for one in neighbours)]
        names = {
            name.lower(): vm["name"]
            for name in (*request.near, *request.away_from)
            for vms in lists
            for vm in vms.vms_named(name)
        }
        found = {}
        for field in ("near", "away_from"):
            requested = getattr(request, field)
            if unknown := [name for name in requested if name.lower() not in names]:
                raise VmNotFoundError(
                    f"cannot place {request.name}",
                    why=f"VM {unknown[0]} not found",
                    remedy="list the VMs with `novacron vm list`",
                    missing="vm",
                )
            if requested:
                found[field] = tuple(names[name.lower()] for name in requested)
        return request.model_copy(update=found) if found else request

    def _required_node(self, request: CreateVm, neighbours: Sequence[Neighbour]) -> str:
        """Return the id of the node that a request is tied to, or an empty string."""
        on_host = not self._vms.publishes_on_gateway(request)
        if on_host and any(port.host_address != ANY_ADDRESS for port in request.publish):
            # An address belongs to one host, and 127.0.0.1 means the caller's.
            return self._neighbours.own.id
        for name in request.after:
            # Start order applies only among the VMs of one node.
            for one in neighbours:
                by_id = one.vms.get(short_name(name))
                if one.vms.vms_named(as_name(name)) or (by_id and is_within(name, by_id["name"])):
                    return one.node.id
            return self._neighbours.own.id
        return ""

    def _no_capacity_error(self, name: str, decision: PlacementDecision) -> NovaCronError:
        names = self._node_names()
        remedy = "request fewer resources, or relax a constraint"
        if all("lacks network" in why for why in decision.excluded.values()):
            remedy = "find the cause with `novacron network show`"
        return VmCapacityError(
            f"no node can host {name}",
            why="; ".join(f"{names.get(id, id)}: {why}" for id, why in decision.excluded.items()),
            remedy=remedy,
        )

    def _log_placement_decision(self, name: str, decision: PlacementDecision) -> None:
        names = self._node_names()
        log.info(
            "placing %s: candidates (best first) %s, decided by %s; excluded %s",
            name,
            ", ".join(
                f"{one.host.name} ({one.share:.0%} full)"
                for one in decision.candidates[:MAX_LOGGED_HOSTS]
            )
            or "none",
            decision.decided_by,
            "; ".join(f"{names.get(id, id)}: {why}" for id, why in decision.excluded.items())
            or "none",
        )

    def _node_names(self) -> dict[str, str]:
        return {node.id: node.name for node in (self._neighbours.own, *self._peers.all_nodes())}

    async def _create_vm_on_this_node(
        self, request: CreateVm, caller: str, principal: Principal
    ) -> responses.TaskStarted:
        by_member = is_member(principal.resources)
        request = await self._fetcher.resolve_catalog_name(request)
        request, missing = await self._fetcher.locate(request)
        if not missing and not is_catalog_name(request.image):
            task = await self._enqueue_creation(request, caller, by_member=by_member)
            return task_started(self._host, task)
        self._vms.check_new(request.name)
        # Before the images travel. Their sizes count once they are here.
        await self._vms.check_project(request, 0)
        sources = tuple(
            (_SourceNode(**source.node._asdict()), _SourceImage(**source.image._asdict()))
            for source in missing
        )
        arguments = FetchAndCreate(wanted=request, sources=sources, by_member=by_member)
        task = await self._tasks.enqueue(arguments, request.name, caller=caller)
        return task_started(self._host, task)

    async def _enqueue_creation(
        self, request: CreateVm, caller: str, *, by_member: bool, id: str = ""
    ) -> Task:
        """Create a VM whose images are here, with the hardware that all nodes support."""
        note = ""
        if request.vmgenid is None:
            is_supported = await self._releases.all_support(IDENTITY_SPEC_VERSION)
            request = request.model_copy(update={"vmgenid": bool(is_supported)})
            note = note_on_generation_id(request.name) if is_supported is None else ""
        machine_type = await self._common_machine_type()
        return await self._vms.create(
            request, caller, machine_type, note, by_member=by_member, id=id
        )

    async def common_platform(self) -> tuple[str, str]:
        """Return the best CPU model and machine type that all nodes have."""
        model = await self._resolve_cpu_model(None, await self._neighbours.query_changes(only=()))
        return model, await self._common_machine_type()

    async def _common_machine_type(self) -> str:
        qemu = (await self._hypervisor.capabilities()).qemu
        return common_type(qemu, (one.host for one in self._neighbours.cached()))

    async def _fetch_images_and_create_vm(
        self, context: TaskContext, arguments: FetchAndCreate
    ) -> None:
        request = arguments.wanted
        sources: Sequence[Source] = [
            Source(Node(node.id, node.name), HeldImage(**image.model_dump()))
            for node, image in arguments.sources
        ]
        if is_catalog_name(request.image):
            request = await self._fetcher.download_published(
                request, context.task.caller, context.progress
            )
            request, sources = await self._fetcher.locate(request)
        for source in sources:
            await self._fetcher.fetch(source, context.task.caller, context.progress)
        context.progress("creating the VM")
        creation = await self._enqueue_creation(
            request,
            context.task.caller,
            by_member=arguments.by_member,
            id=future_vm_id(context.task.id),
        )
        done = await self._await_task(creation)
        await context.commit(result=done.result)

    async def _await_task(self, task: Task) -> Task:
        """Wait for a task, cancelling it if the wait is cancelled. Raises VmError if it fails."""
        done = await run_child(self._tasks, task)
        check_done(done)
        return done

    async def edit(self, request: EditVm, caller: str = "") -> responses.Vm:
        """Edit a local VM, resolving its CPU model against all nodes."""
        if request.cpu_model is not None:
            model = await self._resolve_cpu_model(
                request.cpu_model, await self._neighbours.query_changes(only=())
            )
            request = request.model_copy(update={"cpu_model": model})
        return await self._vms.edit(request, caller)

    async def plan(self, request: OfVm) -> responses.Placement:
        """Rank all nodes, including this one, as hosts for a local VM."""
        vm_record = self._inventory.find_vm(request.vm)
        runs = vm_record.id in self._power.guests
        neighbours = await self._neighbours.query_all()
        own = await self._own.status()
        hosts = [
            host_of(own, [vm for vm in self._vms.list() if vm["id"] != vm_record.id]),
            *(host_of_neighbour(one, needs_forwarding=False) for one in neighbours),
        ]
        need = need_of(self._power.at_committed_size(vm_record), own, runs=runs)
        if runs:
            hosts[0] = _host_without_vm(hosts[0], need)
        decided = await build_fleet(hosts, self._fill_to)
        return decision_to_json(vm_record.name, decided.decide(need), self._node_names())


def _for_release(request: CreateVm, spec_version: int) -> CreateVm:
    """An older node rejects ``vmgenid: false``, although it does just that."""
    if request.vmgenid is not False or spec_version >= IDENTITY_SPEC_VERSION:
        return request
    request = request.model_copy(update={"vmgenid": None})
    request.model_fields_set.discard("vmgenid")
    return request


def _networks_of(request: CreateVm) -> frozenset[str]:
    return frozenset(one.network.lower() for one in request.nics) - {USER_NETWORK}


def _may_fit_by_now(one: Neighbour, request: CreateVm) -> bool:
    """Return whether a report excludes its host for a reason whose end is gossiped late."""
    if one.state != "answers" or (host := one.host) is None:
        return False
    if host.cordoned:
        return host.until is not None
    has_room = any(pool.name == request.pool and pool.free_bytes > 0 for pool in host.pools)
    return not (has_room and _networks_of(request).issubset(host.networks))


def _standing_of(id: str, neighbours: Sequence[Neighbour]) -> object:
    """Return what placement knows of a node, without the figures that always change."""
    for one in neighbours:
        if one.node.id == id and one.host is not None:
            pools = [(pool.name, pool.free_bytes > 0) for pool in one.host.pools]
            steady = one.host._replace(pools=(), sees={}, load=None, vm_loads={})
            return one.state, one.number, pools, steady, one.host.load and one.host.load.tenths
    return None


def _host_without_vm(host: Host, need: Need) -> Host:
    """Return *host* as placement would see it with one VM's vCPUs and memory freed."""
    free = {name: amount + need.amounts.get(name, 0) for name, amount in host.free.items()}
    return host._replace(
        load=host.load and load_without(host.load, need.expected_load),
        free=free,
        used_cpus=host.used_cpus - need.amounts[CPUS],
        used_memory=host.used_memory - need.amounts[MEMORY],
    )
