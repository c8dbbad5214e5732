"""Samples the path to every peer once a second, from session pings and TCP_INFO.

Sampling is passive, except for a burst of pings when a peer is new or its path seems to have
changed. Peers and connections per round, pings and history are all bounded.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

import trio

from novacron._native.tcp import TcpInfo
from novacron.config.schema import DetectionSettings
from novacron.dwcp.acp.window import PathWindow, PingSample, TcpCounters
from novacron.dwcp.link import Link, StreamStatistics
from novacron.environment.path import PathMeasure
from novacron.network.session import PeerSession
from novacron.pacing.retry import seconds_to_tick
from novacron.parsing.address import host_of

logger = logging.getLogger("novacron.dwcp")

SESSIONS_PER_ROUND: Final = 256
"""Sampled round-robin; about 20 us each."""
STREAMS_PER_ROUND: Final = 512
"""Sampled round-robin by whole links; about 30 us each."""
MAX_PATHS: Final = 1024
PATH_TTL_SECONDS: Final = 60.0
"""How long a path is retained after its session ends; most peers reconnect at once."""
BURST_PINGS: Final = 10
BURST_INTERVAL_SECONDS: Final = 0.1
BURST_PAUSE_SECONDS: Final = 2.0
"""Limits a spiky path to five pings a second; a changed path is detected after three bursts."""
BURSTS_PER_ROUND: Final = 16
SPARE_BURSTS: Final = 3 * BURSTS_PER_ROUND
"""Beyond these, all measured paths share one burst per pause: an overload makes them all spiky."""


class Peers(Protocol):
    """What sampling needs of :class:`novacron.network.Network`."""

    def sessions(self) -> list[PeerSession]: ...
    async def wait_sessions_changed(self) -> None: ...


class PathObserver(Protocol):
    """What sampling needs of :class:`novacron.environment.Environment`."""

    def rdma_present(self) -> bool | None: ...
    def observe_path(self, measure: PathMeasure) -> None: ...
    def forget_path(self, peer: str) -> None: ...
    def review_modes(self) -> None:
        """Re-evaluate the network modes of the node and its paths."""

    def may_change_mode(self, peer: str, newest_us: float) -> bool:
        """Return whether this RTT suggests that the path's network mode may change."""


class _PeerPath:
    def __init__(self, session: PeerSession, samples: int) -> None:
        self.session = session
        self.host = _peer_host(session)
        self.window = PathWindow(samples)
        self.seen = 0
        """The number of the session's RTT samples already consumed."""
        self.present_at = trio.current_time()
        self.burst_at: float | None = None
        self.wants_burst = False

    @property
    def is_unchanged(self) -> bool:
        """Whether only a new ping can tell more; most paths of a large cluster are idle."""
        is_measured = self.burst_at is not None and not (self.window.busy or self.wants_burst)
        return is_measured and self.seen == self.session.protocol.link.samples

    def replace_session(self, session: PeerSession) -> None:
        """Switch to the peer's new session, which uses the same path."""
        self.session = session
        self.seen = 0


