"""Asks the partners whether they have the VMs that are about to be promoted, and answers them.

A question has only the digests of the ids, and an answer has the ids. So a partner learns no id,
and cannot hold up the promotion of a VM that it has never seen.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Collection, Mapping

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peers import PeerStartingError
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.pairing.errors import cause_of, unreachable_error
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, SiteCaller, Sites
from novacron.orchestration.sites.recovery import hearing
from novacron.orchestration.sites.recovery.messages import FIND, FoundVms, WantedVms
from novacron.orchestration.sites.recovery.primaries import Primaries
from novacron.orchestration.sites.recovery.steps import for_each
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.spec import Vm


class Whereabouts(Record):
    sites: dict[str, str]
    """The name of the site that has each VM, by the VM's id."""
    notes: list[str]
    """Which sites have not answered."""


class PartnerSearch:
    def __init__(self, vms: Mapping[VmId, Vm], primaries: Primaries, sites: Sites) -> None:
        self._vms, self._primaries, self._sites = vms, primaries, sites
        sites.serve(FIND, self._answer)

    async def find(self, senders: Mapping[VmId, str]) -> Whereabouts:
        """Ask every site but a VM's sender. *senders* has that pairing, by the VM's id."""
        found = Whereabouts({}, [])

        async def ask(site: Pairing) -> None:
            if not (ids := {id for id, sender in senders.items() if sender != site.id}):
                return
            try:
                found.sites.update(dict.fromkeys(ids & await self._ask(site, ids), site.name))
            except NovaCronError as exc:
                found.notes.append(
                    f"site {site.name} has not said whether it runs any of these VMs, so check there: {cause_of(exc)}"
                )

        await for_each([one for one in self._sites.pairings() if one.state == "paired"], ask)
        return found._replace(notes=sorted(found.notes))

    async def _ask(self, site: Pairing, ids: Collection[str]) -> set[str]:
        """Only a site that stays connected gets the longer time. Raises NovaCronError."""
        peers, request = self._sites.peers(site.id), WantedVms(digests=tuple(map(_digest, ids)))
        for seconds in (hearing.PROBE_SECONDS, hearing.ANSWER_SECONDS):
            with trio.move_on_after(seconds), contextlib.suppress(NetworkError, PeerStartingError):
                return {*(await FIND.call(peers, ANY_NODE, request, timeout_seconds=seconds)).ids}
            if not peers.status().is_reachable:
                break
        raise unreachable_error(site.name, peers.status().problem or "it has not answered in time")

    async def _answer(self, caller: SiteCaller, request: WantedVms) -> FoundVms:
        """A stopped VM counts too, since it has the later data and may start."""
        cluster, wanted = self._primaries.cluster, set(request.digests)
        await cluster.refresh()
        # The record of an arrival comes before the VM's.
        arriving = (id for id, one in self._primaries.all().items() if one.start_after is not None)
        ids = (
            id
            for id in {*self._vms, *cluster.view(VMS), *arriving}
            if _digest(id) in wanted
            if (record := self._primaries.of(id)) is None or record.is_here
        )
        return FoundVms(ids=tuple(ids))


def _digest(id: str) -> str:
    return hashlib.sha256(id.encode()).hexdigest()
