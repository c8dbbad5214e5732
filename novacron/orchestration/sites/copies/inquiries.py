"""Answers a partner that asks whether this site still has its latest rounds."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.copies import rules
from novacron.orchestration.sites.copies.directory import CopyDirectory, holder_lost_error
from novacron.orchestration.sites.copies.holder import Holder
from novacron.orchestration.sites.copies.messages import (
    CONFIRM,
    LATEST,
    MAX_TEXT_CHARACTERS,
    CopyFinding,
    CopyFindings,
    HolderInquiry,
    Inquiry,
)
from novacron.orchestration.sites.copies.records import COPIES, Copy, copy_key
from novacron.orchestration.sites.pairing.site_peers import SiteCaller, Sites
from novacron.units import VmId

HOLDER_SECONDS: Final = 10.0
"""Less than the partner waits, so that one slow holder puts only its own copies in doubt."""


class Inquiries:
    def __init__(
        self, context: NodeContext, sites: Sites, holder: Holder, directory: CopyDirectory
    ) -> None:
        self._own, self._peers, self._cluster = context.own, context.peers, context.cluster
        self._holder, self._directory = holder, directory
        sites.serve(CONFIRM, self._confirm)
        LATEST.serve(context.peers, lambda node, inquiry: self._look_up(inquiry))

    async def _confirm(self, caller: SiteCaller, inquiry: Inquiry) -> CopyFindings:
        pairing, by_holder = caller.pairing, defaultdict[str, list[Copy]](list)
        found = dict.fromkeys(inquiry.rounds, CopyFinding())
        for vm_id, round_id in inquiry.rounds.items():
            if copy := await self._record(copy_key(pairing.id, vm_id), round_id):
                by_holder[copy.holder].append(copy)

        async def ask(copies: Sequence[Copy]) -> None:
            held = await self._ask_holder(copies, inquiry)
            for copy in copies:
                primary = self._cluster.view(PRIMARIES).get(copy.vm_id)
                grant = rules.missing_grant(pairing, copy, primary)
                recorded = {
                    "has_ended": copy.ended_at is not None,
                    "missing_grant": grant.why,
                    "lacks_grant": grant.is_fault,
                }
                found[copy.vm_id] = held[copy.vm_id].model_copy(update=recorded)

        async with trio.open_nursery() as nursery:
            for copies in by_holder.values():
                nursery.start_soon(ask, copies)
        return CopyFindings(copies=found)

    async def _record(self, key: str, round_id: str) -> Copy | None:
        copy = self._cluster.view(COPIES).get(key)
        if copy is None or copy.latest_round != round_id:  # This node's view may be behind.
            copy, _ = await (await self._cluster.start()).read(COPIES, key)
        return None if copy is None or copy.discarded else copy

    async def _ask_holder(
        self, copies: Sequence[Copy], inquiry: Inquiry
    ) -> Mapping[VmId, CopyFinding]:
        first, rounds = copies[0], {copy.vm_id: inquiry.rounds[copy.vm_id] for copy in copies}
        request = HolderInquiry(pairing=first.pairing, rounds=rounds)
        try:
            with trio.move_on_after(HOLDER_SECONDS):
                if first.holder == self._own.id:
                    return (await self._look_up(request)).copies
                if self._directory.is_holder_up(first):
                    return (await LATEST.call(self._peers, first.holder, request)).copies
        except UnknownRequestError:
            # A holder of release b6d326f0 compares its records with its files every five minutes.
            # It records a round only after the commit, so a missing one may be yet to come.
            pending = CopyFinding(fault=f"its holder {first.holder_name} has recorded no round")
            return {
                copy.vm_id: CopyFinding(round=copy.latest_round) if copy.rounds else pending
                for copy in copies
            }
        except NetworkError:
            pass
        except NovaCronError as exc:
            return dict.fromkeys(rounds, unchecked(exc))
        return {copy.vm_id: unchecked(holder_lost_error(copy)) for copy in copies}

    async def _look_up(self, inquiry: HolderInquiry) -> CopyFindings:
        found = {}
        for vm_id, round_id in inquiry.rounds.items():
            try:
                key = copy_key(inquiry.pairing, vm_id)
                found[vm_id] = CopyFinding(round=await self._holder.latest_round(key, round_id))
            except NovaCronError as exc:
                found[vm_id] = unchecked(exc)
        return CopyFindings(copies=found)


def unchecked(error: NovaCronError) -> CopyFinding:
    return CopyFinding(fault=str(error)[:MAX_TEXT_CHARACTERS])
