"""Brings copies to life at this site: the part that a promotion and a switch share."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.errors import NovaCronError
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.host.promises import PlacedVm
from novacron.orchestration.host.task_plans import plan_losses
from novacron.orchestration.networks.service import NetworkAdministration
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies import locks
from novacron.orchestration.sites.copies.directory import CopyDirectory
from novacron.orchestration.sites.copies.records import Copy
from novacron.orchestration.sites.recovery.inspection import Finding, Inspect, Inspector, refused
from novacron.orchestration.sites.recovery.installation import InstallStep
from novacron.orchestration.sites.recovery.messages import MAX_SWITCHED_VMS, Maps, Outcome
from novacron.orchestration.sites.recovery.primaries import Primaries
from novacron.orchestration.sites.recovery.selection import prerequisites
from novacron.orchestration.sites.recovery.site_changes import Arrival, change_of_arrival, lacks_of
from novacron.orchestration.sites.recovery.steps import NodeSteps, Running, for_each
from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.queue import TaskContext, Tasks
from novacron.tasks.record import UndoStep
from novacron.units import VmId
from novacron.vm.errors import VmError, VmNotFoundError

if TYPE_CHECKING:
    from novacron import responses

POLL_SECONDS: Final = 0.25
START_SECONDS: Final = 900.0
"""How long a task waits for the next of its VMs to start. They start without it too."""


class UnlockCopies(UndoStep):
    KIND = "unlock_site_copies"
    keys: tuple[str, ...]


class Order(Record):
    copies: Sequence[Copy]
    token: str
    decide: Callable[[dict[str, Primary]], Awaitable[None]]
    """Records this site as the primary of these VMs, by id, or raises."""
    at: float | None = None
    running: tuple[str, ...] | None = None
    is_whole: bool = False
    """Whether no VM comes unless all can come and start, as in a partner's switch."""
    rounds: dict[VmId, str] | None = None
    protects_back: bool = True
    """A protection lets the other site stop the VM, so none is added if that may be hostile."""
    maps: Maps = Maps()


class Arrived(Record):
    outcomes: list[Outcome]
    notes: list[str]
    plan: responses.Plan
    """What the VMs lack here, and what this site's VMs lose to them."""


