"""Lists the VMs of a source, and plans the import of one or many."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.imports.foreign_imports import describe_plan
from novacron.orchestration.imports.sources.networks import Segments, choose_networks, mapping_of
from novacron.orchestration.imports.sources.originals import Originals
from novacron.orchestration.imports.sources.placement import Placement, refuse_as_too_many
from novacron.orchestration.imports.sources.planner import Plan, Planner, unlisted_vm
from novacron.orchestration.imports.sources.registry import SourceRegistry
from novacron.orchestration.imports.sources.requests import MAX_WAVE_VMS, ImportFromSource
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.foreign.descriptor import LOST_STATE
from novacron.vm.sources.driver import Driver
from novacron.vm.sources.errors import SourceUnreachableError
from novacron.vm.sources.model import SourceVm, printable

if TYPE_CHECKING:
    from novacron import responses

PARALLEL_QUESTIONS: Final = 3
"""Each takes up to two of the ten sessions that OpenSSH allows on one connection."""
INSPECTION_SECONDS: Final = 30.0
"""For a whole listing. The VMs that are left may lack their size, and list their firmware as lost."""

T = TypeVar("T")


class Plans:
    def __init__(
        self,
        registry: SourceRegistry,
        planner: Planner,
        placement: Placement,
        originals: Originals,
    ) -> None:
        self._registry = registry
        self._planner = planner
        self._placement = placement
        self._originals = originals

    async def list_vms(self, name: str) -> responses.SourceVmList:
        source = await self._registry.find(name)
        async with self._registry.connected(name) as driver:
            by_id = {vm.id: self._planner.outline(source, vm) for vm in await driver.list_vms()}

            async def inspect(plan: Plan) -> None:
                async with _asking_about(plan, driver):
                    inspection = await driver.inspect(plan.original.id)
                    by_id[plan.original.id] = inspected = self._planner.outline(
                        source, inspection.vm
                    )
                    with inspected.noting():
                        await self._planner.read_firmware(driver, inspected, inspection)

            unclear = [
                plan
                for plan in by_id.values()
                if not plan.needs and (_has_firmware_state(plan) or not plan.original.disk_bytes)
            ]
            with trio.move_on_after(hang_timeout(INSPECTION_SECONDS)):
                await _for_each(sorted(unclear, key=_has_firmware_state, reverse=True), inspect)
        plans, request = (
            [*by_id.values()],
            ImportFromSource(source=source.name, all=True, live=True),
        )
        await self._planner.build(plans, request)
        _keep_segments_apart(plans, [plan.original for plan in plans], request)
        await self._placement.place(plans, request, together=False)
        return {"source": source.name, "vms": [self._listed(plan) for plan in plans]}

    def _listed(self, plan: Plan) -> responses.SourceVm:
        original, foreign = plan.original, plan.original.foreign
        return {
            "id": original.id,
            "name": original.name,
            "state": original.state,
            "tags": [*original.tags],
            "start_order": original.start_order,
            "cpus": foreign.cpus if foreign else 0,
            "memory_bytes": foreign.memory_bytes if foreign else 0,
            "disk_bytes": original.disk_bytes,
            "networks": plan.segments,
            "not_carried_over": plan.losses,
            "needs": [] if self.imported_as(plan) else describe_needs(plan),
            "imported_as": self.imported_as(plan),
        }

    def imported_as(self, plan: Plan) -> str | None:
        if plan.earlier is None or plan.earlier.state == "returning":
            return None
        return self._originals.current_name(plan.earlier)

    async def make(self, request: ImportFromSource) -> list[Plan]:
        """Return the plans of the chosen VMs, in their start order. A wave skips imported ones."""
        _check_options(request)
        self._placement.required_node(request)
        source = await self._registry.find(request.source)
        async with self._registry.connected(source.name) as driver:
            listed = await driver.list_vms()
            chosen, unknown = choose(listed, request)
            plans = {vm.id: self._planner.outline(source, vm) for vm in chosen}
            for plan in plans.values():
                if len(request.vms) != 1 and self.imported_as(plan):
                    plan.needs.clear()

            async def examine(id: str) -> None:
                async with _asking_about(plans[id], driver):
                    plans[id] = await self._planner.examine(source, driver, id, request)

            await self._check_in_batches(plans, examine, listed, request)
        ordered = [*plans.values()]
        ordered += [Plan(unlisted_vm(name), "", needs=[error]) for name, error in unknown.items()]
        nics = [nic for vm in chosen if vm.foreign for nic in vm.foreign.nics]
        used = [mapping_of(nic, request.network_map) for nic in nics]
        ordered[0].warnings += [
            f"no NIC is on {printable(one.source)}, so its mapping has no effect"
            for one in request.network_map
            if one not in used
        ]
        return ordered

    async def _check_in_batches(
        self,
        plans: Mapping[str, Plan],
        examine: Callable[[str], Awaitable[None]],
        listed: Sequence[SourceVm],
        request: ImportFromSource,
    ) -> None:
        """Check VMs until a wave is full. One that fails must not use up the limit of every repetition."""
        waiting = [id for id, plan in plans.items() if plan.earlier is None]
        waiting.sort(key=lambda id: bool(plans[id].needs))
        passed: dict[str, list[str]] = {}  # with their warnings from before they were placed
        while waiting:
            batch, waiting = waiting[:MAX_WAVE_VMS], waiting[MAX_WAVE_VMS:]
            await _for_each(batch, examine)
            await self._planner.build([plans[id] for id in batch], request)
            # Those of earlier batches are placed again, since they count against this one.
            warnings = passed | {id: plans[id].warnings for id in batch}
            for id, lines in warnings.items():
                plans[id].warnings = [*lines]
            wave = [plan for id, plan in plans.items() if id in warnings or plan.earlier]
            _keep_segments_apart(wave, listed, request)
            await self._placement.place(wave, request)
            passed = {id: lines for id, lines in warnings.items() if not plans[id].needs}
            if len(passed) >= MAX_WAVE_VMS or all(plans[id].needs for id in waiting):
                break
        for id in waiting:
            refuse_as_too_many(plans[id])
        if all(plan.earlier for plan in plans.values()):
            _keep_segments_apart([*plans.values()], listed, request)  # It names their networks.

    async def describe(self, request: ImportFromSource) -> responses.SourceImportPlan:
        plans = await self.make(request)
        return {
            "source": request.source.lower(),
            "node": next((one.node for one in plans if one.node), self._originals.node).name,
            "possible": not any(plan.needs for plan in plans),
            "vms": [self._planned(plan) for plan in plans],
        }

    def _planned(self, plan: Plan) -> responses.PlannedSourceVm:
        vm, foreign = plan.vm, plan.foreign
        shown = describe_plan(vm, foreign, plan.losses) if vm and foreign else None
        if shown is not None:
            for disk in shown["disks"]:
                disk["source"], disk["files"] = printable(disk["source"]), []
            for nic in shown["nics"]:
                nic["source"] = printable(nic["source"])
        return {
            "id": plan.original.id,
            "name": plan.original.name,
            "state": plan.original.state if plan.original.id else "unknown",
            "node": plan.node.name if plan.node and not plan.needs else None,
            "networks": plan.segments,
            "plan": shown,
            "needs": describe_needs(plan),
            "warnings": plan.warnings,
            "imported_as": self.imported_as(plan),
        }


def describe_needs(plan: Plan) -> list[str]:
    """Return the needs of a plan, without the words that only say that the import fails."""
    subjects = (plan.what, "cannot import the VM", plan.vm and f"cannot import {plan.vm.name}")
    lines = (
        str(need).removeprefix(f"{need.what}: ") if need.what in subjects else str(need)
        for need in plan.needs
    )
    return [*dict.fromkeys(printable(line, 600) for line in lines)]


def _check_options(request: ImportFromSource) -> None:
    what = f"cannot import from {request.source}"
    if bool(request.vms) + bool(request.tag) + request.all != 1:
        why = "it needs either VMs, a tag, or all"
        raise VmInvalidError(what, why=why, remedy="give one of the three")
    if request.name and len(request.vms) != 1:
        raise VmInvalidError(what, why="a name is for a single VM", remedy="omit --name")
    if request.live and request.trial:
        why = "a trial copies nothing, so it cannot be live"
        raise VmInvalidError(what, why=why, remedy="omit --live or --trial")


def start_rank(order: int | None) -> float:
    return math.inf if order is None else order


def choose(
    vms: Sequence[SourceVm], request: ImportFromSource
) -> tuple[list[SourceVm], dict[str, NovaCronError]]:
    """Return the VMs that *request* means, and its names that mean no single VM, with why.

    The VMs are in start order, and then as it or the source lists them. Raises VmError if there is none.
    """
    listing = f"see `novacron source list {request.source}`"
    tag, unknown = (request.tag or "").lower(), dict[str, NovaCronError]()
    chosen = {vm.id: vm for vm in vms if request.all or (tag and tag in map(str.lower, vm.tags))}
    for reference in request.vms:
        try:
            found = _find(vms, reference, request.source, listing)
        except (VmNotFoundError, VmInvalidError) as exc:
            unknown[reference] = exc
        else:
            chosen[found.id] = found
    if not chosen:
        tagged = f" with the tag {printable(tag)}" if tag else ""
        raise next(iter(unknown.values()), None) or VmNotFoundError(
            f"source {request.source} has no VM{tagged}", remedy=listing, missing="vm"
        )
    return sorted(chosen.values(), key=lambda vm: start_rank(vm.start_order)), unknown


def _find(vms: Sequence[SourceVm], reference: str, source: str, listing: str) -> SourceVm:
    found = (
        [vm for vm in vms if vm.id.lower() == reference.lower()]
        or [vm for vm in vms if vm.name == reference]
        or [vm for vm in vms if vm.name.lower() == reference.lower()]
    )
    if not found:
        raise VmNotFoundError(
            f"source {source} has no VM {printable(reference)}", remedy=listing, missing="vm"
        )
    if len(found) > 1:
        raise VmInvalidError(
            f"source {source} has {len(found)} VMs named {printable(reference)}",
            remedy=f"give one's id: {', '.join(vm.id for vm in found[:5])}",
        )
    return found[0]


def _has_firmware_state(plan: Plan) -> bool:
    foreign = plan.original.foreign
    return foreign is not None and any(line in foreign.omitted for line in LOST_STATE.values())


def _keep_segments_apart(
    plans: Sequence[Plan], listed: Sequence[SourceVm], request: ImportFromSource
) -> None:
    """Name the networks of each plan, and refuse those that would join another unasked."""
    segments, by_id = Segments(listed), {plan.original.id: plan for plan in plans}
    for plan in plans:
        plan.segments = segments.names_of(plan.original)
    wave = [(plan.original, plan.networks) for plan in plans]
    # A command that is repeated must not add to what its mappings have covered before.
    wave += [
        (plan.original, choose_networks(foreign.nics, request.network_map, DEFAULT_PROJECT, {})[0])
        for plan in plans
        if plan.earlier is not None and (foreign := plan.original.foreign)
    ]
    for vm, blocker in segments.unasked_joins(wave, request.network_map):
        if by_id[vm.id].earlier is None:
            by_id[vm.id].refuse(blocker.why, blocker.remedy)


@contextlib.asynccontextmanager
async def _asking_about(plan: Plan, driver: Driver) -> AsyncIterator[None]:
    """Note the block's error, also a silence if the source still responds: one VM's storage may hang."""
    try:
        with plan.noting():
            yield
    except SourceUnreachableError as exc:
        await driver.check()
        plan.needs.append(exc)


async def _for_each(items: Sequence[T], ask: Callable[[T], Awaitable[None]]) -> None:
    """Call *ask* for a few items at a time, and raise the first error by itself."""
    waiting, errors = iter(items), list[NovaCronError]()

    async def work() -> None:
        try:
            for item in waiting:
                await ask(item)
        except NovaCronError as exc:
            errors.append(exc)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(PARALLEL_QUESTIONS):
            nursery.start_soon(work)
    if errors:
        raise errors[0]
