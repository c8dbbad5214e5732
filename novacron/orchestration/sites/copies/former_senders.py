"""Asks the sender of an ended copy whether it has since given the VM to a certain site.

A site reports a VM's departure only where it still protects the VM. To report it everywhere would
give the id to partners that have never seen it.
"""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.sites.copies import succession
from novacron.orchestration.sites.copies.messages import SUCCESSOR, Departure, Successor
from novacron.orchestration.sites.copies.records import COPIES, Copy, Ending
from novacron.orchestration.sites.pairing.messages import MAX_ROOTS
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, SiteCaller, Sites
from novacron.orchestration.sites.pairing.trust import root_hashes
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId

ANSWER_SECONDS: Final = hang_timeout(5.0)


class FormerSenders:
    def __init__(self, cluster: ClusterRecords, sites: Sites) -> None:
        self._cluster, self._sites = cluster, sites

    async def ask_about(self, pairing: Pairing, vm_id: VmId, generation: int = 0) -> None:
        """If an ended copy keeps *pairing* from sending a VM, record what its sender says now."""
        primary, copies = self._cluster.view(PRIMARIES).get(vm_id), self._cluster.view(COPIES)
        copy = succession.contesting(pairing, vm_id, primary, copies, generation)
        if copy is None or copy.ended_at is None:
            return
        successor = Successor(
            vm_id=vm_id, authorities=tuple(root_hashes(pairing.trust))[:MAX_ROOTS]
        )
        if (left_at := await self._departure(copy, successor)) <= copy.generation:
            return
        ending = Ending(reason="moved", generation=left_at, authorities=successor.authorities)

        def moved(old: Copy | None) -> Copy | None:
            if old is None or old.ended_at is None or left_at <= old.generation:
                return old
            return old.model_copy(update={"ending": ending})

        await (await self._cluster.start()).update(COPIES, copy.key, moved)

    async def _departure(self, copy: Copy, successor: Successor) -> int:
        """A site that is unreachable, or runs release b6d326f0, confirms nothing."""
        with trio.move_on_after(ANSWER_SECONDS), contextlib.suppress(NovaCronError):
            if (peers := self._sites.peers(copy.pairing)).status().is_reachable:
                return (await SUCCESSOR.call(peers, ANY_NODE, successor)).generation
        return 0

    async def answer(self, caller: SiteCaller, successor: Successor) -> Departure:
        """It names no site, so the caller must know both the VM and its new site already."""
        primary, _ = await (await self._cluster.start()).read(PRIMARIES, successor.vm_id)
        paired = {one.id: one for one in self._sites.pairings() if one.state == "paired"}
        taker = paired.get(primary.pairing) if primary else None
        if primary and taker and {*successor.authorities} <= {*root_hashes(taker.trust)}:
            return Departure(generation=primary.generation)
        return Departure()
