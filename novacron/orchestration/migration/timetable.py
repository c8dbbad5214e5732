"""The timetable of a drain: when each link will be free for the next move."""

from __future__ import annotations

from collections.abc import Iterable

from novacron.component import JsonObject
from novacron.dwcp.pba.outlook import Band
from novacron.errors import NovaCronError
from novacron.orchestration.migration.forecast import duration, link_band
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.peers import Node, Peers
from novacron.orchestration.requests import MigrateVm

FAR = 4
"""How many times slower a link must surely be to count for more than what placement prefers."""


async def far_nodes(peers: Peers, nodes: Iterable[str], size: int) -> set[str]:
    """Those of *nodes* that *size* bytes would take far longer to than to another. A link without samples
    speaks neither for nor against its node."""
    pba = peers.pba
    known = {node: band for node in nodes if pba and (band := await pba.rate(node, size))}
    best = max((band.low for band in known.values()), default=0.0)
    return {node for node, band in known.items() if band.high * FAR < best}


class Timetable:
    """How long the moves of one plan would take. Guests are not watched: that is a second for each."""

    def __init__(self, peers: Peers, migration: MigrationSource) -> None:
        self._peers = peers
        self._migration = migration
        self._tried: dict[str, Band] = {}

    async def of(self, machine: str, node: Node | None) -> JsonObject:
        unknown = {"seconds_low": None, "seconds_high": None}
        if node is None:
            return unknown
        try:
            load = await self._migration.load(MigrateVm(vm=machine, to=node.id))
            band = self._tried.get(node.id)
            if band is None:
                band, predicted = await link_band(self._peers, node.id, load.size, patient=False)
                if not predicted:
                    self._tried[node.id] = band
        except NovaCronError:  # as from a node of an older release; the plan stands without times
            return unknown
        low, _, high = duration(load, band)
        return {"seconds_low": low, "seconds_high": high}
