"""The supervisor of a link: dials its streams, replaces lost ones, and ends an idle or dead link."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

import trio

from novacron.config.schema import AcpSettings, AmstSettings
from novacron.dwcp.acp.algorithms import DCTCP, SAME_HOST, PathClass
from novacron.dwcp.acp.pacer import UNKNOWN_RTT_US, Pacer
from novacron.dwcp.amst.links.congestion import CongestionChoice, CongestionControl
from novacron.dwcp.amst.links.connector import Connector
from novacron.dwcp.amst.links.metrics import (
    BAD_FRAMES,
    BYTES,
    REKEYS,
    RESENT_BYTES,
    STREAMS,
    STREAMS_LOST,
    WIRE_BYTES,
)
from novacron.dwcp.amst.links.native import NativeLink
from novacron.dwcp.amst.links.stream_count import Sample, StreamCountController
from novacron.dwcp.errors import LinkLostError
from novacron.dwcp.link import LANES, Link, LinkCounters, StreamStatistics
from novacron.environment.path import NEAR_RTT_US
from novacron.errors import DwcpError, NovaCronError
from novacron.pacing.retry import backoff_delay
from novacron.parsing.address import join_address

logger = logging.getLogger("novacron.dwcp")

IDLE_TIMEOUT_SECONDS: Final = 60.0
SITE_IDLE_TIMEOUT_SECONDS: Final = 3600.0
"""A new link would cost each round to another site its handshakes and TCP's slow start."""
IDLE: Final = "idle timeout"
"""Ends the reason why an unused link was closed, on both of its nodes."""
DIAL_TIMEOUT_SECONDS: Final = 10.0
MAX_CONCURRENT_DIALS: Final = 32
MIN_BACKOFF_SECONDS: Final = 0.2
MAX_BACKOFF_SECONDS: Final = 5.0
STABLE_SECONDS: Final = 5.0
"""A connection that lasts this long resets the dial back-off."""
MIN_INTERVAL_SECONDS: Final = 0.25
INTERVAL_ROUND_TRIPS: Final = 4
MAX_CHOICES: Final = 512
"""Twice a link's maximum streams, because refused handshakes are never reported."""
WAN_RTT_FACTOR: Final = 2
"""An RTT this many times the datacenter threshold is clearly a wide-area path."""
FALLBACK: Final = "cubic"
"""Replaces DCTCP on an open connection."""
SETTING_UP: Final = "RDMA setup is in progress"
NOT_SET_UP: Final = "the initiator has not set up RDMA"


class LinkSupervisor(Protocol):
    """Keeps one link alive. The registry runs it once, then closes it."""

    closed_by_peer: bool

    @property
    def link(self) -> Link | None:
        """The link, or None while a v1 link has no connection yet."""

    @property
    def has_ended(self) -> bool:
        """Whether the link has ended."""

    async def wait_for_link(self) -> Link:
        """Wait until the link is usable and return it; raise DwcpError if it ends first."""

    def end(self, reason: DwcpError) -> None:
        """Abort the supervised link with *reason*."""

    async def run(self) -> DwcpError:
        """Supervise the link until it ends, and return the reason."""

    async def aclose(self) -> None: ...

    def statistics(self) -> dict[str, Any]:
        """Return the link's role, counters and streams for its status."""


