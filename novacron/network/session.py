"""A peer session: the protocol state machine running on a stream.

One task reads; another writes and runs the timers. All output goes through one bounded queue. Wait
for space in it *before* calling the state machine, never between that call and queueing: a
cancellation there would leave a frame recorded as sent that never was.
"""

from __future__ import annotations

import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Final

import trio

from novacron._native.tcp import TcpInfo
from novacron.errors import NetworkError, NovaCronError
from novacron.log import spans
from novacron.network.errors import (
    NotServingYetError,
    PeerForbiddenError,
    PeerNotServingError,
    RequestFailedError,
    TlsError,
)
from novacron.network.metrics import BYTES, FRAMES, ROUND_TRIP, SEED_ROUND_TRIP
from novacron.network.releases import unknown_means_starting
from novacron.network.tcp_tls import TlsStream
from novacron.protocol import messages
from novacron.protocol.codes import (
    FEATURE_PATHS,
    FEATURE_TRACES,
    ErrorCode,
    GoodbyeReason,
    MisuseError,
)
from novacron.protocol.events import (
    Closed,
    ConnectionLostError,
    Established,
    Event,
    Failed,
    Measured,
    SessionTimeoutError,
    Transmit,
)
from novacron.protocol.measure import LinkStatistics
from novacron.protocol.messages import Error, Goodbye, Ping, Request, Response
from novacron.protocol.session import LocalParty, SessionStateMachine
from novacron.protocol.states import ENDED, Role, State
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses
    from novacron.network.multipath_stream import MultipathStream

logger = logging.getLogger("novacron.network")

MAX_QUEUED_FRAMES: Final = 64
"""With the in-flight request limit, this bounds the memory that a stalled peer can pin."""
BATCH_BYTES: Final = 65536
"""Small frames are coalesced into writes of up to this size."""
FLUSH_TIMEOUT_SECONDS: Final = 1.0
"""For a session's final frames."""
STALL_SECONDS: Final = 1.0
"""A timer that is later shows that this node did not run."""

MAX_RTT_SAMPLES: Final = 32
"""Retained for the path sampler; a burst is 10 pings."""

STATUS_OK: Final = 0
STATUS_UNKNOWN_METHOD: Final = 1
STATUS_FAILED: Final = 2
STATUS_INTERNAL: Final = 3
STATUS_DENIED: Final = 4
"""Denied by the access rules; a retry will not help."""
STATUS_STARTING: Final = 5
"""Not carried out, because the node or the method's component is starting; a retry is safe."""

_FRAME_NAMES: Final = {kind.type: kind.__name__.lower() for kind in messages.MESSAGES}

RequestHandler = Callable[["PeerSession", bytes], Awaitable[bytes]]
"""Handles a peer request. A NovaCronError's message is returned; other errors are only logged."""


class RttSample(Record):
    """The round-trip time of one ping."""

    seconds: float
    info: TcpInfo | None
    """The kernel's measurements at that moment."""


class _PendingReply:
    __slots__ = ("done", "response")

    def __init__(self) -> None:
        self.done = trio.Event()
        self.response: Response | None = None


