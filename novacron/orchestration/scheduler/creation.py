"""The path of a create: resolve the request, choose a node, plan the VM, admit it, and queue it."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Annotated, Final, TypeVar, cast

from novacron.component import JsonObject
from novacron.errors import DeniedError, NotFoundError, NovaCronError, RemoteProtocolError
from novacron.files.stored import OMITTED_IF_EMPTY, Stored, new_id
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import validate_spec
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.costs import CostlyTask, task_started
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Replaced
from novacron.orchestration.host.promises import Change, PlacedVm
from novacron.orchestration.host.record_size import check_record_growth
from novacron.orchestration.nodes.forwarder import error_from_problem
from novacron.orchestration.nodes.status import HeldImage
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.candidates import decision_to_json
from novacron.orchestration.scheduler.planner import CreatePlanner, FetchPlan
from novacron.orchestration.scheduler.resolver import RequestResolver, ResolvedRequest
from novacron.orchestration.scheduler.service import Ranking, Scheduler
from novacron.orchestration.storage.images.fetcher import ImageFetcher, Source, with_references
from novacron.orchestration.vms.provisioner import CreatePlan, VmProvisioner
from novacron.orchestration.vms.windows_setup import check_seed_serves
from novacron.placement.hosts import Host as Candidate
from novacron.security.access.resources import is_member
from novacron.tasks.children import run_child
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import check_done
from novacron.tasks.resources import future_vm_id
from novacron.tasks.traits import DERIVED_ID, Resource, Traits
from novacron.vm.errors import (
    ProjectQuotaError,
    ProjectRuleError,
    VmCapacityError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.settings import FREEZE_SETTINGS, SETTINGS
from novacron.vm.spec import SeedPassword, Vm
from novacron.vm.storage import allocation
from novacron.vm.storage.images.names import is_catalog_name
from novacron.vm.versions import TEMPLATE_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses
    from novacron.placement.core import PlacementDecision
    from novacron.security import Principal

log = logging.getLogger("novacron.orchestration")

MAX_CANDIDATES: Final = 5
"""Hosts to try in turn, since their reported capacity may be slightly stale."""
MAX_LOGGED_HOSTS: Final = 8

T = TypeVar("T")
_Attempt = Callable[[Candidate | None, ResolvedRequest], Awaitable[T]]
"""Creates or plans the VM on a host; None is this one. Raises that host's refusal."""


class _SourceNode(Stored):
    id: str
    name: str


class _SourceImage(Stored):
    id: str
    name: str
    kind: str
    sha256: str
    file_bytes: int