class Arrivals:
    def __init__(
        self,
        tasks: Tasks,
        hooks: Hooks,
        steps: NodeSteps,
        inspector: Inspector,
        copies: CopyDirectory,
        primaries: Primaries,
        networks: NetworkAdministration,
    ) -> None:
        self._steps, self._inspector, self._copies = steps, inspector, copies
        self._primaries, self._networks, self._hooks = primaries, networks, hooks
        tasks.register_undo(UnlockCopies, self._unlock)

    async def plan(self, order: Order, *, ends_tests: bool = False) -> Arrived:
        notes: list[str] = []
        found = await self._inspect(order, order.copies, ends_tests=ends_tests)
        found = await self._with_networks(found, notes, dry_run=True)
        plan = await self._judge([one for one in found if not one.refusal])
        outcomes = [
            one.plan().model_copy(update={"lacks": one.arriving and lacks_of(one.id, plan)})
            for one in found
        ]
        return Arrived(outcomes, notes, plan)

    async def _judge(self, coming: Sequence[Finding]) -> responses.Plan:
        arrivals = [
            Arrival(PlacedVm(vm, one.start_on or one.node, one.outcome().node), one.ports)
            for one in coming
            if (vm := one.arriving)
        ]
        unknown = [
            f"cannot tell what {one.name} lacks here: {one.node_name} runs an earlier release"
            for one in coming
            if one.arriving is None
        ]
        return await plan_losses(self._hooks, change_of_arrival(arrivals)._replace(unknown=unknown))

    async def _inspect(
        self, order: Order, copies: Sequence[Copy], *, ends_tests: bool
    ) -> list[Finding]:
        request = Inspect(
            keys=(),
            at=order.at,
            running=order.running,
            ends_tests=ends_tests,
            is_partners=order.is_whole,
            rounds=order.rounds or {},
            maps=order.maps,
        )
        return await self._inspector.inspect(copies, request)

    async def _with_networks(
        self, found: list[Finding], notes: list[str], *, dry_run: bool
    ) -> list[Finding]:
        """Create the missing networks, and refuse the VMs of those that cannot be."""
        errors = {}
        for name, request in {n.name: n for one in found for n in one.missing_networks}.items():
            try:
                await (self._networks.check_new if dry_run else self._networks.create)(request)
            except VmError as exc:
                errors[name] = str(exc)
            else:
                verb = "will be created" if dry_run else "was created"
                notes.append(f"network {name} {verb} with {' and '.join(request.subnets)}")

        def judged(one: Finding) -> Finding:
            why = "; ".join(errors[n.name] for n in one.missing_networks if n.name in errors)
            return one.model_copy(update={"refusal": why}) if why else one

        return [*map(judged, found)]

    async def wait_for_holders(self, copies: Sequence[Copy]) -> None:
        """After a power cut, they may start later than this node."""
        with trio.move_on_after(START_SECONDS):
            while not all(map(self._copies.is_holder_up, copies)):  # noqa: ASYNC110 - no event
                await trio.sleep(POLL_SECONDS)

    async def bring(self, task: TaskContext, order: Order) -> Arrived:
        """Install and start the VMs. Raises NovaCronError only if none has come."""
        notes: list[str] = []
        keys = tuple(copy.key for copy in order.copies)
        await task.record_undo(UnlockCopies(keys=keys))
        task.progress("checking the copies")
        found = await self._with_networks(await self._lock(order), notes, dry_run=False)
        outcomes = {one.id: one.plan() if order.is_whole else one.outcome() for one in found}
        coming = [one for one in found if outcomes[one.id].state != "failed"]
        plan = await self._judge(() if order.is_whole else coming)  # A switch has had its check.
        if not order.is_whole or len(coming) == len(found):
            await self._install(task, order, coming, outcomes)
        await self._unlock(UnlockCopies(keys=keys))
        created = [id for id, one in outcomes.items() if one.state != "failed"]
        await self._wait_started(task, order.token, outcomes)
        await self._record_arrival(created, order.token)
        absent = outcomes.keys() - created
        plan["effects"] = [one for one in plan["effects"] if one["vm_id"] not in absent]
        return Arrived([*outcomes.values()], notes, plan)

    async def _lock(self, order: Order) -> list[Finding]:
        locked, lost = [], []
        for copy in order.copies:
            try:
                locked.append(await self._copies.lock(copy.key, locks.during_arrival(copy)))
            except VmError as exc:
                lost.append(refused(copy, exc))
        return [*lost, *await self._inspect(order, locked, ends_tests=True)]

    async def _install(
        self, task: TaskContext, order: Order, coming: list[Finding], outcomes: dict[VmId, Outcome]
    ) -> None:
        await self._steps.will_use(task, [one.holder for one in coming])
        parent, paused = self._steps.parent(task), dict[str, Running]()

        async def prepare(one: Finding) -> None:
            step = InstallStep(
                vm=one.id,
                name=one.name,
                parent=parent,
                key=one.key,
                round=one.round,
                token=order.token,
                runs=one.runs,
                protects_back=order.protects_back,
                maps=order.maps,
            )
            try:
                running = await self._steps.begin(task, one.holder, step)
                report = await self._steps.wait(running)
            except NovaCronError as exc:
                outcomes[one.id] = one.outcome(str(exc))
            else:
                paused[one.id] = running
                outcomes[one.id] = outcomes[one.id].noting(report["notes"])
                task.progress("creating the disks", len(paused), len(coming), "VMs")

        async def release(one: Finding) -> None:
            try:
                result = await self._steps.finish(paused.pop(one.id))
            except NovaCronError as exc:
                outcomes[one.id] = one.outcome(str(exc))
            else:
                outcomes[one.id] = outcomes[one.id].noting([result.get("warning", "")])

        async def is_missing(one: Finding) -> bool:
            if outcomes[one.id].state == "failed":
                await self._primaries.cluster.refresh()
            if outcomes[one.id].state == "failed" and one.id in self._primaries.cluster.view(VMS):
                outcomes[one.id] = one.outcome()  # Only the holder's answer was lost.
            return outcomes[one.id].state == "failed"

        async def finish(one: Finding) -> None:
            await release(one)
            if order.is_whole and await is_missing(one):
                # The other site gives the VM up, so it must come even if its holder restarts.
                await self.wait_for_holders([copy for copy in order.copies if copy.key == one.key])
                outcomes[one.id] = one.outcome()
                await prepare(one)
                if one.id in paused:
                    await release(one)
            if await is_missing(one):
                advice = f"it belongs to this site now, so run: novacron site promote {one.name}"
                outcomes[one.id] = one.outcome(f"{outcomes[one.id].why}; {advice}")

        await for_each(coming, prepare)
        ready = [one for one in coming if one.id in paused]
        if order.is_whole and len(ready) < len(coming):
            await for_each({one.node for one in ready}, lambda id: self._steps.end(id, parent.task))
            return
        before = prerequisites([one.candidate for one in ready if one.runs])
        await order.decide({one.id: _record(one, order.token, before) for one in ready})
        await for_each(ready, finish)
        for one in ready:
            if outcomes[one.id].state == "failed":  # The others must not wait for it.
                await self._primaries.change(
                    one.id, lambda old: old and old.model_copy(update={"start_after": None})
                )

    async def _record_arrival(self, ids: list[VmId], token: str) -> None:
        """Without it, a later promotion would take a deleted VM for one that has failed to come."""

        def arrived(id: str, old: Primary | None) -> Primary:
            assert old is not None
            return old.model_copy(update={"has_arrived": True}) if old.token == token else old

        ids = [id for id in ids if (one := self._primaries.of(id)) and one.token == token]
        with contextlib.suppress(StateError):  # The VMs are here nevertheless.
            for first in range(0, len(ids), MAX_SWITCHED_VMS):
                await self._primaries.change_all(ids[first : first + MAX_SWITCHED_VMS], arrived)

    async def _wait_started(
        self, task: TaskContext, token: str, outcomes: dict[VmId, Outcome]
    ) -> None:
        starting = {
            id
            for id, one in outcomes.items()
            if one.state == "running"
            and (record := self._primaries.of(id))
            and record.token == token
        }
        outcomes |= await self.wait_started(task, [outcomes[id] for id in starting])

    async def wait_started(
        self, task: TaskContext, starting: Collection[Outcome]
    ) -> dict[VmId, Outcome]:
        """Wait for the nodes, which start the VMs in order by their records."""
        waiting, found = {one.id: one for one in starting}, dict[VmId, Outcome]()
        deadline = trio.current_time() + START_SECONDS
        while waiting:
            task.progress("starting the VMs", len(found), len(starting), "VMs")
            await trio.sleep(POLL_SECONDS)
            for id in list(waiting):
                record, why = (
                    self._primaries.of(id),
                    "it has not started yet; see `novacron vm list`",
                )
                if record is not None and record.start_after is None:
                    why, deadline = record.start_error, trio.current_time() + START_SECONDS
                elif trio.current_time() < deadline:
                    continue
                failure = {"state": "failed", "why": f"it is here, but stopped: {why}"}
                found[id] = waiting.pop(id).model_copy(update=failure if why else {})
        return found

    async def _unlock(self, undo: UnlockCopies) -> None:
        for key in undo.keys:
            with contextlib.suppress(VmNotFoundError):
                await self._copies.unlock(key)


def _record(one: Finding, token: str, before: dict[str, tuple[str, ...]]) -> Primary:
    """Return the record of a VM that has come, still without its generation."""
    return Primary(
        generation=0,
        name=one.name,
        since=clock.wall(),
        token=token,
        round=one.round,
        start_after=before.get(one.id),
        start_on=one.start_on,
    )
