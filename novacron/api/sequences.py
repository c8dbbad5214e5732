"""Dry runs in a row, each judged as if the earlier ones were made; see docs/internals/promises.md."""

from __future__ import annotations

import json
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qsl, unquote

import trio

from novacron.api.errors import MethodError, RouteNotFoundError
from novacron.api.operations.caller import Caller, refusal_error
from novacron.api.operations.operation import (
    Group,
    split_node_prefix,
    split_vm_node,
    wait_for_orchestration,
)
from novacron.api.operations.plans import ONLY_IN_SEQUENCES, PATH_PREFIX, dry_run_of
from novacron.api.operations.plans.claims import AssumedVm, Claims
from novacron.api.operations.plans.planning import is_unavailable, refused_plan, unknown_plan
from novacron.api.rest.call import PREFIX
from novacron.api.rest.problems import http_status_of
from novacron.api.rest.validation import parse_request
from novacron.errors import DeniedError, NotFoundError, NovaCronError
from novacron.orchestration.frame.assumptions import Outcome, Trial
from novacron.orchestration.frame.cluster_records import judging
from novacron.orchestration.host.projects import ProjectGuard
from novacron.orchestration.storage.images.records import IMAGES
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import full_name, in_project, project_of
from novacron.security.access.policy import decide
from novacron.security.access.scope import ProjectScope
from novacron.tasks.references import unknown_error
from novacron.units import MIB
from novacron.vm.errors import (
    ProjectQuotaError,
    VmCapacityError,
    VmConflictError,
    VmUnavailableError,
)
from novacron.vm.storage.images.names import stored_name

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.operation import Operation, Response, Services
    from novacron.api.operations.requests import PlanSteps, Step

MAX_SEQUENCES: Final = 64
MAX_KEPT_STEPS: Final = 20_000
"""Of all sequences, since each step may keep the spec of a VM."""
STEP_BYTES: Final = 4096
"""A larger step, as one with much user data, counts as several."""
IDLE_SECONDS: Final = 900.0
CALL_SECONDS: Final = hang_timeout(10.0)
"""No further step is begun after this, so that the call ends within the request's time limit."""
_FREEING_DISK_QUOTA: Final = ("image.delete", "plan.trash.purge")
_NAMING_VMS: Final = ("near", "away_from", "rules", "vms")
_NAMING_IMAGES: Final = ("image", "iso", "extra_isos", "kernel", "initrd", "images")

Find = Callable[[str, str], tuple["Operation", dict[str, str]]]
Perform = Callable[["Operation", Any, str, dict[str, Any]], Awaitable["Response"]]


class _Sequence:
    def __init__(self, owner: tuple[str, str]) -> None:
        self.owner = owner
        self.turn = trio.StrictFIFOLock()
        self.used_at = trio.current_time()
        self.step_count = 0
        self.claims = Claims()
        self.images: set[str] = set()
        self.unjudged: set[str] = set()
        """The VMs of which a step has left the result unknown, as that step named them."""
        self.has_deletions = False
        self.frees_disk_quota = False
        """Whether a step may free disk quota in a way that the sums do not follow, as a purge does."""
        self.frees_host_addresses = False
        """Whether a step removes subnets or outside addresses, which the hosts still have."""
        self.is_settled = False


class _Call:
    """A step's operation, and who asks."""

    def __init__(self, caller: Caller, step: Step, operation: Operation) -> None:
        self.step, self.operation = step, operation
        principal = caller.principal
        if caller.person is not None:
            principal = caller.person.principal_for(operation.action)
        project = step.project or caller.principal.project
        self.principal = principal._replace(project=project, address=caller.principal.address)
        self.project = ProjectScope.of(self.principal).current
        self.in_path: dict[str, str] = {}
        self.node = ""

    def full(self, name: object) -> str:
        return full_name(self.project, str(name)).lower()

    def may_use(self, name: str) -> bool:
        return ProjectScope.of(self.principal).allows(name)


