"""Makes the plan of a call, for its dry run or for its response."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.errors import StreamInvalidError
from novacron.api.operations.operation import Group
from novacron.errors import (
    ConflictError,
    DeniedError,
    InvalidError,
    LimitError,
    NotFoundError,
    NovaCronError,
    TransientError,
    UnavailableError,
)
from novacron.orchestration.frame.assumptions import Outcome, VmOutcome
from novacron.orchestration.frame.cluster_records import current_trial
from novacron.orchestration.frame.peers import PeerStartingError, UnknownRequestError
from novacron.orchestration.host.promises import Change, PlacedVm
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.promises.component import Promises
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller

log = logging.getLogger("novacron.api")

MAX_DELAY_SECONDS: Final = hang_timeout(5.0)
"""How long a change waits for its plan."""


class Planning(Group):
    async def dry_run(
        self, describe: Callable[[], Awaitable[Change]], caller: Caller
    ) -> responses.Plan:
        """Raises, like the operation, if the caller is denied or something named does not exist."""
        plan, is_checking = _empty_plan(), False
        try:
            change = await describe()
            plan, is_checking = await self._plan(change, caller, is_dry_run=True), True
            if change.check is not None:
                await change.check()
            if change.refine is not None:
                found = await change.refine()
                if not isinstance(found, Change):
                    return found
                plan = await self._plan(found, caller, is_dry_run=True)
        except (DeniedError, NotFoundError):
            raise
        except NovaCronError as exc:
            is_lacking = is_checking and _is_lack(exc)
            if is_unavailable(exc) and not is_lacking:
                plan["unknown"].append(f"cannot tell whether this would be refused: {exc}")
            elif is_lacking or isinstance(exc, ConflictError | InvalidError | LimitError):
                plan["refusal"] = refused_plan(exc)["refusal"]
            else:
                raise
        return plan

    async def before_change(
        self, name: str, describe: Callable[[], Awaitable[Change]], caller: Caller
    ) -> responses.Plan | None:
        """Return None if the plan has nothing to say. No failure of it stops the change."""
        plan = unknown_plan(f"it took more than {MAX_DELAY_SECONDS:g} s")

        async def make_plan() -> None:
            nonlocal plan
            try:
                plan = await self._plan(await describe(), caller)
            except NovaCronError as exc:
                plan = unknown_plan(str(exc))
            except Exception:
                log.exception("cannot plan %s", name)
                plan = unknown_plan("an unexpected error; see the node's log")

        # In a task of its own, so that it uses up neither the call's If-Match nor its key.
        with trio.move_on_after(MAX_DELAY_SECONDS):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(make_plan)
        return plan if plan["effects"] or plan["unknown"] or plan["notes"] else None

    async def _plan(
        self, change: Change, caller: Caller, *, is_dry_run: bool = False
    ) -> responses.Plan:
        planner = (await self._use(Promises)).planner
        scope = caller.scope
        if (trial := current_trial()) is not None:
            trial.outcome = self._outcome_of(change)
        return await planner.plan(
            change, scope.allows, is_dry_run=is_dry_run, hides_causes=scope.usable is not None
        )

    def _outcome_of(self, change: Change) -> Outcome:
        """Return what the later steps of a sequence must take as done."""
        host, own = self._host, self._orchestration.context.own
        placed = {vm.id: PlacedVm(vm, own.id, own.name) for vm in change.edited}
        vms = [
            VmOutcome(
                id=id,
                before=host.inventory.find(id),
                after=vm.spec if vm else None,
                node=vm.node if vm else own.id,
                was_on=own.id,
                was_running=host.power.state(id).has_qemu,
                stops=change.power.get(id) == "stops",
                to_trash=change.removal == "trashes",
            )
            for id, vm in {**change.vms, **placed}.items()
            # A change of many VMs, such as a drain, also lists those of other nodes.
            if host.inventory.find(id) or id not in self._orchestration.context.cluster.view(VMS)
        ]
        records = [(one.collection_name, one.key, one.record) for one in change.records]
        known = self._orchestration.context.cluster.view(NETWORKS)
        new = [key for name, key, _ in records if name == NETWORKS.name and key not in known]
        return Outcome(vms=vms, records=records, new_networks=new)


def is_unavailable(error: NovaCronError) -> bool:
    """Return whether *error* says nothing of the change: a node is down, or too old to plan it."""
    return (
        isinstance(error, TransientError | UnavailableError)
        or error.code == StreamInvalidError.code
    )


def unavailable_plan(error: NovaCronError) -> responses.Plan:
    """Return the plan of a dry run that has failed for an *error* of that kind."""
    if error.code == StreamInvalidError.code:  # Release 290191266 cannot parse the request.
        return unknown_plan(
            "the node that would make it runs an older release; upgrade the older node"
        )
    return unknown_plan(str(error))


def _is_lack(error: NovaCronError) -> bool:
    """Return whether a check has found something missing, such as a pool, a device or a replica."""
    return isinstance(error, VmUnavailableError) and not isinstance(
        error, UnknownRequestError | PeerStartingError
    )


def unknown_plan(why: str) -> responses.Plan:
    return {**_empty_plan(), "unknown": [f"cannot plan this change: {why}"]}


def refused_plan(error: NovaCronError) -> responses.Plan:
    what, why, remedy = error.what, error.why, error.remedy
    return {
        **_empty_plan(),
        "refusal": {"code": error.code, "what": what, "why": why, "remedy": remedy},
    }


def _empty_plan() -> responses.Plan:
    return {"effects": [], "omitted": 0, "refusal": None, "unknown": [], "notes": []}