class NativeLinkSupervisor:
    """Supervises a link of the C engine. Only the initiator dials; both ends watch the streams."""

    def __init__(
        self,
        link: NativeLink,
        *,
        host: str,
        port: int,
        initiator: bool,
        settings: AmstSettings,
        max_streams: int,
        start: int,
        congestion: CongestionControl,
        acp: AcpSettings | None = None,
        peer_congestion: str = "",
        dial_rdma: Callable[[int], Awaitable[None]] | None = None,
        rdma_why: str = "RDMA was not negotiated",
        between_sites: bool = False,
        source: str = "",
    ) -> None:
        """Create the supervisor of a native link; pacing is disabled if *acp* is None.

        *dial_rdma* is given if RDMA was negotiated; otherwise *rdma_why* has the reason.
        """
        self.link = link
        self.closed_by_peer = False
        self.connector = Connector(host, port, congestion, link.peer, source)
        self.ends = "", ""
        """The local and the remote IP address of the newest TCP connection."""
        self._ends_by_stream: dict[int, tuple[str, str]] = {}
        self._dialling = trio.CancelScope()
        self._is_old_path_dead = False
        self._initiator = initiator
        self._settings = settings
        self._congestion = congestion
        self._peer_congestion = peer_congestion
        self._congestion_by_stream: dict[int, CongestionChoice] = {}
        settled = acp or AcpSettings(queue="off")
        off = "the peer is on the same host" if self._classify_path().name == SAME_HOST else ""
        self._pacer = Pacer(link, settled, off=off, only_byte_streams=between_sites)
        self._between_sites = between_sites
        self._idle_seconds = SITE_IDLE_TIMEOUT_SECONDS if between_sites else IDLE_TIMEOUT_SECONDS
        self._dial_rdma = dial_rdma
        self._rdma_streams: set[int] = set()
        self._rdma_failed = False
        """After a failure, no further channel is dialled."""
        self._rdma_wanted = trio.Event()
        if dial_rdma is not None:
            rdma_why = SETTING_UP if initiator else NOT_SET_UP
        self.rdma_why = rdma_why
        """Why RDMA is not in use; empty while it is."""
        self._controller = StreamCountController(
            minimum=min(settings.streams_min, max_streams),
            maximum=min(settings.streams_max, max_streams),
            start=start,
        )
        self._stream_up_since: dict[int, float] = {}
        self._connecting = 0
        self._handshaking: set[int] = set()
        self._retiring: set[int] = set()
        self._next_id = 1
        self._dial_failures = 0
        self._dial_at = 0.0
        self._last_failure = ""
        self._wake = trio.Event()
        self._reported_counters = LinkCounters()
        self._unsent = 0
        self._gauge_value = link.transport, 0
        link.on_lanes_changed = self._follow_lanes

    @property
    def has_ended(self) -> bool:
        return self.link.has_ended

    @property
    def is_connected(self) -> bool:
        return bool(self._stream_up_since)

    def move(self, host: str, source: str, *, is_dead: bool) -> None:
        """Replace all streams with ones to *host*; the old ones drain unless their path *is_dead*."""
        self.connector = self.connector.redirected(host, source)
        self._is_old_path_dead |= is_dead
        self._dialling.cancel()

    def drop_streams(self, is_dead: Callable[[str], bool]) -> None:
        """Close the TCP streams for whose local address *is_dead* is true, without draining."""
        for stream_id, (local, _) in self._ends_by_stream.items():
            if is_dead(local):
                self.link.drop_stream(stream_id)

    async def wait_for_link(self) -> NativeLink:
        return self.link  # sends are queued until the first connection is up

    def end(self, reason: DwcpError) -> None:
        """Abort the supervised link with *reason*."""
        self.link.end(reason)

    async def aclose(self) -> None:
        self._update_metrics()
        await self.link.aclose()
        self._stream_up_since.clear()
        self._update_stream_gauge()

    async def run(self) -> DwcpError:
        """Maintain the link's streams until it ends, and return the reason."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._handle_stream_events)
            nursery.start_soon(self._end_link_on_timeout)
            nursery.start_soon(self._tune_stream_count)
            nursery.start_soon(self._run_pacer)
            if self._initiator:
                nursery.start_soon(self._dial_on_each_path)
            reason = await self.link.wait_ended()
            nursery.cancel_scope.cancel()
        return reason

    async def _dial_on_each_path(self) -> None:
        while True:
            with self._dialling:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._dial_or_retire_streams)
                    if self._dial_rdma is not None:
                        nursery.start_soon(self._dial_rdma_channels, self._dial_rdma)
            self._dialling = trio.CancelScope()
            self._leave_old_path()

    def _leave_old_path(self) -> None:
        """End the streams from before a move, and forget what had failed on their path."""
        for stream in self.link.streams():
            self._retiring.add(stream.id)
            if self._is_old_path_dead or stream.id not in self._stream_up_since:
                self.link.drop_stream(stream.id)
            else:
                self.link.retire_stream(stream.id)
        self._handshaking.clear()
        self._rdma_streams.clear()
        self._is_old_path_dead = self._rdma_failed = False
        self._dial_failures, self._dial_at = 0, 0.0
        if self._dial_rdma is not None:
            self.link.transport, self.rdma_why = "tcp", SETTING_UP

    def statistics(self) -> dict[str, Any]:
        """Return the link's streams, counters, congestion control and pacing for its status."""
        controller, connector = self._controller, self.connector
        return {
            "role": "initiator" if self._initiator else "acceptor",
            "address": join_address(connector.host, connector.port) if self._initiator else None,
            "local_host": self.ends[0],
            "remote_host": self.ends[1],
            "streams_wanted": controller.target if self._initiator else None,
            "bound_by": controller.bound_by,
            "decisions": [
                {
                    "at": round(d.at, 3),
                    "streams": d.target,
                    "reason": str(d.reason),
                    "goodput_bps": round(d.goodput_bps),
                    "why": d.why,
                }
                for d in controller.history
            ],
            "last_failure": self._last_failure,
            "rdma": {
                "wanted": self._settings.rdma,
                "got": "off" if self.rdma_why else "on",
                "why": self.rdma_why,
            },
            "path": self._classify_path()._asdict(),
            "congestion": {"other_end": self._peer_congestion, **self._congestion_summary()},
            "queue": self._pacer.statistics(),
            "counters": self.link.counters()._asdict(),
            "streams": [self._describe_stream(stream) for stream in self.link.streams()],
        }

    def _describe_stream(self, stream: StreamStatistics) -> dict[str, Any]:
        """Return a stream's statistics, with the congestion control that was requested for it."""
        choice = self._congestion_by_stream.get(stream.id)
        return {
            **stream._asdict(),
            "congestion_wanted": choice.wanted if choice is not None else "",
            "congestion_why": choice.why if choice is not None else "",
        }

    def _congestion_summary(self) -> dict[str, str]:
        """Summarise the link's congestion control, using the newest stream's choice."""
        wanted, why = self._classify_path().congestion, ""
        if self._congestion_by_stream:
            choice = self._congestion_by_stream[max(self._congestion_by_stream)]
            wanted, why = choice.wanted, choice.why
        used = sorted({s.congestion for s in self.link.streams() if s.congestion})
        return {"wanted": wanted, "got": ", ".join(used), "why": why}

    def _classify_path(self) -> PathClass:
        """Classify the network path to the peer, for choosing its congestion control."""
        return self._congestion.classify(self.link.peer, self.connector.host)

    def accept(self, fd: int, host: str, stream_id: int) -> None:
        """Set the congestion control of an accepted connection before it joins the link."""
        choice = self._congestion.accept(fd, host, self.link.peer, self._peer_congestion)
        self._congestion_by_stream[stream_id] = choice
        self._ends_by_stream[stream_id] = self.connector.ends_of(fd)
        for by_stream in (self._congestion_by_stream, self._ends_by_stream):
            while len(by_stream) > MAX_CHOICES:
                del by_stream[min(by_stream)]

    async def _run_pacer(self) -> None:
        while True:
            pause = self._pacer.poll()
            await trio.sleep(pause)

    def _leave_dctcp(self, streams: list[StreamStatistics]) -> None:
        """Switch streams away from DCTCP if their route has changed to a wide-area path."""
        for stream in streams:
            choice = self._congestion_by_stream.get(stream.id)
            far = WAN_RTT_FACTOR * NEAR_RTT_US <= stream.min_rtt_us < UNKNOWN_RTT_US
            if choice is None or stream.congestion != DCTCP or choice.why or not far:
                continue
            why = f"dctcp is not used on a wide-area path: the RTT is {stream.min_rtt_us / 1000:.3g} ms"
            self._congestion_by_stream[stream.id] = choice._replace(got=FALLBACK, why=why)
            self.link.set_congestion(stream.id, FALLBACK)

    def _follow_lanes(self) -> None:
        self._controller.set_lanes(self.link.lanes)
        self._wake.set()
        self._rdma_wanted.set()

    def _open_rdma_streams(self) -> list[int]:
        return sorted(self._rdma_streams & self._stream_up_since.keys() - self._retiring)

    async def _dial_rdma_channels(self, dial: Callable[[int], Awaitable[None]]) -> None:
        """Add an RDMA stream, then one for each further lane; TCP is used until the first is up."""
        while not self._rdma_failed:
            parallel = self.link.transport == "rdma" and LANES in self.link.codecs
            wanted = min(self.link.lanes, self._controller.maximum) if parallel else 1
            if len(self._rdma_streams - self._retiring) >= wanted:
                self._rdma_wanted = trio.Event()
                await self._rdma_wanted.wait()
                continue
            stream_id = self._next_id
            self._next_id += 1
            self.expect_rdma(stream_id)
            try:
                await dial(stream_id)
            except NovaCronError as exc:
                self.drop_rdma(stream_id, str(exc))

    def expect_rdma(self, stream_id: int) -> None:
        """Record that one of the initiator's streams uses RDMA."""
        self._rdma_streams.add(stream_id)

    def drop_rdma(self, stream_id: int, why: str) -> None:
        """Give up an RDMA stream; without another, use TCP for the rest of the link's life."""
        self._rdma_streams.discard(stream_id)
        self._rdma_failed = True
        if self._open_rdma_streams():
            logger.debug("RDMA stream %d to %s ended: %s", stream_id, self.link.peer, why)
            return
        self.rdma_why = why
        self.link.transport = "tcp"
        if self.link.has_ended:
            return
        logger.warning(
            "cannot use RDMA with %s, falling back to TCP: %s",
            self.link.peer,
            why,
            extra={"peer": self.link.peer},
        )

    async def _handle_stream_events(self) -> None:
        async for event in self.link.stream_events:
            self._handshaking.discard(event.stream_id)
            rdma = event.stream_id in self._rdma_streams
            if event.kind == "up":
                if rdma:
                    self.link.transport, self.rdma_why = "rdma", ""
                    self._rdma_wanted.set()
                self._stream_up_since[event.stream_id] = trio.current_time()
                self.ends = self._ends_by_stream.get(event.stream_id, self.ends)
            else:
                since = self._stream_up_since.pop(event.stream_id, None)
                retired = event.stream_id in self._retiring
                self._retiring.discard(event.stream_id)
                self._congestion_by_stream.pop(event.stream_id, None)
                self._ends_by_stream.pop(event.stream_id, None)
                if event.kind == "lost":
                    STREAMS_LOST.inc()
                if rdma and retired and self._open_rdma_streams():
                    self._rdma_streams.discard(event.stream_id)
                elif rdma:  # fall back to TCP without a back-off
                    why = event.reason or "the peer closed the RDMA channel"
                    self.drop_rdma(event.stream_id, why)
                elif event.kind == "lost":
                    if since is not None and trio.current_time() - since >= STABLE_SECONDS:
                        self._dial_failures = 0
                    self._back_off(event.reason)
                    logger.info(
                        "lost a data connection to %s: %s",
                        self.link.peer,
                        event.reason,
                        extra={"peer": self.link.peer, "stream": event.stream_id},
                    )
            self._update_stream_gauge()
            self._wake.set()

    def _update_stream_gauge(self) -> None:
        transport, count = self._gauge_value
        if count:
            STREAMS.add(-count, transport)
        self._gauge_value = transport, count = self.link.transport, len(self._stream_up_since)
        if count:
            STREAMS.add(count, transport)

    def _back_off(self, why: str) -> None:
        """Record a connection failure and back off; simultaneous failures count once."""
        self._last_failure = why
        now = trio.current_time()
        if now >= self._dial_at:
            self._dial_failures += 1
            delay = backoff_delay(self._dial_failures, MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
            self._dial_at = now + delay

    async def _dial_or_retire_streams(self) -> None:
        """Keep opening or retiring the link's TCP connections to match the target count."""
        async with trio.open_nursery() as nursery:
            while True:
                self._wake = trio.Event()
                staying = len(self._stream_up_since.keys() - self._retiring)
                missing = (
                    self._target_streams() - staying - len(self._handshaking) - self._connecting
                )
                if missing > 0 and trio.current_time() < self._dial_at:
                    await trio.sleep_until(self._dial_at)
                    continue
                for _ in range(min(missing, MAX_CONCURRENT_DIALS - self._connecting)):
                    self._connecting += 1
                    nursery.start_soon(self._dial)
                if missing < 0:
                    self._retire_streams(-missing)
                await self._wake.wait()

    def _target_streams(self) -> int:
        """Return the target stream count; an RDMA link needs only one for each lane."""
        if self.link.transport == "rdma":
            return len(self._open_rdma_streams()[: self.link.lanes])
        return self._controller.target

    async def _dial(self) -> None:
        """Dial one connection and add it to the link; back off on failure."""
        failure = ""
        try:
            connection, choice = await self.connector.connect(DIAL_TIMEOUT_SECONDS)
            stream_id = self._next_id
            self._next_id += 1
            self._congestion_by_stream[stream_id] = choice
            self._ends_by_stream[stream_id] = self.connector.ends_of(connection.fileno())
            self.link.add_dialled(connection, stream_id)
            self._handshaking.add(stream_id)
        except OSError as exc:
            failure = exc.strerror or str(exc)
        except LinkLostError as exc:
            failure = exc.why or exc.what
        finally:
            self._connecting -= 1
        if failure:
            self._back_off(failure)
        self._wake.set()

    def _retire_streams(self, count: int) -> None:
        """Retire the *count* streams that have carried the least data."""
        spared = self._retiring | set(self._open_rdma_streams()[: self.link.lanes])
        here = [s for s in self.link.streams() if s.id in self._stream_up_since.keys() - spared]
        here.sort(key=lambda stream: stream.sent_bytes + stream.received_bytes)
        for stream in here[:count]:
            self._retiring.add(stream.id)
            self.link.retire_stream(stream.id)

    async def _end_link_on_timeout(self) -> None:
        connected_at = idle_since = trio.current_time()
        while True:
            await trio.sleep(0.5)
            now = trio.current_time()
            if self._stream_up_since:
                connected_at = now
            if self.link.busy:
                idle_since = now
            if now - connected_at >= self._settings.link_timeout:
                self.end(
                    LinkLostError(
                        f"lost the link to node {self.link.peer}",
                        why=f"no connection for {self._settings.link_timeout:g} s"
                        + (f"; last error: {self._last_failure}" if self._last_failure else ""),
                        key="dwcp.amst.link_timeout",
                    )
                )
            elif self._initiator and now - idle_since >= self._idle_seconds:
                self.end(LinkLostError("the link was closed", why=IDLE))

    async def _tune_stream_count(self) -> None:
        before = self.link.counters()
        at = trio.current_time()
        while True:
            streams = self.link.streams()
            round_trips = [s.rtt_us for s in streams if s.rtt_us]
            pause = max(MIN_INTERVAL_SECONDS, INTERVAL_ROUND_TRIPS * (median(round_trips)) / 1e6)
            await trio.sleep(pause)
            self._leave_dctcp(streams)
            after, now = self.link.counters(), trio.current_time()
            is_tuned = self._initiator and self._could_use_more(streams)
            if is_tuned and self._stream_up_since and self.link.transport == "tcp":
                target = self._controller.observe(
                    self._build_throughput_sample(before, after, now - at, self.link.streams())
                )
                if target != len(self._stream_up_since):
                    self._wake.set()
            self._update_metrics()
            before, at = after, now

    def _could_use_more(self, streams: list[StreamStatistics]) -> bool:
        """Return whether a trial of more connections could gain more than it costs."""
        if self.link.lanes <= 1:
            return not self._between_sites  # A round fills few connections.
        # On a short path one connection carries a lane, and what varies is the CPUs' speed.
        return not any(0 < stream.min_rtt_us < NEAR_RTT_US for stream in streams)

    def _build_throughput_sample(
        self,
        before: LinkCounters,
        after: LinkCounters,
        seconds: float,
        streams: list[StreamStatistics],
    ) -> Sample:
        stream_ns = max(len(streams), 1) * seconds * 1e9
        measured = [s for s in streams if s.min_rtt_us]
        unsent, self._unsent = self._unsent, sum(s.unsent_bytes for s in streams)
        sent = after.wire_sent_bytes - before.wire_sent_bytes + unsent - self._unsent
        received = after.wire_received_bytes - before.wire_received_bytes
        # Only the sender knows its bottleneck; a receiver's streams always look starved.
        known = 1.0 if sent >= received else 0.0
        return Sample(
            seconds=seconds,
            moved_bytes=max(0, sent) + received,
            streams=len(self._stream_up_since.keys() - self._retiring),
            starved_share=known * (after.starved_ns - before.starved_ns) / stream_ns,
            limited_share=known * (after.limited_ns - before.limited_ns) / stream_ns,
            window_share=known * (after.window_ns - before.window_ns) / stream_ns,
            smoothed_rtt=median([s.rtt_us for s in measured]) / 1e6,
            min_rtt=min(s.min_rtt_us for s in measured) / 1e6 if measured else 0.0,
            paced=sent >= received and self._pacer.binding,
        )

    def _update_metrics(self) -> None:
        """Add the traffic since the last call to the node's metrics."""
        now, before = self.link.counters(), self._reported_counters
        if now.sent_bytes < before.sent_bytes:
            return  # the link is closed and its counters read zero
        self._reported_counters = now
        BYTES.inc("sent", by=now.sent_bytes - before.sent_bytes)
        BYTES.inc("received", by=now.received_bytes - before.received_bytes)
        WIRE_BYTES.inc("sent", by=now.wire_sent_bytes - before.wire_sent_bytes)
        WIRE_BYTES.inc("received", by=now.wire_received_bytes - before.wire_received_bytes)
        RESENT_BYTES.inc(by=now.resent_bytes - before.resent_bytes)
        BAD_FRAMES.inc(by=now.bad_frames - before.bad_frames)
        REKEYS.inc(by=now.rekeys - before.rekeys)


def median(values: list[int]) -> int:
    """Return the upper median, or 0 if empty; importing ``statistics`` would slow the boot."""
    return sorted(values)[len(values) // 2] if values else 0
