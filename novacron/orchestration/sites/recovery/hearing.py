"""Asks the other sites which VMs they have taken, and tells them the same."""

from __future__ import annotations

import contextlib
import hashlib
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.migration import messages as migration
from novacron.orchestration.sites.copies import locks, rules
from novacron.orchestration.sites.copies.records import COPIES, Copy, copy_key
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, SiteCaller, Sites
from novacron.orchestration.sites.protection.records import PROGRESS
from novacron.orchestration.sites.recovery import core, messages
from novacron.orchestration.sites.recovery.core import Claim
from novacron.orchestration.sites.recovery.primaries import Primaries, check_may_start, site_name
from novacron.pacing import clock
from novacron.pacing.retry import RetryPolicy
from novacron.units import VmId
from novacron.vm.errors import VmError, VmInvalidError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.sites")

ASK_INTERVAL_SECONDS: Final = 10.0
ANSWER_SECONDS: Final = 10.0
PROBE_SECONDS: Final = 3.0
FIRST_ANSWER_SECONDS: Final = 15.0
"""After a node's start, how long a protected VM's start waits for the other site's answer."""
REDIAL_SECONDS: Final = 10.0
"""How much longer it waits at a site that only listens: the other site's pause between attempts."""


class Hearing:
    """Every node asks, so that one without a quorum still stops what another site has promoted."""

    def __init__(self, primaries: Primaries, sites: Sites) -> None:
        self.primaries = primaries
        self._cluster = primaries.cluster
        self._sites = sites
        self.on_unsaved: list[Callable[[str], None]] = []
        self.on_return: list[Callable[[str], None]] = []
        """Called with a pairing whose site answers after it has not."""
        self._silent: set[str] = set()
        self._answers: dict[str, messages.Claims] = {}
        self._answered: defaultdict[str, trio.Event] = defaultdict(trio.Event)
        self._patient_until = trio.current_time() + FIRST_ANSWER_SECONDS
        self.controller = Controller(
            "ask the other sites which VMs they run",
            self._ask_regularly,
            keys=self._paired,
            watches=[self._cluster.watch(PAIRINGS, lambda key: self._paired())],
            workers=UNLIMITED,
            retry=RetryPolicy(delay=2.0, factor=1),
            expected=(NetworkError, StateError, VmError),
        )
        sites.serve(messages.ASK, self._tell)
        sites.serve(messages.ANNOUNCE, self._note_change)
        sites.serve(messages.WITHDRAW, self._withdraw)

    def _paired(self) -> list[str]:
        return [one.id for one in self._cluster.view(PAIRINGS).values() if one.state == "paired"]

    async def check_start(self, vm: Vm) -> None:
        """Raise VmConflictError if another site runs the VM, or may."""
        progress = self._cluster.view(PROGRESS)
        pairings = [one for one in self._paired() if copy_key(one, vm.id) in progress]
        for pairing in pairings:
            is_dialed = bool(self._sites.pairing(pairing).addresses)
            with trio.move_on_at(self._patient_until + (0 if is_dialed else REDIAL_SECONDS)):
                await self._answered[pairing].wait()
        if pairings or self.primaries.of(vm.id):
            await self.primaries.refresh(vm.id)
        check_may_start(self._cluster, self.primaries.of(vm.id), vm)

    async def _ask_regularly(self, pairing: str) -> float | None:
        if pairing not in self._paired():
            return None
        try:
            await self.ask(pairing)
        except NetworkError:
            self._silent.add(pairing)
            raise
        if pairing in self._silent:
            self._silent.remove(pairing)
            for notify in self.on_return:
                notify(pairing)
        return ASK_INTERVAL_SECONDS

    async def ask(self, pairing: str, within: float = ANSWER_SECONDS) -> None:
        """Learn what the site has taken. Raises NovaCronError."""
        last = self._answers.get(pairing)
        question = messages.Question(known=last.digest if last else "")
        peers = self._sites.peers(pairing)
        answer = await messages.ASK.call(peers, ANY_NODE, question, timeout_seconds=within)
        if last is None or answer.digest != last.digest:
            last = self._answers[pairing] = answer
        news = {id: one for id, one in last.claims.items() if self._note(pairing, id, one)}
        self._answered[pairing].set()
        for id, claim in news.items():
            await self.hear(pairing, id, claim)

    async def answers(self, pairing: str) -> bool:
        """Return whether the site is alive. One that is slow, but stays connected, is."""
        if pairing not in self._paired():
            return False
        # A link that has just been cut counts as connected until its pings are missed, and then
        # until the next survey of the nodes that relay. The attempts outlast both.
        for seconds in (PROBE_SECONDS, ANSWER_SECONDS, ANSWER_SECONDS):
            with trio.move_on_after(seconds), contextlib.suppress(NovaCronError):
                await self.ask(pairing, seconds)
                return True
            if not self._sites.peers(pairing).status().is_reachable:
                return False
        return True

    def _note(self, pairing: str, id: VmId, claim: Claim) -> bool:
        """Return whether *claim* is news, and obey a loss before it is saved."""
        old = self.primaries.all().get(id)
        new = self._after(pairing, id, claim, old)
        if new is None or new == old:
            self.primaries.unsaved.pop(id, None)
            return False
        if not new.is_here:
            self.primaries.unsaved[id] = new
            for notify in self.on_unsaved:
                notify(id)
        return True

    def _after(self, pairing: str, id: VmId, claim: Claim, old: Primary | None) -> Primary | None:
        """A site has a say only about the VMs that it was given, or is sent copies of."""
        try:
            _check_generations(claim, old)
        except VmInvalidError:
            return old  # Its claims about other VMs still count.
        progress = self._cluster.view(PROGRESS).get(copy_key(pairing, id))
        if old is None:
            if progress is None:
                return None
            new = core.heard(core.unmoved(progress.name), pairing, claim, clock.wall())
            return new if new.generation else None
        is_offered = old.handover is not None and old.handover.pairing == pairing
        has_say = (progress is not None or is_offered) if old.is_here else old.pairing == pairing
        return core.heard(old, pairing, claim, clock.wall()) if has_say else old

    async def hear(self, pairing: str, id: VmId, claim: Claim) -> Primary | None:
        before = self.primaries.all().get(id)
        record = await self.primaries.change(id, partial(self._after, pairing, id, claim))
        self.primaries.unsaved.pop(id, None)
        if record is not None and not record.is_here and (before is None or before.is_here):
            outdated = {
                key
                for key, copy in self._cluster.view(COPIES).items()
                if copy.vm_id == id and locks.after_departure(copy, pairing) != copy
            }
            for key in outdated | {copy_key(pairing, id)}:
                self._cluster.publish(COPIES, key, partial(self._left_behind, pairing))
        was_kept = before is None or (before.is_here and before.handover is None)
        if record is not None and not record.is_here and was_kept:
            site = site_name(self._cluster, pairing)
            log.warning("site %s has promoted the VM's copy", site, extra={"vm": record.name})
        return record

    def _left_behind(self, pairing: str, copy: Copy | None) -> Copy | None:
        record = self.primaries.of(copy.vm_id) if copy else None
        is_away = record is not None and not record.is_here
        return locks.after_departure(copy, pairing) if copy and is_away else copy

    async def settle(self, id: VmId, token: str) -> Primary | None:
        """End the switch *token* of a VM: it stays here unless the other site has taken it.

        Raises NovaCronError if it was offered, and that site does not answer.
        """
        record = await self.primaries.change(
            id, lambda old: old and core.called_off(old, token, clock.wall())
        )
        if record is None or (handover := record.handover) is None or handover.token != token:
            return record
        peers = self._sites.peers(handover.pairing)
        if handover.destination:
            request = migration.MigrationRef(move=token, id=id)
            response = await migration.WITHDRAW.call(
                peers, handover.destination, request, timeout_seconds=ANSWER_SECONDS
            )
            claim = core.answer(record, is_taken=response.taken)
        else:
            withdrawal = messages.Withdrawal(id=id, offer=core.answer(record, is_taken=False))
            claim = await messages.WITHDRAW.call(
                peers, ANY_NODE, withdrawal, timeout_seconds=ANSWER_SECONDS
            )
        return await self.hear(handover.pairing, id, claim)

    async def announce(self, pairings: Iterable[str]) -> None:
        """Have the sites ask now. One that is not reached asks when it returns."""
        for pairing in pairings:
            with trio.move_on_after(PROBE_SECONDS), contextlib.suppress(NovaCronError):
                await messages.ANNOUNCE.call(self._sites.peers(pairing), ANY_NODE, Empty())

    async def _note_change(self, caller: SiteCaller, request: Empty) -> Empty:
        self.controller.enqueue(caller.pairing.id)
        return Empty()

    async def _tell(self, caller: SiteCaller, question: messages.Question) -> messages.Claims:
        pairing = caller.pairing.id
        claims = {
            id: core.claim_for(record, pairing)
            for id, record in sorted(self.primaries.all().items())
            if pairing in record.sites
        }
        answer = messages.Claims(claims=claims)
        digest = hashlib.sha256(answer.model_dump_json().encode()).hexdigest()
        return messages.Claims(digest=digest, claims={} if digest == question.known else claims)

    async def _withdraw(self, caller: SiteCaller, request: messages.Withdrawal) -> Claim:
        pairing, offer = caller.pairing.id, request.offer
        copy, _ = await (await self._cluster.start()).read(COPIES, copy_key(pairing, request.id))

        def withdraw(old: Primary | None) -> Primary | None:
            if copy is None:
                return old
            rules.check_uncontested(caller.pairing, request.id, old, self._cluster.view(COPIES))
            rules.check_not_elsewhere(caller.pairing, old, self._sites.pairings())
            _check_generations(offer, old)
            return core.withdrawn(old, copy.name, pairing, offer, clock.wall())

        record = await self.primaries.change(request.id, withdraw)
        if record and (copy or (pairing in record.sites and record.pairing != pairing)):
            return core.claim_for(record, pairing)
        # Without a copy it cannot be taken, and a later copy has the offer's generation.
        return offer.model_copy(update={"is_yours": True})


def _check_generations(claim: Claim, record: Primary | None) -> None:
    rules.check_generation(max(claim.generation, claim.installed), record, clock.wall())
