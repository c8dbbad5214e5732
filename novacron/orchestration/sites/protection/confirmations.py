"""Asks each site whether it still has the latest rounds of this node's VMs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.sites.copies.inquiries import unchecked
from novacron.orchestration.sites.copies.messages import (
    CONFIRM,
    LIST,
    CopyFinding,
    Inquiry,
    OfCopy,
)
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, Sites
from novacron.orchestration.sites.protection.sender import Sender
from novacron.units import VmId
from novacron.vm.errors import VmError, VmNotFoundError

INTERVAL_SECONDS: Final = 10.0
ANSWER_SECONDS: Final = 15.0
LISTING_INTERVAL_SECONDS: Final = 40.0
"""For a site of release b6d326f0, which can only list all rounds of one copy at a time."""
COPIES_PER_CALL: Final = 500


class Confirmations:
    def __init__(self, cluster: ClusterRecords, sites: Sites, sender: Sender) -> None:
        self._sites, self._sender = sites, sender
        self.controller = Controller(
            "ask the other sites for their copies",
            self.ask,
            keys=self._pairings,
            watches=[cluster.watch(PAIRINGS, lambda key: self._pairings())],
            after=cluster.wait_started,
            workers=UNLIMITED,
        )

    def _pairings(self) -> dict[str, Pairing]:
        return {pairing.id: pairing for pairing in self._sites.pairings()}

    async def ask(self, pairing_id: str) -> float | None:
        """Give the sender a finding for each copy. Returns the seconds until the next time."""
        if (pairing := self._pairings().get(pairing_id)) is None:
            return None
        pending, interval = self._sender.latest_rounds(pairing_id), INTERVAL_SECONDS

        def note(vm_id: VmId, finding: CopyFinding) -> None:
            self._sender.note_finding(pairing, vm_id, pending.pop(vm_id), finding)

        try:
            while some := dict([*pending.items()][:COPIES_PER_CALL]):
                try:
                    for vm_id, finding in (await self._confirm(pairing, some)).items():
                        note(vm_id, finding)
                except UnknownRequestError:
                    interval = LISTING_INTERVAL_SECONDS
                    for vm_id in some:
                        note(vm_id, await self._list(pairing, vm_id))
        except NovaCronError as exc:
            for vm_id in [*pending]:
                note(vm_id, unchecked(exc))
        return interval

    async def _confirm(
        self, pairing: Pairing, rounds: dict[VmId, str]
    ) -> Mapping[VmId, CopyFinding]:
        peers, inquiry = self._sites.peers(pairing.id), Inquiry(rounds=rounds)
        found = await CONFIRM.call(peers, ANY_NODE, inquiry, timeout_seconds=ANSWER_SECONDS)
        return {vm_id: found.copies.get(vm_id, CopyFinding()) for vm_id in rounds}

    async def _list(self, pairing: Pairing, vm_id: VmId) -> CopyFinding:
        peers, request = self._sites.peers(pairing.id), OfCopy(vm_id=vm_id)
        try:
            kept = await LIST.call(peers, ANY_NODE, request, timeout_seconds=ANSWER_SECONDS)
        except VmNotFoundError:
            return CopyFinding()
        except VmError as exc:
            return unchecked(exc)
        return CopyFinding(round=kept.rounds[-1].id if kept.rounds else "")