class Sequences(Group):
    """The sequences that this node's clients have begun. They are only in its memory."""

    def __init__(self, services: Services, find: Find, perform: Perform) -> None:
        super().__init__(services)
        self._find, self._perform = find, perform
        self._by_id: dict[str, _Sequence] = {}

    async def plan(self, caller: Caller, request: PlanSteps) -> responses.SequencePlans:
        await wait_for_orchestration(self._services)
        id, sequence = self._take(caller, request.sequence)
        plans: list[responses.Plan] = []
        began = trio.current_time()
        async with sequence.turn:
            for step in request.steps:
                if plans and trio.current_time() - began > CALL_SECONDS:
                    break
                sequence.step_count += 1 + len(json.dumps(step.body)) // STEP_BYTES
                plans.append(await self._plan_step(sequence, caller, step))
                await trio.lowlevel.checkpoint()
        return {"sequence": id, "plans": plans}

    def _take(self, caller: Caller, id: str | None) -> tuple[str, _Sequence]:
        now, owner = trio.current_time(), (caller.principal.kind, caller.principal.name)
        self._by_id = {
            key: one for key, one in self._by_id.items() if now - one.used_at <= IDLE_SECONDS
        }
        if id is None:
            id = secrets.token_hex(16)
            self._by_id[id] = _Sequence(owner)
        while len(self._by_id) > MAX_SEQUENCES:
            self._end_one(lambda one: 1)
        while sum(one.step_count for one in self._by_id.values()) > MAX_KEPT_STEPS:
            self._end_one(lambda one: one.step_count)
        if id not in self._by_id or self._by_id[id].owner != owner:
            raise VmConflictError(
                "cannot continue this sequence of dry runs",
                why="it has expired, or was begun on another node or by another caller",
                remedy="send all its steps again, without `sequence`",
            )
        sequence = self._by_id[id] = self._by_id.pop(id)
        sequence.used_at = now
        return id, sequence

    def _end_one(self, weigh: Callable[[_Sequence], int]) -> None:
        """End the least recently used sequence of whoever has the most, so none crowds out others."""
        shares: Counter[tuple[str, str]] = Counter()
        for one in self._by_id.values():
            shares[one.owner] += weigh(one)
        del self._by_id[max(self._by_id, key=lambda id: shares[self._by_id[id].owner])]

    async def _plan_step(self, sequence: _Sequence, caller: Caller, step: Step) -> responses.Plan:
        try:
            call = self._authorize(caller, step)
            if call.operation.name == "image.import":
                return await self._plan_import(sequence, call)
            if call.operation.name == "plan.cluster.image.delete":
                return await self._plan_image_deletion(sequence, caller, call)
            sequence.frees_disk_quota |= call.operation.name in _FREEING_DISK_QUOTA
            if call.operation.answer != "Plan":
                if call.operation.name.startswith("vm.") and "name" in step.body:
                    sequence.unjudged.add(call.full(step.body["name"]))  # Such as a clone.
                return unknown_plan(f"{call.operation.name} has no dry run")
            return await self._judge(sequence, caller, call)
        except NovaCronError as exc:
            if http_status_of(exc) == 500:
                raise
            if isinstance(exc, DeniedError):
                caller.note_refusal(exc)
            return unknown_plan(str(exc)) if is_unavailable(exc) else refused_plan(exc)

    async def _plan_import(self, sequence: _Sequence, call: _Call) -> responses.Plan:
        body = call.step.body
        name = call.full(body.get("name") or stored_name(str(body.get("url", ""))))
        sequence.images.add(name)
        size = body.get("size")
        if isinstance(size, int | float) and 0 < size < 2**63 and call.may_use(name):
            context = self._orchestration.context
            trial = Trial(sequence.claims.assumptions_for(None), context.own.id)
            try:
                with judging(trial):
                    # The check discounts a namesake, which the sums have freed already.
                    claimed = int(size) + self._image_bytes(name)
                    await ProjectGuard(context.hooks).admit_upload(name, "image", claimed)
            except ProjectQuotaError as exc:
                if not _is_in_doubt(sequence, call, exc.code, has_result=False):
                    raise
            sequence.claims.count_image(name, int(size))
        return unknown_plan("an image is checked only when it is imported")

    async def _plan_image_deletion(
        self, sequence: _Sequence, caller: Caller, call: _Call
    ) -> responses.Plan:
        # Even if it is refused: a client may purge the trash that holds the image.
        sequence.has_deletions, was_in_doubt = True, sequence.frees_disk_quota
        sequence.frees_disk_quota = True
        plan, name = await self._judge(sequence, caller, call), call.full(call.in_path["image"])
        if not plan["refusal"] and call.may_use(name) and (size := self._image_bytes(name)):
            sequence.claims.count_image(name, -size)
            sequence.frees_disk_quota = was_in_doubt
        return plan

    def _image_bytes(self, name: str) -> int:
        """Return what the image with this full name counts in its quota, or 0."""
        contents = self._orchestration.context.cluster.view(IMAGES).values()
        images = [file.image for content in contents for file in content.files.values()]
        images += self._orchestration.host.inventory.images.values()
        return next((one.file_bytes for one in images if one.name.lower() == name), 0)

    def _authorize(self, caller: Caller, step: Step) -> _Call:
        """Find the step's dry run, or else its operation. Raises as the gate does."""
        path = unquote(step.path.partition("?")[0])
        node, path = split_node_prefix(PREFIX, f"{PREFIX}/{path.lstrip('/')}")
        try:
            operation, in_path = self._find(
                step.method, PREFIX + PATH_PREFIX + path.removeprefix(PREFIX)
            )
        except (RouteNotFoundError, MethodError):
            operation, in_path = self._find(step.method, path)
            if operation.name in ONLY_IN_SEQUENCES:
                operation = dry_run_of(operation, self._services)
        call = _Call(caller, step, operation)
        decision = decide(
            call.principal, operation.action, open_to_members=operation.access.is_open
        )
        if not decision.allowed:
            raise refusal_error(call.principal, decision, operation.name)
        call.in_path, call.node = split_vm_node(in_path, node if operation.forwardable else "")
        return call

    async def _judge(self, sequence: _Sequence, caller: Caller, call: _Call) -> responses.Plan:
        body, claims = call.step.body, sequence.claims
        images = _naming(body, _NAMING_IMAGES, lambda name: call.full(name) in sequence.images)
        unknown = [f"{field} was not checked: an earlier step imports it" for field in images]
        if images:
            body = _without(body, [*images, "append", "boot_order"])
            if call.operation.name in ("plan.vm.create", "plan.vm.replace"):
                body.setdefault("disk_bytes", MIB)
        plan = await self._try(sequence, caller, call, body)
        # The checks of a relation or a firewall rule see the other VM as it is now.
        if plan["refusal"] and (
            others := _naming(body, _NAMING_VMS, lambda name: bool(claims.find(call.full(name))))
            + _naming(body, ["after"], lambda name: claims.has_arrived(call.full(name)))
        ):
            body = _without(body, others) | _untouched_vms(claims, call, body)
            if "vms" in others and not (body["vms"] or body.get("tags")):
                return unknown_plan("it covers only VMs that an earlier step creates or changes")
            plan = await self._try(sequence, caller, call, body)
            if "vms" in others:  # Those that were left out would seem to lose their cover.
                plan["effects"] = [one for one in plan["effects"] if one["vm_id"] not in claims.vms]
            unknown += [
                f"{field} was not checked: it names a VM that an earlier step creates or changes"
                for field in others
            ]
        return {**plan, "unknown": [*plan["unknown"], *unknown]}

    async def _try(
        self, sequence: _Sequence, outer: Caller, call: _Call, body: Mapping[str, Any]
    ) -> responses.Plan:
        """Return the plan of the step with this *body*, and take it as made unless it is refused."""
        in_path, node, vm = call.in_path, call.node, _subject(sequence, call)
        if vm is not None:
            in_path = {**in_path, "vm": in_project(project_of(vm.spec.name), vm.spec.id)}
            node = "" if self._orchestration.context.is_standalone else vm.node
        query = parse_qsl(call.step.path.partition("?")[2], keep_blank_values=True)
        request = parse_request(call.operation, in_path, query, _as_json(body))
        caller = Caller(call.principal, private=outer.private)
        caller.person, caller.source = outer.person, outer.source
        assumptions = sequence.claims.assumptions_for(vm, is_settled=sequence.is_settled)
        if call.operation.name in ("plan.vm.delete", "plan.vm.stop"):
            assumptions = assumptions.model_copy(update={"released": set()})  # They claim nothing.
        elif call.operation.name == "plan.cluster.image.delete":
            assumptions.images = sequence.claims.images
            assumptions.trashed_images = sequence.claims.trashed_images
        trial = Trial(assumptions, self._orchestration.context.own.id)
        state = {"caller": caller, "deadline": trio.CancelScope()}
        try:
            with judging(trial):
                found: Any = await self._perform(call.operation, request, node, state)
        except NotFoundError as exc:
            found = refused_plan(exc)
        plan: responses.Plan = found
        if refusal := plan["refusal"]:
            sequence.is_settled |= refusal["code"] == ProjectQuotaError.code
            if not _is_in_doubt(sequence, call, refusal["code"], has_result=bool(trial.outcome)):
                return plan
            doubt = f"this may be refused: {refusal['what']}: {refusal['why']}"
            plan = {**plan, "refusal": None, "unknown": [*plan["unknown"], doubt]}
        try:
            sequence.claims.add(trial.outcome or Outcome())
        except VmConflictError as exc:
            return {**plan, "refusal": refused_plan(exc)["refusal"]}
        sequence.frees_host_addresses |= call.operation.name == "plan.network.delete" or (
            call.operation.name == "plan.network.edit" and "outside_addresses" in body
        )
        sequence.has_deletions |= call.step.method == "DELETE"
        is_of_vm = call.operation.name.startswith("plan.vm.")
        vms = trial.outcome.vms if trial.outcome else []
        if is_of_vm and plan["unknown"] and not vms:
            sequence.unjudged.add(call.full(call.in_path.get("vm") or body.get("name")))
        if call.operation.name == "plan.vm.replace" and all(one.before for one in vms):
            sequence.unjudged.add(call.full(body.get("name")))  # At most the deletion is known.
        return plan


