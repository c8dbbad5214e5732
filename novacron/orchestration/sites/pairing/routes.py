"""The next hop towards a site: a session of this node, or a node of this cluster that has one."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import trio

from novacron.network.session import PeerSession
from novacron.orchestration.frame.controller import loop_pass
from novacron.orchestration.frame.peer_calls import ask_each
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.sites.pairing.channel import Channel
from novacron.orchestration.sites.pairing.connections import Connections
from novacron.orchestration.sites.pairing.errors import unreachable_error
from novacron.orchestration.sites.pairing.messages import REACH, Reach, ReachQuery
from novacron.orchestration.sites.pairing.store import PairingStore
from novacron.pacing.retry import seconds_to_tick

SURVEY_SECONDS = 5.0
ASK_SECONDS = 2.0
WAIT_SECONDS = 5.0
"""How long a call waits for a connection, as after a restart of either side."""
_RETRY_SECONDS: Final = 0.25

Hop = tuple[Channel, PeerSession] | str
"""A session with the other site, or the id of the node that relays."""


class Routes:
    def __init__(self, peers: Peers, store: PairingStore, connections: Connections) -> None:
        self._peers = peers
        self._store = store
        self._connections = connections
        self._relays: dict[str, str] = {}
        self._heard: dict[str, Reach] = {}
        """By site, from this cluster's other nodes."""
        REACH.serve(peers, self._handle_reach)

    def reach(self, site: str) -> Reach:
        """Return what this node knows of the site, from its sessions or from other nodes."""
        channel = self._connections.channels.get(site)
        if channel is None:
            return Reach()
        own = channel.own_reach()
        if own.is_connected or (heard := self._heard.get(site)) is None:
            return own
        if self._relay(site) is not None:
            return heard
        newest = max(own, heard, key=lambda one: one.last_contact_at or 0.0)
        problem = own.problem or heard.problem
        return newest.model_copy(update={"is_connected": False, "problem": problem})

    def why_unreachable(self, site: str) -> str:
        pairing = self._store.find(site)
        if problem := self.reach(site).problem:
            return problem
        if pairing is not None and pairing.addresses:
            return f"no response yet from {', '.join(pairing.addresses)}"
        return (
            "none of its nodes is connected; it dials this site, so run `novacron site show` there"
        )

    def hop(self, site: str, target: str, *, may_relay: bool = True) -> Hop | None:
        channel = self._connections.channels.get(site)
        if channel is not None and (session := channel.best_session(target)):
            return channel, session
        return self._relay(site) if may_relay else None

    async def wait_for_hop(self, site: str, target: str, within: float) -> Hop:
        """Raises SiteUnreachableError, or SiteRevokedError."""
        with trio.move_on_after(min(within, WAIT_SECONDS)):
            while (hop := self.hop(self._store.paired(site).name, target)) is None:
                await self.survey(site)
                if self.hop(site, target) is None:
                    await trio.sleep(_RETRY_SECONDS)
            return hop
        raise unreachable_error(site, self.why_unreachable(site))

    async def wait_for_report(self, site: str) -> None:
        """Give a site that is being dialled a moment to say which nodes it has."""
        with trio.move_on_after(WAIT_SECONDS):
            while not self.reach(self._store.paired(site).name).nodes:
                await self.survey(site)
                await trio.sleep(_RETRY_SECONDS)

    def _relay(self, site: str) -> str | None:
        relay = self._relays.get(site)
        return relay if relay in self._peers.round_trips() else None

    def forget_relay(self, site: str) -> None:
        self._relays.pop(site, None)

    async def run(self) -> None:
        while True:
            for site in list(self._connections.channels):
                with loop_pass():
                    await self.survey(site)
            await trio.sleep(seconds_to_tick(trio.current_time(), SURVEY_SECONDS))

    async def survey(self, site: str) -> None:
        """Find a node that can relay, unless this one is connected itself."""
        if self.hop(site, "", may_relay=False) is not None:
            self._relays.pop(site, None)
            self._heard.pop(site, None)
            return
        query, relay = ReachQuery(site=site), self._relay(site)
        answers = await self._ask([relay] if relay else [], query)
        if not any(one.is_connected for one in answers.values()):
            answers = await self._ask(self._peers.round_trips(), query)
        self._relays.pop(site, None)
        if not answers:
            return
        node, best = max(
            answers.items(),
            key=lambda one: (one[1].is_connected, one[1].last_contact_at or 0, one[1].problem),
        )
        self._heard[site] = best
        if best.is_connected:
            self._relays[site] = node

    async def predict_rate(self, site: str, size_bytes: float) -> tuple[float, float, float] | None:
        """Return the prediction of this node, or else that of another that has sent to the site."""
        if own := await self._predict_here(site, size_bytes):
            return own
        query = ReachQuery(site=site, size_bytes=size_bytes)
        answers = await self._ask(self._peers.round_trips(), query)
        return min((one.rate for one in answers.values() if one.rate), default=None)

    async def _predict_here(
        self, site: str, size_bytes: float
    ) -> tuple[float, float, float] | None:
        channel, pba = self._connections.channels.get(site), self._peers.pba
        if channel is None or pba is None:
            return None
        for node in channel.connected_nodes():
            if band := await pba.predict_rate(node, size_bytes):
                return band.low, band.median, band.high
        return None

    async def _ask(self, nodes: Iterable[str], query: ReachQuery) -> dict[str, Reach]:
        # A node that is down, or has an older release, is no way to the site.
        answers, _ = await ask_each(
            nodes,
            lambda node: REACH.call(self._peers, node, query, timeout_seconds=ASK_SECONDS),
            limit_seconds=ASK_SECONDS,
        )
        return answers

    async def _handle_reach(self, node: str, query: ReachQuery) -> Reach:
        channel = self._connections.channels.get(query.site)
        reach = channel.own_reach() if channel else Reach()
        if query.size_bytes is None:
            return reach
        rate = await self._predict_here(query.site, query.size_bytes)
        return reach.model_copy(update={"rate": rate})