class FetchAndCreate(CostlyTask):
    """Fetch images from other nodes or the catalog, then create a VM from them."""

    KIND = "vm.fetch"
    TRAITS = Traits(
        title="Fetching images and creating {}",
        report="plain",
        resource=Resource("vm", id_at=DERIVED_ID, makes="vm"),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    wanted: CreateVm
    sources: tuple[tuple[_SourceNode, _SourceImage], ...]
    by_member: Annotated[bool, OMITTED_IF_EMPTY] = False
    password: Annotated[SeedPassword | None, OMITTED_IF_EMPTY] = None
    """In place of the request's."""
    open_fields: Annotated[tuple[str, ...], OMITTED_IF_EMPTY] = ()
    """Those of the request, which is stored with a value for every field."""

    def cost(self, host: Host) -> str:
        if not allocation.is_thick(host.pools, pool := self.wanted.pool):
            return ""
        return f"the VM's disk takes its full size in pool {pool} from the start"


class VmCreation:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nodes: NodeServices,
        fetcher: ImageFetcher,
        resolver: RequestResolver,
        scheduler: Scheduler,
        planner: CreatePlanner,
        provisioner: VmProvisioner,
    ) -> None:
        self._host = host
        self._tasks = host.tasks
        self._peers = context.peers
        self._reservations = Reservations(context.hooks)
        self._neighbours = nodes.neighbours
        self._forwarder = nodes.forwarder
        self._fetcher = fetcher
        self._resolver = resolver
        self._scheduler = scheduler
        self._planner = planner
        self._provisioner = provisioner
        host.tasks.register(FetchAndCreate, self._fetch_images_and_create_vm)

    async def create(
        self, request: CreateVm, caller: str, principal: Principal, *, here: bool
    ) -> responses.TaskStarted:
        """Create a VM on the best node, or *here*; return its task. A refusal has no effect."""

        async def create_on(
            host: Candidate | None, request: ResolvedRequest
        ) -> responses.TaskStarted:
            if host is None:
                return await self._create_here(request, caller, principal)
            started = await self._forward(host, "vm.create", request, principal)
            return cast("responses.TaskStarted", started)

        return await self._on_best_host(request, create_on, here=here)

    async def preview(
        self, request: CreateVm, principal: Principal, *, here: bool
    ) -> Change | responses.Plan:
        """Return the VM that :meth:`create` would make here, or the plan of the node that would."""

        async def plan_on(
            host: Candidate | None, request: ResolvedRequest
        ) -> Change | responses.Plan:
            if host is None:
                return Change(edited=[await self._admit_trial(request, principal, None)])
            try:
                plan = await self._forward(host, "plan.vm.create", request, principal)
            except (DeniedError, NotFoundError):
                raise
            except NovaCronError as exc:  # It says nothing of the VM, so no other node is tried.
                raise VmUnresponsiveError(
                    f"{host.name} cannot plan the new VM",
                    why=str(exc),
                    remedy="see `novacron nodes`",
                ) from exc
            if refusal := plan["refusal"]:
                raise error_from_problem({**refusal, "status": 409, "key": ""})
            return cast("responses.Plan", plan)

        return await self._on_best_host(request, plan_on, here=here, is_dry_run=True)

    async def preview_replacement(
        self, request: CreateVm, principal: Principal, replaced: Replaced, node: str | None
    ) -> tuple[PlacedVm, list[str]]:
        """Return the VM that :meth:`create` would make after a deletion, and what is unchecked."""
        own = self._neighbours.own

        async def plan_on(
            host: Candidate | None, request: ResolvedRequest
        ) -> tuple[PlacedVm, list[str]]:
            vm = await self._admit_trial(request, principal, replaced, is_here=host is None)
            new = vm.model_copy(update={"id": new_id()})
            if host is None:
                return PlacedVm(new, own.id, own.name), []
            why = f"{vm.name} would be created on {host.name}, of which only its last report was checked"
            return PlacedVm(new, host.id, host.name), [why]

        on = self._neighbours.find(node).id if node else ""
        return await self._on_best_host(
            request, plan_on, here=on == own.id, is_dry_run=True, on=on, replaced=replaced
        )

    async def _admit_trial(
        self,
        request: ResolvedRequest,
        principal: Principal,
        replaced: Replaced | None,
        *,
        is_here: bool = True,
    ) -> Vm:
        by_member = is_member(principal.resources)
        plan = await self._planner.preview(
            request, by_member=by_member, replaced=replaced, is_here=is_here
        )
        vm = plan.vm
        if is_here:
            await self._provisioner.admit(plan, replaced)
            if replaced is None:
                await allocation.require_thin_room(self._host.pools, vm.disks, vm.name)
        else:
            validate_spec(vm)
            check_record_growth(f"cannot create {vm.name}", vm, None)
            await self._host.admission.projects.check(
                vm, f"cannot create {vm.name}", replaced=replaced
            )
        await self._reservations.check_free(vm, plan.fixed_macs)
        return vm.model_copy(update={"wanted": "running"}) if plan.start else vm

    async def _on_best_host(
        self,
        request: CreateVm,
        attempt: _Attempt[T],
        *,
        here: bool,
        is_dry_run: bool = False,
        on: str = "",
        replaced: Replaced | None = None,
    ) -> T:
        """Return the result of *attempt* on the best host that accepts the VM."""
        if here or not self._peers.all_nodes():
            resolved = await self._resolver.for_this_node(
                request, is_placed=here, replaced=replaced
            )
            return await attempt(None, resolved)
        refusals: dict[str, NovaCronError] = {}
        if not is_dry_run and (ranking := await self._scheduler.rank_by_reports(request)):
            self._log_placement_decision(request.name, ranking.decision)
            if result := await self._try_hosts(ranking, 1, attempt, refusals):
                return result
        ranking = await self._scheduler.rank_all(request, on=on, replaced=replaced)
        if not is_dry_run:
            self._log_placement_decision(request.name, ranking.decision)
        if result := await self._try_hosts(ranking, MAX_CANDIDATES, attempt, refusals):
            return result
        first_refusal = next(iter(refusals.values()), None)
        raise first_refusal or self._no_capacity_error(request.name, ranking.decision)

    async def _forward(
        self, host: Candidate, operation: str, request: CreateVm, principal: Principal
    ) -> JsonObject:
        if request.has_image_defaults and host.spec_version < TEMPLATE_SPEC_VERSION:
            raise VmUnavailableError(
                f"cannot create {request.name} on {host.name}",
                why="its release would ignore the boot entries and the hardware of the image",
                remedy=f"upgrade {host.name}, or choose another node with --on",
            )
        sent = _for_release(request, host.spec_version)
        return await self._forwarder.forward(Node(host.id, host.name), operation, sent, principal)

    async def placement(self, request: CreateVm, *, here: bool = False) -> responses.Placement:
        """Return where :meth:`create` would place a new VM. Raises its project's refusal."""
        ranking = await self._scheduler.rank_all(
            request, on=self._neighbours.own.id if here else ""
        )
        resolved = ranking.request
        image_bytes = 0 if resolved.disk_bytes else await self._fetcher.root_disk_bytes(resolved)
        await self._planner.check_outline(resolved, image_bytes)
        return decision_to_json(ranking.need, ranking.decision, self._scheduler.node_names())

    async def _try_hosts(
        self, ranking: Ranking, count: int, attempt: _Attempt[T], refusals: dict[str, NovaCronError]
    ) -> T | None:
        """Return the result of the first of *count* hosts that accepts, adding to *refusals*."""
        for node in (candidate.host for candidate in ranking.decision.candidates[:count]):
            if node.id in refusals:
                continue
            try:
                is_here = node.id == self._neighbours.own.id
                return await attempt(None if is_here else node, ranking.request)
            except (VmUnresponsiveError, RemoteProtocolError):
                # After a timeout or an internal error, the VM may have been created there anyway.
                raise
            except (ProjectQuotaError, ProjectRuleError):
                raise  # Every node would say the same.
            except NovaCronError as exc:
                refusals[node.id] = exc
        return None

    async def _create_here(
        self, request: ResolvedRequest, caller: str, principal: Principal
    ) -> responses.TaskStarted:
        by_member = is_member(principal.resources)
        plan = await self._planner.plan(request, by_member=by_member)
        password = await self._host.power.passwords.seal(request.password)
        if isinstance(plan, FetchPlan):
            task = await self._enqueue_fetch(plan, password, caller, by_member)
            return task_started(self._host, task)
        return task_started(self._host, await self._submit(plan, password, caller))

    async def _submit(self, plan: CreatePlan, password: SeedPassword | None, caller: str) -> Task:
        if password is not None:
            check_seed_serves(f"cannot create {plan.vm.name}", plan.vm, has_password=True)
            plan = plan._replace(vm=plan.vm.model_copy(update={"password": password}))
        admitted = await self._provisioner.admit(plan)
        await self._fetcher.register(plan.shared_images)
        return await self._provisioner.create(admitted, caller)

    async def _enqueue_fetch(
        self, plan: FetchPlan, password: SeedPassword | None, caller: str, by_member: bool
    ) -> Task:
        await self._fetcher.register(plan.shared_images)
        sources = tuple(
            (_SourceNode(**source.node._asdict()), _SourceImage(**source.image._asdict()))
            for source in plan.sources
        )
        wanted = plan.request.model_copy(update={"password": None})
        arguments = FetchAndCreate(
            wanted=wanted,
            sources=sources,
            by_member=by_member,
            password=password,
            open_fields=tuple(sorted(wanted.open_fields)),
        )
        return await self._tasks.enqueue(arguments, plan.request.name, caller=caller)

    async def _fetch_images_and_create_vm(
        self, context: TaskContext, arguments: FetchAndCreate
    ) -> None:
        request = arguments.wanted.with_open_fields(arguments.open_fields)
        caller = context.task.caller
        sources: Sequence[Source] = [
            Source(Node(node.id, node.name), HeldImage(**image.model_dump()))
            for node, image in arguments.sources
        ]
        if is_catalog_name(request.image):
            request = await self._fetcher.download_published(request, caller, context.progress)
            located = await self._fetcher.locate(request)
            await self._fetcher.register(located.shared_images)
            request, sources = with_references(request, located.references), located.sources
        for source in sources:
            await self._fetcher.fetch(source, caller, context.progress)
        context.progress("creating the VM")
        plan = await self._planner.complete(
            await self._resolver.after_fetch(request),
            by_member=arguments.by_member,
            id=future_vm_id(context.task.id),
        )
        done = await run_child(self._tasks, await self._submit(plan, arguments.password, caller))
        check_done(done)
        await context.commit(result=done.result)

    def _no_capacity_error(self, name: str, decision: PlacementDecision) -> NovaCronError:
        names = self._scheduler.node_names()
        remedy = "request fewer resources, or relax a constraint"
        if all("lacks network" in why for why in decision.excluded.values()):
            remedy = "find the cause with `novacron network show`"
        elif all("lacks bridge" in why for why in decision.excluded.values()):
            remedy = "create the bridge, add it to vm.bridges and restart the node, or omit --bridge to use NAT"
        elif any(why.startswith("the host has lost") for why in decision.excluded.values()):
            remedy = "repair what `novacron nodes` shows, or create the VM with --no-start"
        return VmCapacityError(
            f"no node can host {name}",
            why="; ".join(f"{names.get(id, id)}: {why}" for id, why in decision.excluded.items()),
            remedy=remedy,
        )

    def _log_placement_decision(self, name: str, decision: PlacementDecision) -> None:
        names = self._scheduler.node_names()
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


def _for_release(request: CreateVm, spec_version: int) -> CreateVm:
    """An older node rejects ``vmgenid: false`` and the like, although it does just that."""
    for name in ("vmgenid", "disk_cache", *FREEZE_SETTINGS):
        setting = SETTINGS[name]
        if getattr(request, name) == setting.default and spec_version < setting.spec_version:
            request = request.model_copy(update={name: None})
            request.model_fields_set.discard(name)
    return request