def _subject(sequence: _Sequence, call: _Call) -> AssumedVm | None:
    """Return the step's VM if an earlier step has made or changed it. Raises if one deletes it."""
    if (reference := call.in_path.get("vm")) is None:
        return None
    vm = sequence.claims.find(name := call.full(reference))
    if vm is None and sequence.claims.is_gone(name):
        if name in sequence.unjudged:
            raise VmUnavailableError(f"an earlier step that creates {reference} was not checked")
        raise unknown_error("VM", reference, "novacron vm list")
    return vm


def _is_in_doubt(sequence: _Sequence, call: _Call, code: str, *, has_result: bool) -> bool:
    """Return whether an earlier step, of which too little is known, may prevent the refusal."""
    needs_free = call.step.method != "DELETE" or call.operation.name == "plan.network.delete"
    if code == VmConflictError.code and needs_free and sequence.unjudged:
        return True  # As on an older node, a VM may have left its name, network, address or port.
    if code == ProjectQuotaError.code and sequence.frees_disk_quota:
        return True
    if call.operation.name in ("plan.network.create", "plan.network.edit"):
        return sequence.frees_host_addresses and has_result
    if call.operation.name == "plan.project.delete":
        return sequence.has_deletions and code == VmConflictError.code
    if code in (ProjectQuotaError.code, VmCapacityError.code):
        return bool(sequence.unjudged)
    return "vm" in call.in_path and call.full(call.in_path["vm"]) in sequence.unjudged


