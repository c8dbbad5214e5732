"""The receiving site's side of a planned switch."""

from __future__ import annotations

from functools import partial
from typing import Final

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies import rules
from novacron.orchestration.sites.copies.records import COPIES, Copy, copy_key
from novacron.orchestration.sites.pairing.site_peers import SiteCaller, Sites
from novacron.orchestration.sites.recovery import core, messages
from novacron.orchestration.sites.recovery.arrivals import Arrivals, Order
from novacron.orchestration.sites.recovery.hearing import Hearing
from novacron.orchestration.sites.recovery.messages import Answer, Offer, Outcome, result_of
from novacron.pacing import clock
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import ENDED, TaskArguments
from novacron.tasks.traits import Traits
from novacron.units import VmId
from novacron.vm.errors import ProjectRuleError, VmConflictError, VmNotFoundError

WAIT_SECONDS: Final = 2.0
MAX_SWITCHES: Final = 4
"""That one partner may have under way on a node."""


class TakeTask(TaskArguments):
    KIND = "site.take"
    TRAITS = Traits(
        title="Taking over {}",
        report="site recovery",
        resource=None,
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="the move between sites",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    pairing: str
    offer: Offer


def check_may_start_here(pairing: Pairing) -> None:
    if not pairing.grants.may_start:
        raise ProjectRuleError(
            "the other site does not let this one start VMs",
            why="the pairing does not grant it",
            remedy=f"at that site, run: novacron site edit {pairing.name} --may-start",
        )


class Offers:
    def __init__(
        self, host: Host, own: Node, sites: Sites, arrivals: Arrivals, hearing: Hearing
    ) -> None:
        self._host, self._tasks, self._own = host, host.tasks, own
        self._sites, self._arrivals, self._hearing = sites, arrivals, hearing
        self._primaries = hearing.primaries
        host.tasks.register(TakeTask, self._run)
        sites.serve(messages.CHECK, self._check)
        sites.serve(messages.TAKE, self._take)

    async def _order(self, pairing: Pairing, offer: Offer) -> Order:
        check_may_start_here(pairing)
        collections, copies = await self._primaries.cluster.start(), {}
        for vm in offer.vms:
            copy, _ = await collections.read(COPIES, copy_key(pairing.id, vm.id))
            if copy is None or copy.discarded:
                raise VmNotFoundError(
                    f"the other site has no copy of VM {vm.id[:8]}",
                    remedy="wait for its first round; see `novacron site status`",
                    missing="site_copy",
                )
            record = await self._primaries.read(vm.id)
            rules.check_uncontested(pairing, vm.id, record, self._primaries.cluster.view(COPIES))
            rules.check_not_elsewhere(pairing, record, self._sites.pairings())
            rules.check_generation(offer.generation, record, clock.wall())
            copies[vm.id] = copy
        running = tuple(vm.id for vm in offer.vms if vm.runs)
        decide = partial(self._decide, offer, copies)
        rounds = {vm.id: vm.round for vm in offer.vms if vm.round}
        return Order(
            [*copies.values()], offer.token, decide, running=running, rounds=rounds, is_whole=True
        )

    async def _check(self, caller: SiteCaller, offer: Offer) -> Answer:
        order = await self._order(caller.pairing, offer)
        outcomes, notes, _ = await self._arrivals.plan(order, ends_tests=offer.ends_tests)
        return Answer(node=self._own.id, vms=tuple(outcomes), notes=tuple(notes))

    async def _take(self, caller: SiteCaller, offer: Offer) -> Answer:
        pairing = caller.pairing
        task_id = self._task_of(pairing.id, offer.token)
        if task_id is None:
            await self._order(pairing, offer)
            task_id = self._task_of(pairing.id, offer.token) or await self._enqueue(pairing, offer)
        view = self._tasks.view(task_id)
        view = await self._tasks.watch(task_id, view["version"], WAIT_SECONDS)
        error, result = view["error"], view["result"]
        why = error and ": ".join(filter(None, (error.get("what"), error.get("why"))))
        return Answer(
            node=self._own.id,
            has_ended=view["state"] in ENDED,
            progress=view["progress"]["text"],
            error=why or ("its task was cancelled" if view["state"] == "cancelled" else ""),
            vms=result.get("vms", ()),
            notes=result.get("notes", ()),
        )

    def _task_of(self, pairing: str, token: str) -> str | None:
        for view in (one for one in self._tasks.list() if one["kind"] == TakeTask.KIND):
            arguments = TakeTask.model_validate(self._tasks.matching(view["id"])[0].arguments)
            if (arguments.pairing, arguments.offer.token) == (pairing, token):
                return view["id"]
        return None

    async def _enqueue(self, pairing: Pairing, offer: Offer) -> str:
        caller = f"site:{pairing.name}"
        if (
            sum(
                task.caller == caller and task.kind == TakeTask.KIND
                for task in self._tasks.unfinished()
            )
            >= MAX_SWITCHES
        ):
            raise VmConflictError(
                "the other site takes no further switch now",
                why=f"{MAX_SWITCHES} are under way",
                remedy="try again when one has ended",
            )
        arguments, subject = TakeTask(pairing=pairing.id, offer=offer), f"VMs of {pairing.name}"
        # It resumes: this site may have taken the VMs, which then must get their disks.
        return (await self._tasks.enqueue(arguments, subject, caller=caller, resumes=True)).id

    async def _run(self, task: TaskContext, arguments: TakeTask) -> None:
        offer = arguments.offer
        order = await self._order(self._sites.pairing(arguments.pairing), offer)
        if task.task.attempts > 1:
            await self._arrivals.wait_for_holders(order.copies)
        done = [one for copy in order.copies if (one := await self._installed(copy, offer))]
        rest = [copy for copy in order.copies if all(one.id != copy.vm_id for one in done)]
        outcomes, notes, _ = await self._arrivals.bring(task, order._replace(copies=rest))
        started = await self._arrivals.wait_started(task, done)
        await task.commit(result=result_of([*outcomes, *started.values()], notes))

    async def _installed(self, copy: Copy, offer: Offer) -> Outcome | None:
        """Return the outcome of a VM that an interrupted attempt has installed."""
        id, record = copy.vm_id, await self._primaries.read(copy.vm_id)
        await self._primaries.cluster.refresh()
        exists = id in self._host.inventory.vms or id in self._primaries.cluster.view(VMS)
        if record is None or not record.is_here or record.token != offer.token or not exists:
            return None
        runs = any(vm.runs for vm in offer.vms if vm.id == id)
        state: Final = "running" if runs else "stopped"
        return Outcome(id=id, name=copy.name, node=copy.holder_name, state=state)

    async def _decide(
        self, offer: Offer, copies: dict[VmId, Copy], records: dict[VmId, Primary]
    ) -> None:
        def take(id: VmId, old: Primary | None) -> Primary:
            copy = copies[id]
            new = core.taken(old, records[id], copy.pairing, offer.generation)
            if new is None or offer.generation <= copy.generation:
                raise VmConflictError(
                    f"{copy.name} was not switched", why="the offer has been withdrawn or overtaken"
                )
            return new

        if records:
            await self._primaries.change_all([*records], take)
            # Or it would refuse the first rounds back, as those of its own VMs.
            await self._hearing.announce({copy.pairing for copy in copies.values()})
