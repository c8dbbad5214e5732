"""``site switch``: the side of the site that gives its VMs away."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.frame.peers import Node, PeerStartingError
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import Handover, Primary
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.task_plans import plan_losses
from novacron.orchestration.nodes.past_vms import past_names_among
from novacron.orchestration.nodes.remote_tasks import Patience, follow_task
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.census import away_vms
from novacron.orchestration.sites.copies.messages import LIST, OfCopy
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, Sites
from novacron.orchestration.sites.protection.records import PROTECTIONS, protections_of
from novacron.orchestration.sites.recovery import core, messages
from novacron.orchestration.sites.recovery.departure_steps import RoundStep, StopStep
from novacron.orchestration.sites.recovery.hearing import Hearing
from novacron.orchestration.sites.recovery.inspection import INSPECT_SECONDS
from novacron.orchestration.sites.recovery.messages import (
    MAX_SWITCHED_VMS,
    Answer,
    Offer,
    OfferedVm,
    Outcome,
    result_of,
    with_plan,
)
from novacron.orchestration.sites.recovery.primaries import Primaries, doubt_remedy
from novacron.orchestration.sites.recovery.requests import SwitchSite
from novacron.orchestration.sites.recovery.selection import Candidate, prerequisites, select
from novacron.orchestration.sites.recovery.site_changes import change_of_departure
from novacron.orchestration.sites.recovery.steps import SILENCE_SECONDS, NodeSteps, for_each
from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses

RETRY_SECONDS: Final = 1.0
CALL_SECONDS: Final = 20.0
ROUNDS_AT_ONCE: Final = 4


class SwitchTask(TaskArguments):
    KIND = "site.switch"
    TRAITS = Traits(
        title="Switching {}",
        report="site recovery",
        resource=None,
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="the move between sites",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    request: SwitchSite


class Leaving(Record):
    vm: Vm
    node: Node


class _Switch(Record):
    task: TaskContext
    request: SwitchSite
    site: Pairing
    vms: list[Leaving]
    offer: Offer

    @property
    def ids(self) -> list[VmId]:
        return [one.vm.id for one in self.vms]

    @property
    def what(self) -> str:
        return f"cannot switch to site {self.site.name}"


class Switches:
    """It records no undo step: any node settles a switch whose task is gone; see ``standby``."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        sites: Sites,
        steps: NodeSteps,
        primaries: Primaries,
        hearing: Hearing,
    ) -> None:
        self._host, self._context, self._sites = host, context, sites
        self._steps, self._primaries, self._hearing = steps, primaries, hearing
        host.tasks.register(SwitchTask, self._run)

    async def switch(self, request: SwitchSite, caller: str) -> Task:
        site, _ = await self._choose(request)
        subject = f"VMs to {site.name}"
        return await self._host.tasks.enqueue(SwitchTask(request=request), subject, caller=caller)

    async def plan(self, request: SwitchSite) -> Change:
        site, vms = await self._choose(request)
        change = change_of_departure([vm for vm, _ in vms], site.name, restarts=True)
        return change._replace(refine=partial(self._as_judged_by, site, vms))

    async def _as_judged_by(self, site: Pairing, vms: Sequence[Leaving]) -> Change:
        """Only *site* knows what its hosts and grants take from the VMs."""
        offer = Offer(token=new_id(), vms=_offered(vms))
        answer = await self._check_copied(site, vms, offer, is_real=False)
        _check_accepted(site, answer)
        notes = (f"{one.name}: {note}" for one in answer.vms for note in one.notes)
        return _judged(site, vms, answer)._replace(notes=[*notes])

    async def _choose(self, request: SwitchSite) -> tuple[Pairing, list[Leaving]]:
        cluster, local = self._context.cluster, self._host.inventory.vms
        await cluster.load()
        site, catalog = self._sites.pairing(request.site), cluster.view(VMS)
        known = {
            id: Candidate(id, one.name, one.spec.get("tags", ())) for id, one in catalog.items()
        }
        known |= {id: Candidate(id, vm.name, vm.tags) for id, vm in local.items()}
        # Another site runs those already, and they are about to go to the trash.
        staying = [
            one for id, one in known.items() if (self._primaries.of(id) or core.unmoved("")).is_here
        ]
        taken = past_names_among(self._host.inventory, cluster, request.vms)
        taken |= {vm.name for vm in away_vms(cluster).values()}
        ids = select(request, staying, "VM", taken)
        what = f"cannot switch to site {site.name}"
        if len(ids) > MAX_SWITCHED_VMS:
            raise VmInvalidError(
                what,
                why=f"{len(ids)} VMs are selected, and a switch takes at most {MAX_SWITCHED_VMS}",
                remedy="switch them in several groups",
            )
        vms = [self._locate(id, known[id].name) for id in ids]
        protections = cluster.view(PROTECTIONS).values()
        if unprotected := sorted(
            vm.name
            for vm, _ in vms
            if site.id not in protections_of(protections, vm.id, vm.name, vm.tags)
        ):
            raise VmConflictError(
                what,
                why=f"it gets no copies of {', '.join(unprotected)}",
                remedy=f"run `novacron site protect {' '.join(unprotected)} --to {site.name}` first",
            )
        up = {self._context.own.id, *self._context.peers.round_trips()}
        for vm, node in vms:
            if node.id not in up:
                raise VmUnavailableError(
                    what,
                    why=f"{vm.name} is on {node.name}, which is unreachable",
                    remedy=f"bring {node.name} back, or run `novacron site promote {vm.name} --force` at {site.name}",
                )
        return site, sorted(vms, key=lambda one: one.vm.name.lower())

    def _locate(self, id: VmId, name: str) -> Leaving:
        if vm := self._host.inventory.vms.get(id):
            return Leaving(vm, self._context.own)
        if record := self._context.cluster.view(VMS).get(id):
            return Leaving(record.vm(), Node(record.node, record.node_name))
        raise VmConflictError(
            f"cannot switch {name}",
            why="it has been deleted meanwhile",
            remedy="nothing was stopped; run the command again",
        )

    def _refreshed(self, switch: _Switch) -> _Switch:
        """Until the handover begins, which may take hours, the VMs start, stop and move."""
        vms = [self._locate(vm.id, vm.name) for vm, _ in switch.vms]
        return switch._replace(
            vms=vms, offer=switch.offer.model_copy(update={"vms": _offered(vms)})
        )

    async def _run(self, task: TaskContext, arguments: SwitchTask) -> None:
        request = arguments.request
        task.progress(f"asking site {request.site}")
        await self._hearing.ask(self._sites.pairing(request.site).id)
        site, vms = await self._choose(request)
        switch = _Switch(task, request, site, vms, Offer(token=new_id(), vms=_offered(vms)))
        answer = await self._check_copied(site, vms, switch.offer, is_real=not request.dry_run)
        notes = [*answer.notes, *self._notes(switch)]
        if request.dry_run:
            plan = await plan_losses(self._context.hooks, _judged(site, vms, answer))
            await task.commit(result=with_plan(result_of(answer.vms, notes, dry_run=True), plan))
            return
        await self._steps.will_use(task, [one.node for one in vms])
        # So that little is left for the round during which the VMs are down.
        await self._send_rounds(switch, "sending the changes")
        answer = await self._check(site, self._refreshed(switch).offer, is_real=True)
        switch = self._refreshed(switch)
        await self._steps.will_use(task, [one.node for one in switch.vms])
        notes = self._notes(switch)
        plan = await plan_losses(self._context.hooks, _judged(site, switch.vms, answer))
        await self._begin(switch)
        try:
            await self._shut_down(switch)
            rounds = await self._send_rounds(switch, "sending the last round")
            switch = await self._offer(switch, rounds)
            answer = await self._follow(switch, answer.node)
        except NovaCronError as exc:
            answer = Answer(node="", error=str(exc))
        await self._conclude(switch, answer, [*answer.notes, *notes], plan)

    def _notes(self, switch: _Switch) -> list[str]:
        grants = switch.site.grants
        if grants.admits_returns:
            return []
        return [
            f"to get the VMs back, run here: novacron site edit {switch.site.name}"
            + ("" if grants.storage_bytes else " --storage SIZE")
            + ("" if grants.may_start else " --may-start")
        ]

    async def _check_copied(
        self, site: Pairing, vms: Sequence[Leaving], offer: Offer, *, is_real: bool
    ) -> Answer:
        """Like :meth:`_check`, but without the VMs whose first round the switch has yet to send."""
        with contextlib.suppress(VmNotFoundError, VmConflictError):
            answer = await self._check(site, offer, is_real=is_real)
            if not result_of(answer.vms)["failed"]:
                return answer
        why = "it has no copy yet; the switch sends one first, and checks it then"
        unchecked = {
            vm.id: Outcome(id=vm.id, name=vm.name, state="skipped", why=why)
            for vm, _ in vms
            if await self._lacks_round(site, vm.id)
        }
        answer = Answer(node="")
        if rest := tuple(vm for vm in offer.vms if vm.id not in unchecked):
            offer = offer.model_copy(update={"vms": rest})
            answer = await self._check(site, offer, is_real=is_real)
        return answer.model_copy(update={"vms": (*answer.vms, *unchecked.values())})

    async def _lacks_round(self, site: Pairing, id: str) -> bool:
        try:
            kept = await LIST.call(self._sites.peers(site.id), ANY_NODE, OfCopy(vm_id=id))
        except VmNotFoundError:
            return True
        except VmUnavailableError:
            return False  # The check reports the lost holder.
        return not kept.rounds

    async def _check(self, site: Pairing, offer: Offer, *, is_real: bool) -> Answer:
        """Raises VmError, except in a dry run, if the other site could not run a VM."""
        offer, peers = offer.model_copy(update={"ends_tests": is_real}), self._sites.peers(site.id)
        answer = await messages.CHECK.call(peers, ANY_NODE, offer, timeout_seconds=INSPECT_SECONDS)
        if is_real:
            _check_accepted(site, answer)
        return answer

    async def _send_rounds(self, switch: _Switch, title: str) -> dict[str, str]:
        """Return the id of each VM's round."""
        task, parent, done = switch.task, self._steps.parent(switch.task), dict[str, str]()
        limiter = trio.CapacityLimiter(ROUNDS_AT_ONCE)

        async def send(one: Leaving) -> None:
            step = RoundStep(vm=one.vm.id, name=one.vm.name, parent=parent, pairing=switch.site.id)
            async with limiter:
                done[one.vm.id] = (await self._steps.run(task, one.node, step))["round"]
            task.progress(title, len(done), len(switch.vms), "VMs")

        task.progress(title, 0, len(switch.vms), "VMs")
        await for_each(switch.vms, send)
        return done

    async def _begin(self, switch: _Switch) -> None:
        vms = {vm.id: vm for vm, _ in switch.vms}
        before = _start_order([vm for vm in vms.values() if vm.wanted == "running"])

        def begin(id: str, old: Primary | None) -> Primary:
            handover = Handover(
                pairing=switch.site.id,
                token=switch.offer.token,
                node=self._context.own.id,
                task=switch.task.task.id,
                was_running=id in before,
                after=before.get(id, ()),
            )
            if (new := core.begun(old or core.unmoved(vms[id].name), handover)) is None:
                raise VmConflictError(
                    switch.what,
                    why=f"{vms[id].name} is part of another switch, or has left this site",
                    remedy="see `novacron task list` and `novacron site status`",
                )
            return new

        await self._primaries.change_all(switch.ids, begin)

    async def _shut_down(self, switch: _Switch) -> None:
        """Each VM stops before those that it needs."""
        task, request = switch.task, switch.request
        before = _start_order([vm for vm, _ in switch.vms])
        stopped = {id: trio.Event() for id in before}

        async def stop(one: Leaving) -> None:
            for id in (id for id, needed in before.items() if one.vm.id in needed):
                await stopped[id].wait()
            step = StopStep(
                vm=one.vm.id,
                name=one.vm.name,
                parent=self._steps.parent(task),
                token=switch.offer.token,
                timeout_seconds=request.timeout_seconds,
                force=request.force,
            )
            await self._steps.run(task, one.node, step)
            stopped[one.vm.id].set()

        task.progress("waiting for the guests to shut down")
        await for_each(switch.vms, stop)

    async def _offer(self, switch: _Switch, rounds: dict[str, str]) -> _Switch:
        """It names the *rounds*: a node that takes a VM over may send an older state later."""
        known = [vm.current_generation() for vm, _ in switch.vms]
        known += [record.generation for id in switch.ids if (record := self._primaries.of(id))]
        generation = core.later_generation(clock.wall(), *known)

        def offer(id: str, old: Primary | None) -> Primary:
            if old is None or (new := core.offered(old, switch.offer.token, generation)) is None:
                raise VmConflictError(switch.what, why="another node has called the switch off")
            return new

        await self._primaries.change_all(switch.ids, offer)
        vms = tuple(vm.model_copy(update={"round": rounds[vm.id]}) for vm in switch.offer.vms)
        changes = {"generation": generation, "vms": vms}
        return switch._replace(offer=switch.offer.model_copy(update=changes))

    async def _follow(self, switch: _Switch, node: str) -> Answer:
        peers, site = self._sites.peers(switch.site.id), switch.site.name

        async def take(previous: Answer | None) -> Answer:
            answer = await messages.TAKE.call(
                peers, node, switch.offer, timeout_seconds=CALL_SECONDS
            )
            if not answer.has_ended:
                switch.task.progress(f"at {site}: {answer.progress[:100] or 'waiting'}")
            return answer

        return await follow_task(
            take,
            lambda answer: answer.has_ended,
            Patience(SILENCE_SECONDS, RETRY_SECONDS, (NetworkError, PeerStartingError)),
            on_silence=lambda: switch.task.progress(f"waiting for site {site} to answer"),
        )

    async def _conclude(
        self, switch: _Switch, answer: Answer, notes: list[str], plan: responses.Plan
    ) -> None:
        """Only the other site's record decides, and not what its task has reported."""
        site, records = switch.site.name, {}
        problem = "; ".join(filter(None, [answer.error, *result_of(answer.vms)["failed"]]))
        try:
            for id in switch.ids:
                records[id] = await self._hearing.settle(id, switch.offer.token)
        except NovaCronError as exc:
            if not switch.offer.generation:
                raise
            names = " ".join(vm.name for vm, _ in switch.vms)
            raise VmUnavailableError(
                f"the switch to site {site} is undecided, and its VMs are stopped here",
                why=problem or str(exc),
                remedy=doubt_remedy(site, names),
            ) from exc
        left = {id for id, record in records.items() if record and not record.is_here}
        if not left:
            raise VmConflictError(
                switch.what,
                why=problem or "it has not taken the VMs",
                remedy="the VMs stay here, and those that ran start again; fix the cause, and run the command again",
            )
        reported = {one.id: one for one in answer.vms}
        unknown = f"it belongs to {site} now, but: {problem}; if `novacron vm list` there lacks it, run `novacron site promote` there"
        outcomes = [
            (reported.get(vm.id) or _failed(vm, unknown))
            if vm.id in left
            else _failed(vm, "it stays here")
            for vm, _ in switch.vms
        ]
        staying = {*switch.ids} - left
        plan["effects"] = [one for one in plan["effects"] if one["vm_id"] not in staying]
        await switch.task.commit(result=with_plan(result_of(outcomes, notes), plan))


def _judged(site: Pairing, vms: Sequence[Leaving], answer: Answer) -> Change:
    verdicts = {one.id: one.lacks for one in answer.vms}
    return change_of_departure([vm for vm, _ in vms], site.name, restarts=True, verdicts=verdicts)


def _check_accepted(site: Pairing, answer: Answer) -> None:
    if failures := result_of(answer.vms)["failed"]:
        raise VmConflictError(
            f"cannot switch to site {site.name}",
            why=f"there, {'; '.join(failures)}",
            remedy="nothing was stopped; fix that, and run the command again",
        )


def _offered(vms: Sequence[Leaving]) -> tuple[OfferedVm, ...]:
    return tuple(OfferedVm(id=vm.id, runs=vm.wanted == "running") for vm, _ in vms)


def _start_order(vms: Sequence[Vm]) -> dict[str, tuple[str, ...]]:
    return prerequisites([Candidate(vm.id, vm.name, after=vm.after) for vm in vms])


def _failed(vm: Vm, why: str) -> Outcome:
    return Outcome(id=vm.id, name=vm.name, state="failed", why=why)