def _naming(
    body: Mapping[str, Any], fields: Iterable[str], is_meant: Callable[[str], bool]
) -> list[str]:
    """Return those *fields* of *body* that have a name which *is_meant*."""

    def has_name(value: object) -> bool:
        if isinstance(value, dict):  # A firewall rule.
            value = str(value.get("peer")).removeprefix("vm:")
        if isinstance(value, list):
            return any(has_name(one) for one in value if not isinstance(one, list))
        return isinstance(value, str) and is_meant(value)

    return [field for field in fields if has_name(body.get(field))]


def _untouched_vms(claims: Claims, call: _Call, body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the member ``vms`` of a schedule or protection, without those of earlier steps."""
    if not isinstance(named := body.get("vms"), list):
        return {"vms": named} if "vms" in body else {}
    return {"vms": [one for one in named if not claims.find(call.full(one))]}


def _without(body: Mapping[str, Any], fields: list[str]) -> dict[str, Any]:
    return {field: value for field, value in body.items() if field not in fields}


def _as_json(body: Mapping[str, Any]) -> bytes:
    """gRPC delivers each number of a step's body as a float, which no integer field would take."""

    def number(text: str) -> float:
        return int(value) if (value := float(text)).is_integer() else value

    return json.dumps(json.loads(json.dumps(body), parse_float=number)).encode()
