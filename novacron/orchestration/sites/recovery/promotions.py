"""``site promote``: runs another site's VMs here, without asking it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from functools import partial

from novacron.files.stored import new_id
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.host import Host
from novacron.orchestration.sites.copies.records import Copy
from novacron.orchestration.sites.recovery import core
from novacron.orchestration.sites.recovery.arrivals import Arrivals, Order
from novacron.orchestration.sites.recovery.chooser import Chosen, CopyChooser, maps_of, subject_of
from novacron.orchestration.sites.recovery.eligibility import Doubt
from novacron.orchestration.sites.recovery.hearing import Hearing
from novacron.orchestration.sites.recovery.messages import (
    MAX_SWITCHED_VMS,
    Outcome,
    result_of,
    with_plan,
)
from novacron.orchestration.sites.recovery.primaries import Primaries, site_name
from novacron.orchestration.sites.recovery.requests import PromoteSiteCopies
from novacron.orchestration.sites.recovery.search import PartnerSearch
from novacron.pacing import clock
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmInvalidError


class PromoteTask(TaskArguments):
    KIND = "site.promote"
    TRAITS = Traits(
        title="Promoting {}",
        report="site recovery",
        resource=None,
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="the move between sites",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    request: PromoteSiteCopies


class Promotions:
    def __init__(
        self,
        host: Host,
        chooser: CopyChooser,
        arrivals: Arrivals,
        primaries: Primaries,
        hearing: Hearing,
        search: PartnerSearch,
    ) -> None:
        self._tasks, self._chooser, self._arrivals = host.tasks, chooser, arrivals
        self._primaries, self._hearing, self._search = primaries, hearing, search
        host.tasks.register(PromoteTask, self._run)

    async def promote(self, request: PromoteSiteCopies, caller: str) -> Task:
        await self._chooser.choose(request, with_offered=True)
        arguments = PromoteTask(request=request)
        return await self._tasks.enqueue(arguments, subject_of(request), caller=caller)

    async def _run(self, task: TaskContext, arguments: PromoteTask) -> None:
        request = arguments.request
        chosen = await self._chooser.choose(request, with_offered=True)
        if chosen.offered and request.at is not None:
            raise VmInvalidError(
                f"cannot promote {next(iter(chosen.offered.values())).name} with --at",
                why="this site still has the VM itself, and no round of it",
                remedy="omit --at",
            )
        task.progress("asking the other sites")
        elsewhere, silent = await self._search.find(_senders(chosen))
        chosen = _without_moved(chosen, elsewhere, force=request.force)
        if all(one.state == "skipped" for one in chosen.left_out):
            chosen.check_not_empty()
        chosen, warnings = await self._check_silent(request, chosen)
        pairings = {*_senders(chosen).values()}
        by_id = {copy.vm_id: copy for copy in chosen.copies}
        order = Order(
            chosen.copies,
            new_id(),
            partial(self._decide, by_id, pairings),
            request.at,
            maps=maps_of(request),
        )
        if request.force or request.at is not None:
            order = order._replace(protects_back=False)
        kept = [_kept(id, record) for id, record in chosen.offered.items()]
        if request.dry_run:
            outcomes, notes, plan = await self._arrivals.plan(order)
        else:
            for id in chosen.offered:
                await self._primaries.change(
                    id, lambda old: old and core.reclaimed(old, order.token, clock.wall())
                )
            outcomes, notes, plan = await self._arrivals.bring(task, order)
            started = await self._arrivals.wait_started(task, kept)
            kept = [*started.values()]
        if not order.protects_back:
            notes += self._advise_protection(by_id, outcomes)
        everything = chosen.report([*outcomes, *kept])
        result = result_of(everything, [*warnings, *silent, *notes], dry_run=request.dry_run)
        await task.commit(result=with_plan(result, plan))

    def _advise_protection(self, copies: dict[VmId, Copy], outcomes: list[Outcome]) -> list[str]:
        names = defaultdict(list)
        for one in (one for one in outcomes if one.state != "failed"):
            names[site_name(self._primaries.cluster, copies[one.id].pairing)].append(one.name)
        return [
            f"--at and --force add no protection at {site}, which could then stop the VMs; "
            f"once you trust it, run: novacron site protect {' '.join(sorted(vms))} --to {site}"
            for site, vms in names.items()
        ]

    async def _check_silent(
        self, request: PromoteSiteCopies, chosen: Chosen
    ) -> tuple[Chosen, list[str]]:
        """Leave out the VMs of the sites that answer. Raises VmConflictError if that is all VMs."""
        senders = _senders(chosen)
        # The other site has already lost a VM that an unfinished switch or promotion has taken.
        losing = {
            id: pairing
            for id, pairing in senders.items()
            if id in chosen.offered or not ((record := self._primaries.of(id)) and record.is_here)
        }
        errors = {
            pairing: _answers_error(site_name(self._primaries.cluster, pairing))
            for pairing in sorted({*losing.values()})
            if await self._hearing.answers(pairing)
        }
        if request.force or not errors:
            return chosen, []
        refused = [
            chosen.outcome(id, "failed", f"{error.why}; {error.remedy}")
            for id, pairing in losing.items()
            if (error := errors.get(pairing))
        ]
        if len(refused) < len(senders):
            return chosen.without(refused), []
        if not request.dry_run:
            raise next(iter(errors.values()))
        return chosen, [f"{error.why}; a promotion needs --force" for error in errors.values()]

    async def _decide(
        self, copies: dict[VmId, Copy], pairings: set[str], records: dict[VmId, Primary]
    ) -> None:
        def promote(id: VmId, old: Primary | None) -> Primary:
            copy = copies[id]
            return core.promoted(old, records[id], copy.pairing, copy.generation, clock.wall())

        ids = [*records]
        for first in range(0, len(ids), MAX_SWITCHED_VMS):
            await self._primaries.change_all(ids[first : first + MAX_SWITCHED_VMS], promote)
        # A site that is alive should stop its own VMs now, and not when it next asks.
        await self._hearing.announce(pairings)


def _senders(chosen: Chosen) -> dict[VmId, str]:
    """Return, by id, the pairing with the site that each VM is taken from."""
    offered = {id: one.handover.pairing for id, one in chosen.offered.items() if one.handover}
    return {copy.vm_id: copy.pairing for copy in chosen.copies} | offered


def _without_moved(chosen: Chosen, elsewhere: Mapping[VmId, str], *, force: bool) -> Chosen:
    """A third site does not hear of the promotion, and so never stops its VM.

    That is why --force, which may be meant for the sender, overrules it only for a named VM.
    """
    moved = {id: doubt.why for id, doubt in chosen.doubts.items() if doubt.has_moved}
    moved |= {id: f"site {site} has the VM" for id, site in elsewhere.items()}
    doubts, refused = dict(chosen.doubts), []
    for id, why in moved.items():
        if force and id in chosen.named:
            doubts[id] = Doubt(f"{why}, and nothing stops it there; delete one of the two")
        else:
            advice = f"{why}; to start it here as well, from older data, name it and add --force"
            refused.append(
                chosen.outcome(id, "failed" if id in chosen.named else "skipped", advice)
            )
    return chosen._replace(doubts=doubts).without(refused)


def _answers_error(site: str) -> VmConflictError:
    return VmConflictError(
        "cannot promote the copies",
        why=f"site {site} answers, and would power the VMs off and lose their latest writes",
        remedy=f"run `novacron site switch` at {site}, which loses nothing, or add --force",
    )


def _kept(id: str, record: Primary) -> Outcome:
    runs = record.handover is not None and record.handover.was_running
    note = "it stays here, with its own disks"
    return Outcome(id=id, name=record.name, state="running" if runs else "stopped", notes=(note,))