class PeerSession:
    """A session with one peer over a TLS stream.

    Call :meth:`handshake`, then :meth:`run`, which closes the stream; otherwise call :meth:`close`.

    Args:
      certified_id: The node id in the peer's certificate, which *serial* and *issuer* describe.
      handlers: The methods that the peer may call; may change while the session runs.
      started_at: Trio time at which the connection opened and the handshake timeout starts.
    """

    def __init__(
        self,
        stream: TlsStream,
        role: Role,
        local: LocalParty,
        certified_id: str,
        handlers: Mapping[str, RequestHandler],
        *,
        started_at: float,
        serial: str = "",
        issuer: str = "",
        own_issuer: str = "",
    ) -> None:
        self.role = role
        self.stream: TlsStream | MultipathStream = stream
        self.multipath: MultipathStream | None = None
        """The same as :attr:`stream`, once that runs on both networks."""
        self.node_id = certified_id
        self.serial = serial
        """Serial number of the peer's certificate, hexadecimal."""
        self.issuer = issuer
        """Hash of the CA key that issued the peer's certificate."""
        self.own_issuer = own_issuer
        """Hash of the CA key that issued the certificate this node presented."""
        self.protocol = SessionStateMachine(role, local, certified_id=certified_id, now=started_at)
        self.opened_at = started_at
        self.seed_name: str | None = None
        """The configured seed that the peer is, if any; labels the round-trip metric."""
        self.peer: Established | None = None
        self.outcome: Closed | Failed | None = None
        """How the session ended; None while it is open."""
        self.goodbye: Goodbye | None = None
        self.ended = trio.Event()
        self._rtt_samples: deque[RttSample] = deque(maxlen=MAX_RTT_SAMPLES)
        self._local = local
        self._handlers = handlers
        self._outgoing: deque[bytes] = deque()
        self._requests: deque[Request] = deque()
        self._wake = trio.Event()
        self._flushed = trio.Event()
        self._queue_space = trio.lowlevel.ParkingLot()
        self._slots = trio.lowlevel.ParkingLot()
        self._pong_waiters = trio.lowlevel.ParkingLot()
        self._replies: dict[int, _PendingReply] = {}
        self._abandoned: dict[int, str] = {}
        """The methods of the unanswered requests whose callers have given up, by id."""
        self._reading: trio.CancelScope | None = None

    @property
    def initiator_id(self) -> str:
        """The id of the node that dialled."""
        return self._local.node_id if self.role is Role.INITIATOR else self.node_id

    def describe(self) -> responses.PeerView:
        """Describe the session for the API and ``novacron peers``."""
        link = self.statistics()
        peer = self.peer
        return {
            "node_id": self.node_id,
            "address": self.stream.peer_address,
            "advertised": peer.address if peer is not None else None,
            "role": str(self.role),
            "state": str(self.protocol.state),
            "seconds": trio.current_time() - self.opened_at,
            "round_trip_seconds": link.round_trip,
            "round_trip_minimum_seconds": link.round_trip_minimum,
            "jitter_seconds": link.jitter,
            "loss": link.loss,
            "clock_offset_seconds": link.clock_offset,
            "pings": link.samples,
        }

    @property
    def boot_id(self) -> str:
        """Identifies the peer's process; new after each start of that node."""
        return self.peer.boot_id if self.peer is not None else ""

    @property
    def uses_paths(self) -> bool:
        """Whether both nodes offered to run the session on two networks."""
        return self.peer is not None and bool(self.peer.features & FEATURE_PATHS)

    @property
    def best_address(self) -> str:
        """The peer's address: as dialled, else as advertised, else the connection's source."""
        advertised = self.peer.address if self.peer is not None else ""
        return (
            self.stream.peer_address
            if self.role is Role.INITIATOR or not advertised
            else advertised
        )

    async def ping(self, within: float) -> bool:
        """Ping the peer and return whether it responds *within* that many seconds."""
        # A late pong to an earlier ping may be the last thing that a dead peer sent.
        earlier = self.protocol.link.pings_sent
        self.schedule_ping_burst(1, 0.0)
        with trio.move_on_after(within):
            while self.outcome is None:
                if self.protocol.link.last_answered > earlier:
                    return True
                await self._pong_waiters.park()
        return False

    def statistics(self) -> LinkStatistics:
        """Return the round-trip time, jitter and loss measured by this session's pings."""
        return self.protocol.link.statistics(trio.current_time())

    @property
    def same_host(self) -> bool:
        """Whether the peer is on this host, judging by the addresses."""
        return self.stream.same_host

    def rtt_samples_since(self, samples: int) -> list[RttSample]:
        """Return the retained round-trip samples that follow the first *samples*."""
        count = min(self.protocol.link.samples - samples, len(self._rtt_samples))
        return list(self._rtt_samples)[-count:] if count > 0 else []

    def schedule_ping_burst(self, count: int, interval_seconds: float) -> None:
        """Schedule *count* pings at a shorter interval, within the protocol's rate limit."""
        self.protocol.schedule_ping_burst(count, interval_seconds, trio.current_time())
        self._wake.set()

    def rest(self, seconds: float) -> None:
        """Ping only every *seconds*, since other nodes vouch for the peer; 0 ends that."""
        if seconds:
            # They cannot vouch for the path from here.
            self.stream.keep_alive(self._local.ping_interval)
        before = self.protocol.next_deadline()
        self.protocol.rest(seconds, trio.current_time())
        if self.protocol.next_deadline() < before:
            self._wake.set()

    async def handshake(self) -> Established:
        """Exchange Hello and Welcome; on NetworkError the caller must still close the stream."""
        protocol = self.protocol
        try:
            if self.role is Role.INITIATOR:
                self._queue_outgoing_frame(protocol.start())
            while self.peer is None and self.outcome is None:
                with trio.move_on_at(protocol.next_deadline()) as wait:
                    await self._flush()
                    await self._receive_and_process_bytes()
                if wait.cancelled_caught:
                    self._handle_protocol_events(protocol.tick(trio.current_time()))
            if self.uses_paths:
                await self._flush()  # What follows the Welcome is framed differently.
        except TlsError as exc:
            self._end_session(Failed(exc.reason, exc))
        except NetworkError as exc:
            self._end_session(Failed("lost", exc))
        if self.peer is not None:
            return self.peer
        with trio.move_on_after(FLUSH_TIMEOUT_SECONDS), contextlib.suppress(NetworkError):
            await self._flush()
        assert isinstance(self.outcome, Failed)
        raise self.outcome.error

    async def run(self) -> Closed | Failed:
        """Serve the session until it ends, close the stream and return the outcome."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write_loop)
                with trio.CancelScope() as self._reading:
                    await self._read_and_dispatch_requests(nursery)
                # Let the writer flush the final frames, then cancel the handlers.
                await self._flushed.wait()
                nursery.cancel_scope.cancel()
        finally:
            await self.close()  # if cancelled, closes at once instead of lingering
        assert self.outcome is not None
        return self.outcome

    async def close(self) -> None:
        """Abort the session and close the stream. Idempotent."""
        self.abort()
        self.ended.set()
        await self.stream.aclose()

    def abort(self) -> None:
        """End the session without waiting for the peer; :meth:`run` returns soon."""
        self._end_session(Failed("closed", ConnectionLostError("this node closed the session")))

    def expel(self, error: NovaCronError, notice: str = "") -> None:
        """End the session with an untrusted peer at once, sending any revocation *notice*."""
        if notice and self.outcome is None and self.protocol.state not in ENDED:
            self._queue_outgoing_frame(self.protocol.send(Error(ErrorCode.REVOKED, notice)))
        lost = ConnectionLostError("this node terminated the session", why=str(error))
        self._end_session(Failed("revoked", lost))

    def leave(self, reason: GoodbyeReason, message: str) -> None:
        """Send Goodbye without waiting; the session ends once in-flight requests complete."""
        if self.protocol.state is State.OPEN:
            self._queue_outgoing_frame(self.protocol.send(Goodbye(reason, message)))
            self._handle_protocol_events(self.protocol.close_if_drained())
            self._wake_blocked_senders()

    async def request(self, method: str, body: bytes, *, within: float, label: str = "") -> bytes:
        """Call *method* on the peer and return the response body, *within* that many seconds.

        Raises:
          RequestFailedError: the peer returned an error; PeerNotServingError if it is starting.
          SessionTimeoutError: the request, or its wait for a slot, timed out.
          ConnectionLostError: the session has ended or is closing.
          MisuseError: *body* exceeds the peer's frame limit.
        """
        with spans.child_span(method, "client") as span:
            understood = self.peer and self.peer.features & FEATURE_TRACES
            field = messages.with_span(method, span.context) if span and understood else method
            return await self._send_request_and_wait(method, field, body, within, label)

    def abandoned_requests(self, label: str) -> int:
        """Return how many requests with *label* the peer has yet to answer, though nobody waits."""
        return sum(one == label for one in self._abandoned.values())

    async def _send_request_and_wait(
        self, method: str, field: str, body: bytes, within: float, label: str
    ) -> bytes:
        reply = _PendingReply()
        request_id: int | None = None
        try:
            with trio.move_on_after(within):
                await self._wait_request_slot()
                request_id = self.protocol.next_request_id()
                self._queue_outgoing_frame(self.protocol.send(Request(request_id, field, body)))
                self._replies[request_id] = reply
                await reply.done.wait()
        finally:
            if request_id is not None:
                self._replies.pop(request_id, None)
                if not reply.done.is_set():
                    self._abandoned[request_id] = label
        response = reply.response
        if response is not None:
            if response.status != STATUS_OK:
                raise self._failed_request_error(method, response)
            return response.body
        if reply.done.is_set():
            raise self._session_ended_error()
        raise SessionTimeoutError(f"peer request {method} timed out after {within:g} s")

    def _failed_request_error(self, method: str, response: Response) -> RequestFailedError:
        if response.status == STATUS_STARTING:
            return PeerNotServingError(method, STATUS_STARTING, response.message)
        features = self.peer.features if self.peer is not None else 0
        if response.status == STATUS_UNKNOWN_METHOD and unknown_means_starting(features, method):
            why = f"the node is starting, or its component for {method} is down"
            return PeerNotServingError(method, STATUS_STARTING, why)
        return RequestFailedError(method, response.status, response.message)

    async def _wait_request_slot(self) -> None:
        while True:
            if self.protocol.state is not State.OPEN:
                raise self._session_ended_error()
            if self.protocol.peer is not None and not self.protocol.supports_requests:
                raise MisuseError("cannot send a request", why="the peer does not accept requests")
            if not self.protocol.may_request:
                await self._slots.park()
            elif len(self._outgoing) >= MAX_QUEUED_FRAMES:
                await self._queue_space.park()
            else:
                return

    def _session_ended_error(self) -> NetworkError:
        if isinstance(self.outcome, Failed):
            return ConnectionLostError("the peer session ended", why=str(self.outcome.error))
        return ConnectionLostError(
            "the peer session ended", why="one of the nodes closed it normally"
        )

    async def _run_handler_and_respond(self, request: Request) -> None:
        method, parent = messages.split_span(request.method)
        handler = self._handlers.get(method)
        if handler is None:
            await self._send_response(request.id, STATUS_UNKNOWN_METHOD, "no such method")
            return
        try:
            with (parent and spans.begin(method, "server", parent)) or spans.UNTRACED:
                body = await handler(self, request.body)
        except PeerForbiddenError as exc:
            await self._send_response(request.id, STATUS_DENIED, exc.what)
        except NotServingYetError as exc:
            await self._send_response(request.id, STATUS_STARTING, exc.what)
        except NovaCronError as exc:
            await self._send_response(request.id, STATUS_FAILED, exc.what)
        except Exception:
            logger.exception(
                "a peer request handler failed", extra={"peer": self.node_id, "method": method}
            )
            await self._send_response(request.id, STATUS_INTERNAL, "internal error")
        else:
            await self._send_response(request.id, STATUS_OK, "", body)

    async def _send_response(self, id: int, status: int, message: str, body: bytes = b"") -> None:
        await self._wait_send_queue_space()
        protocol = self.protocol
        if protocol.state in ENDED:
            return
        try:
            data = protocol.send(Response(id, status, message[:128], body))
        except MisuseError:
            # The only thing a handler can get wrong here is the size of its response.
            logger.warning(
                "a response to a peer exceeded the frame limit", extra={"peer": self.node_id}
            )
            data = protocol.send(Response(id, STATUS_INTERNAL, "the response is too large", b""))
        self._queue_outgoing_frame(data)
        self._handle_protocol_events(protocol.close_if_drained())

    async def _receive_and_process_bytes(self) -> None:
        data = await self.stream.receive_some()
        BYTES.inc("received", by=len(data))
        protocol = self.protocol
        self._handle_protocol_events(
            protocol.receive(data, trio.current_time()) if data else protocol.receive_eof()
        )

    async def _read_and_dispatch_requests(self, nursery: trio.Nursery) -> None:
        try:
            while True:
                while self._requests:  # bounded by the in-flight request limit
                    nursery.start_soon(self._run_handler_and_respond, self._requests.popleft())
                await self._wait_send_queue_space()
                if self.outcome is not None:
                    return
                await self._receive_and_process_bytes()
        except NetworkError as exc:
            self._end_session(Failed("lost", exc))

    async def _write_loop(self) -> None:
        """Write queued frames and run the timers until the session has ended and is flushed."""
        protocol = self.protocol
        try:
            while self.outcome is None:
                await self._flush()
                self._handle_protocol_events(protocol.tick(trio.current_time()))
                if self._outgoing or self.outcome is not None:
                    continue
                self._wake = trio.Event()
                due = max(protocol.next_deadline(), trio.current_time())
                with trio.move_on_at(due):
                    await self._wake.wait()
                if (late_seconds := trio.current_time() - due) > STALL_SECONDS:
                    protocol.excuse_silence(late_seconds)
            with trio.move_on_after(FLUSH_TIMEOUT_SECONDS):
                await self._flush()
        except SessionTimeoutError as exc:
            self._end_session(Failed("write_timeout", exc))
        except NetworkError as exc:
            self._end_session(Failed("lost", exc))
        finally:
            self._flushed.set()

    async def _flush(self) -> None:
        """Write all queued frames; on SessionTimeoutError the stream is left mid-frame."""
        outgoing = self._outgoing
        timeout = self._local.idle_timeout
        while outgoing:
            batch = [outgoing.popleft()]
            size = len(batch[0])
            while outgoing and size + len(outgoing[0]) <= BATCH_BYTES:
                size += len(outgoing[0])
                batch.append(outgoing.popleft())
            self._queue_space.unpark_all()
            with trio.move_on_after(timeout) as scope:
                await self.stream.send_all(batch[0] if len(batch) == 1 else b"".join(batch))
            if scope.cancelled_caught:
                raise SessionTimeoutError(
                    f"writing to the peer timed out after {timeout:g} s", key="network.idle_timeout"
                )
            BYTES.inc("sent", by=size)

    async def _wait_send_queue_space(self) -> None:
        while len(self._outgoing) >= MAX_QUEUED_FRAMES and self.outcome is None:
            await self._queue_space.park()

    def _queue_outgoing_frame(self, data: bytes) -> None:
        self._outgoing.append(data)
        FRAMES.inc("sent", _FRAME_NAMES[data[5]])
        self._wake.set()

    def _handle_protocol_events(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, Transmit):
                self._queue_outgoing_frame(event.data)
            elif isinstance(event, Ping):
                FRAMES.inc("received", "ping")
            elif isinstance(event, Measured):
                FRAMES.inc("received", "pong")
                ROUND_TRIP.observe(event.round_trip)
                self._rtt_samples.append(RttSample(event.round_trip, self.stream.tcp_info()))
                self._pong_waiters.unpark_all()
                smoothed = self.protocol.link.round_trip.smoothed
                if self.seed_name is not None and smoothed is not None:
                    SEED_ROUND_TRIP.set(smoothed, self.seed_name)
            elif isinstance(event, Request):
                FRAMES.inc("received", "request")
                self._requests.append(event)
                if self.protocol.is_resting:
                    self._wake.set()  # Pings resume if the handler takes long.
            elif isinstance(event, Response):
                FRAMES.inc("received", "response")
                self._abandoned.pop(event.id, None)
                reply = self._replies.get(event.id)
                if reply is not None:
                    reply.response = event
                    reply.done.set()
                self._slots.unpark_all()
            elif isinstance(event, Goodbye):
                FRAMES.inc("received", "goodbye")
                self.goodbye = event
                if self.protocol.state is State.LEFT:
                    self._queue_outgoing_frame(
                        self.protocol.send(Goodbye(GoodbyeReason.UNNEEDED, ""))
                    )
                    self._handle_protocol_events(self.protocol.close_if_drained())
                self._wake_blocked_senders()
            elif isinstance(event, Established):
                self.peer = event
            elif isinstance(event, (Closed, Failed)):
                self._end_session(event)

    def _wake_blocked_senders(self) -> None:
        self._slots.unpark_all()
        self._queue_space.unpark_all()

    def _end_session(self, outcome: Closed | Failed) -> None:
        if self.outcome is not None:
            return
        self.outcome = outcome
        for reply in self._replies.values():
            reply.done.set()
        self._wake_blocked_senders()
        self._pong_waiters.unpark_all()
        self._wake.set()
        if self._reading is not None:
            self._reading.cancel()
