"""Answers a partner's calls about the VMs that it migrates here."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import encode_error
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.task_plans import plan_losses
from novacron.orchestration.migration.destination import MigrationDestination
from novacron.orchestration.migration.messages import (
    FOUND,
    PREPARE,
    TAKE,
    WITHDRAW,
    CheckResult,
    MigrationRef,
    OfferResponse,
    Refusal,
    WithdrawResponse,
)
from novacron.orchestration.migration.preflight import MigrationPreflight
from novacron.orchestration.sites.migration import messages
from novacron.orchestration.sites.migration.admission import (
    Admitted,
    SiteAdmission,
    SiteOrigin,
    receipt_of,
)
from novacron.orchestration.sites.migration.messages import Candidate, Choice, Fit, SiteOffer
from novacron.orchestration.sites.pairing.site_peers import SiteCaller, Sites
from novacron.orchestration.sites.recovery.offers import check_may_start_here
from novacron.orchestration.sites.recovery.site_changes import change_of_arrival, lacks_of
from novacron.orchestration.sites.recovery.steps import for_each
from novacron.vm.errors import VmConflictError, VmError

MAX_ARRIVALS: Final = 8
"""That one partner may have under way on a node."""
FIT_SECONDS: Final = 30.0


class Reception:
    """A migration belongs to the pairing: after a fail-over, another node withdraws it."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        sites: Sites,
        admission: SiteAdmission,
        destination: MigrationDestination,
    ) -> None:
        self._host, self._own, self._peers = host, context.own, context.peers
        self._hooks = context.hooks
        self._sites, self._admission, self._destination = sites, admission, destination
        self._turns: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """A partner's offers are examined one by one: each may start a QEMU, or take the last place."""
        sites.serve(messages.CHOOSE, self._choose)
        sites.serve(messages.OFFER, self._offer)
        sites.serve(PREPARE, lambda caller, body: destination.prepare(caller.pairing.id, body))
        sites.serve(FOUND, lambda caller, body: destination.count_found(caller.pairing.id, body))
        sites.serve(TAKE, lambda caller, body: destination.take(caller.pairing.id, body))
        sites.serve(WITHDRAW, self._withdraw)
        messages.FIT.serve(context.peers, self._fit)

    async def _offer(self, caller: SiteCaller, offered: SiteOffer) -> OfferResponse:
        origin = SiteOrigin(self._admission, caller.pairing, caller.node, offered)
        await self._destination.abort_stale_attempts(origin, offered.offer)
        async with self._turns[caller.pairing.id]:
            return await self._answer(caller, origin, offered)

    async def _answer(
        self, caller: SiteCaller, origin: SiteOrigin, offered: SiteOffer
    ) -> OfferResponse:
        pairing, destination = caller.pairing, self._destination
        try:
            if destination.count_arrivals(pairing.id) >= MAX_ARRIVALS:
                raise VmConflictError(
                    f"{self._own.name} takes no further migration from this site now",
                    why=f"{MAX_ARRIVALS} are under way",
                    remedy="try again when one has ended",
                )
            node_name = f"{pairing.name}/{caller.node.name}"
            admitted = await self._admission.examine(pairing, offered, node_name)
        except VmError as exc:
            if not offered.offer.report:
                raise
            refusal = Refusal.model_validate(encode_error(exc))
            return OfferResponse(checks=(CheckResult(part="site", text="", error=refusal),))
        plan = await plan_losses(self._hooks, change_of_arrival([admitted.arrival]))
        response = await destination.receive_offer(origin, admitted.offer)
        checks = (CheckResult(part="site", text=_summary(admitted)), *response.checks)
        notes = tuple(dict.fromkeys(admitted.adapted.notes))
        lacks = lacks_of(admitted.offer.machine.id, plan)
        return response.model_copy(update={"checks": checks, "notes": notes, "lacks": lacks})

    async def _withdraw(self, caller: SiteCaller, request: MigrationRef) -> WithdrawResponse:
        receipt = receipt_of(caller.pairing.id, request.move, request.id)
        return await self._destination.withdraw(caller.pairing.id, request, receipt)

    async def _choose(self, caller: SiteCaller, offered: SiteOffer) -> Choice:
        check_may_start_here(caller.pairing)
        candidate = Candidate(pairing=caller.pairing.id, offered=offered)
        fits = {self._own.id: await self._fit(self._own.id, candidate)}

        async def ask(node: str) -> None:
            with contextlib.suppress(NovaCronError):  # It is down, or runs an earlier release.
                fits[node] = await messages.FIT.call(
                    self._peers, node, candidate, timeout_seconds=FIT_SECONDS
                )

        def rank(node: str) -> tuple[bool, int, int]:
            return fits[node].refusal is None, fits[node].affinity, fits[node].free_bytes

        await for_each(self._peers.round_trips(), ask)
        return Choice(node=max(fits, key=rank))

    async def _fit(self, node: str, candidate: Candidate) -> Fit:
        host, pairing = self._host, self._sites.pairing(candidate.pairing)
        try:
            async with self._turns[pairing.id]:
                offer = (await self._admission.examine(pairing, candidate.offered, "")).offer
                checks = await MigrationPreflight(host).run(offer, self._admission.mapping(offer))
        except VmError as exc:
            return Fit(refusal=Refusal.model_validate(encode_error(exc)))
        vm, others = offer.machine, host.inventory.vms.values()
        near = sum(one.name in vm.near for one in others)
        away = sum(one.name in vm.away_from or vm.name in one.away_from for one in others)
        view = host.admission.view(host.power.running())
        return Fit(
            refusal=next((one.to_peer_message().error for one in checks if one.error), None),
            affinity=near - away,
            free_bytes=view["memory_limit_bytes"] - view["memory_committed_bytes"],
        )


def _summary(admitted: Admitted) -> str:
    vm, missing, notes = admitted.adapted
    networks = [
        f"network {nic.network}{' will be created' if nic.network in missing else ''}"
        for nic in vm.nics
        if nic.network
    ]
    return "; ".join(["granted", *networks, *dict.fromkeys(notes)])