class PathSampler:
    """Samples the paths to all peers in :meth:`run`; :meth:`measure` may be called at any time.

    Args:
      links: Returns this node's current links.
      observer: Notified of every measurement, if given.
    """

    def __init__(
        self,
        peers: Peers,
        links: Callable[[], Iterable[Link]],
        settings: DetectionSettings,
        observer: PathObserver | None,
    ) -> None:
        self._peers = peers
        self._links = links
        self._settings = settings
        self._observer = observer
        self._paths: dict[str, _PeerPath] = {}
        self._next_session_index = 0
        self._next_link_index = 0
        self._bursts_paid_at = float("-inf")
        """When the repeated bursts so far would end at one per pause."""

    def measure(self, peer: str) -> PathMeasure | None:
        """Return the measurements of the path to *peer*, or None if it was never sampled."""
        path = self._paths.get(peer)
        return self._measure_path(peer, path) if path is not None else None

    async def run(self) -> None:
        """Sample paths until cancelled; errors are logged and never end the loop."""
        failing = False
        while True:
            try:
                if self._paths or self._peers.sessions():
                    await self.sample()
                else:
                    if self._observer is not None:
                        self._observer.review_modes()
                    await self._peers.wait_sessions_changed()
                    continue
                failing = False
            except Exception:
                if not failing:  # log once: the next round will probably fail the same way
                    logger.exception("network path sampling failed")
                failing = True
            await trio.sleep(seconds_to_tick(trio.current_time(), self._settings.interval))

    async def sample(self) -> None:
        """Run one sampling round over the peers' paths."""
        now = trio.current_time()
        streams = self._stream_counters()
        bursts = BURSTS_PER_ROUND
        for session in self._next_sessions_to_sample():
            path = self._get_or_create_path(session, now)
            if path.is_unchanged and session.node_id not in streams:
                continue
            news = path.window.record_round(
                now,
                pings=self._new_ping_samples(path),
                session=_session_tcp_counters(session, session.stream.tcp_info()),
                streams=streams.get(session.node_id, ()),
            )
            path.wants_burst = self._needs_ping_burst(path)
            paused = path.burst_at is not None and now - path.burst_at < BURST_PAUSE_SECONDS
            if bursts and path.wants_burst and not paused and self._take_burst(path, now):
                bursts -= 1
                path.burst_at = now
                session.schedule_ping_burst(BURST_PINGS, BURST_INTERVAL_SECONDS)
            if news and self._observer is not None:
                self._observer.observe_path(self._measure_path(session.node_id, path))
            await trio.lowlevel.checkpoint()
        self._drop_stale_paths(now)
        if self._observer is not None:
            self._observer.review_modes()

    def _take_burst(self, path: _PeerPath, now: float) -> bool:
        if path.burst_at is None:
            return True
        if self._bursts_paid_at - now >= SPARE_BURSTS * BURST_PAUSE_SECONDS:
            return False
        self._bursts_paid_at = max(now, self._bursts_paid_at) + BURST_PAUSE_SECONDS
        return True

    def _next_sessions_to_sample(self) -> list[PeerSession]:
        found = self._peers.sessions()
        if len(found) <= SESSIONS_PER_ROUND:
            return found
        first = self._next_session_index % len(found)
        self._next_session_index = first + SESSIONS_PER_ROUND
        return (found[first:] + found[:first])[:SESSIONS_PER_ROUND]

    def _get_or_create_path(self, session: PeerSession, now: float) -> _PeerPath:
        path = self._paths.get(session.node_id)
        if path is None or (path.session is not session and path.host != _peer_host(session)):
            path = self._paths[session.node_id] = _PeerPath(session, self._settings.samples)
        elif path.session is not session:
            path.replace_session(session)
        path.present_at = now
        return path

    @staticmethod
    def _new_ping_samples(path: _PeerPath) -> list[PingSample]:
        """Return a network path's ping RTTs and TCP counters gathered since the last call."""
        session = path.session
        found = [
            PingSample(each.seconds * 1e6, _session_tcp_counters(session, each.info))
            for each in session.rtt_samples_since(path.seen)
        ]
        path.seen = session.protocol.link.samples
        return found

    def _needs_ping_burst(self, path: _PeerPath) -> bool:
        if path.window.busy:
            return False
        if path.burst_at is None:
            return True
        newest = path.window.newest_us
        return bool(
            newest
            and self._observer
            and self._observer.may_change_mode(path.session.node_id, newest)
        )

    def _stream_counters(self) -> dict[str, list[TcpCounters]]:
        """Return the counters of data connections by peer, within one round's budget."""
        links = list(self._links())
        found: dict[str, list[TcpCounters]] = {}
        budget = STREAMS_PER_ROUND
        first = self._next_link_index % len(links) if links else 0
        for index, link in enumerate(links[first:] + links[:first]):
            if budget <= 0:
                self._next_link_index = first + index
                break
            streams = link.statistics().streams
            budget -= len(streams) + 1
            found.setdefault(link.peer, []).extend(_tcp_stream_counters(link.link_id, streams))
        return found

    def _drop_stale_paths(self, now: float) -> None:
        old = [
            peer for peer, path in self._paths.items() if now - path.present_at > PATH_TTL_SECONDS
        ]
        extra = len(self._paths) - len(old) - MAX_PATHS
        if extra > 0:
            left = sorted(set(self._paths) - set(old), key=lambda p: self._paths[p].present_at)
            old += left[:extra]
        for peer in old:
            del self._paths[peer]
            if self._observer is not None:
                self._observer.forget_path(peer)

    def _measure_path(self, peer: str, path: _PeerPath) -> PathMeasure:
        rdma = self._observer.rdma_present() if self._observer is not None else None
        return path.window.measure(peer, same_host=path.session.same_host, rdma=bool(rdma))


def _peer_host(session: PeerSession) -> str:
    return host_of(session.stream.peer_address)


def _session_tcp_counters(session: PeerSession, info: TcpInfo | None) -> TcpCounters | None:
    return None if info is None else _tcp_info_to_counters(("session", session.opened_at), info)


def _tcp_info_to_counters(
    key: tuple[object, ...], info: TcpInfo | StreamStatistics, base_rtt_us: int = 0
) -> TcpCounters:
    return TcpCounters(
        key=key,
        rtt_us=info.rtt_us,
        rttvar_us=info.rttvar_us,
        min_rtt_us=info.min_rtt_us,
        base_rtt_us=base_rtt_us,
        segments=info.segments_out,
        lost=info.total_retrans - info.needless_retrans,
        delivered=info.delivered,
        delivered_ce=info.delivered_ce,
        ecn=info.ecn,
        rate_bps=info.delivery_rate,
        limited=info.app_limited,
    )


def _tcp_stream_counters(
    link_id: bytes, streams: Iterable[StreamStatistics]
) -> Iterator[TcpCounters]:
    for each in streams:
        # RDMA and Python TLS streams have no TCP statistics.
        if each.mover == "tcp" and each.rtt_us:
            yield _tcp_info_to_counters((link_id, each.id), each, each.base_rtt_us)
