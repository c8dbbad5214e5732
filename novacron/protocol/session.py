"""One peer session as a state machine: bytes and times in, bytes and events out.

The tables in :mod:`.states` define which messages each state allows; this module adds limits,
identities and deadlines. Times are seconds on the caller's monotonic clock.

Bad input never raises: it becomes a :class:`Failed` event in sequence, so the same bytes yield the
same events however they are chunked.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from novacron.pacing import clock
from novacron.protocol.codes import (
    FEATURE_REQUESTS,
    MAX_PROTOCOL_VERSION,
    MIN_PROTOCOL_VERSION,
    ErrorCode,
    MisuseError,
    ViolationError,
    format_features,
)
from novacron.protocol.events import (
    Closed,
    ConnectionLostError,
    Established,
    Event,
    Failed,
    Measured,
    RefusedError,
    SessionTimeoutError,
    Transmit,
)
from novacron.protocol.frames import FrameDecoder
from novacron.protocol.measure import PingTracker
from novacron.protocol.messages import (
    Error,
    Goodbye,
    Hello,
    Message,
    Ping,
    Pong,
    Request,
    Response,
    Welcome,
    decode,
    encode,
)
from novacron.protocol.states import ENDED, HANDSHAKE, RECEIVE, SEND, SETTLED, Role, State
from novacron.record import Record

MAX_HANDSHAKE_BYTES: Final = 4096
"""The largest possible Hello is under 800 bytes."""
MIN_PING_INTERVAL_SECONDS: Final = 0.05
MAX_BURST_PINGS: Final = 20
"""One second's worth at the minimum interval."""
MAX_PINGS_PER_SECOND: Final = 100
"""Five times the permitted rate. A flood is a violation, since replying costs more than pinging."""
OVERDUE_PINGS: Final = 1.5
"""Ping intervals of silence after which a witness stops vouching for a peer."""


class LocalParty(Record):
    """This side's identity, limits and timeouts (seconds); see :class:`Hello` for the fields."""

    node_id: str
    boot_id: str
    address: str = ""
    required: int = 0
    optional: int = FEATURE_REQUESTS
    max_frame_bytes: int = 1024 * 1024
    max_in_flight: int = 64
    handshake_timeout: float = 10.0
    idle_timeout: float = 60.0
    ping_interval: float = 5.0
    minimum_version: int = MIN_PROTOCOL_VERSION
    maximum_version: int = MAX_PROTOCOL_VERSION


class SessionStateMachine:
    """The protocol state machine for one end of a session; *now* starts the handshake timeout.

    *certified_id* is the node id in the peer's certificate; None only in tests without TLS.
    """

    def __init__(
        self,
        role: Role,
        local: LocalParty,
        *,
        certified_id: str | None,
        now: float,
        wall_clock_ns: Callable[[], int] = clock.wall_ns,
    ) -> None:
        self.role = role
        self.local = local
        self.state = State.START if role is Role.INITIATOR else State.AWAIT_HELLO
        self.peer: Established | None = None
        self.link = PingTracker()
        self._certified_id = certified_id
        self._wall_clock_ns = wall_clock_ns
        self._decoder = FrameDecoder(MAX_HANDSHAKE_BYTES)
        self._handshake_deadline = now + local.handshake_timeout
        self._last_frame = now
        self._excused_seconds = 0.0
        self._next_ping = now
        self._last_ping = -math.inf
        self._ping_interval = max(local.ping_interval, MIN_PING_INTERVAL_SECONDS)
        self._ping_sequence = 0
        self._extra_pings = 0
        self._extra_interval = MIN_PING_INTERVAL_SECONDS
        self._rest_seconds = 0.0
        self._awaits_frame = False
        """Whether a ping has gone out since the peer's last frame."""
        self._had_requests = False
        self._ping_window = now
        self._pings_in_window = 0
        self._next_request = 0
        self.outgoing_ids: set[int] = set()
        """Ids of our requests that the peer has not answered yet."""
        self.incoming_ids: set[int] = set()
        """Ids of the peer's requests that we have not answered yet."""

    def start(self) -> bytes:
        """Return the initiator's Hello; raise MisuseError on an acceptor or a second call."""
        return self.send(Hello._read(self._handshake_fields()))

    def _handshake_fields(self) -> dict[str, object]:
        """Return the fields of Hello and Welcome that describe this node."""
        return self.local._asdict() | {"clock_ns": self._wall_clock_ns()}

    def next_request_id(self) -> int:
        """Return a request id that is not in use."""
        while self._next_request in self.outgoing_ids:
            self._next_request = (self._next_request + 1) & 0xFFFFFFFF
        return self._next_request

    @property
    def supports_requests(self) -> bool:
        return self.peer is not None and bool(self.peer.features & FEATURE_REQUESTS)

    def idle_seconds(self, now: float) -> float:
        """Return the seconds for which the peer has been silent; 0 while no frame is expected."""
        return 0.0 if self.is_resting else now - self._last_frame

    @property
    def is_resting(self) -> bool:
        """Whether another node vouches for the peer, and no ping of this one is unanswered."""
        return self._rest_seconds > 0 and not self._awaits_frame

    def rest(self, seconds: float, now: float) -> None:
        """Ping only every *seconds* while no request is open; 0 ends that, and pings at once."""
        if self.is_resting and not seconds:
            self._presume_heard(now, OVERDUE_PINGS)
            self._next_ping = min(self._next_ping, max(now, self._last_ping + self._extra_interval))
        self._rest_seconds = seconds

    def _presume_heard(self, now: float, intervals: float) -> None:
        """Count a resting peer's silence from when a witness must still have heard it."""
        silence = min(intervals * self._ping_interval, self.local.idle_timeout / 2)
        self._last_frame = max(self._last_frame, now - silence)

    @property
    def may_request(self) -> bool:
        """Whether a Request would be allowed now."""
        return (
            self.state is State.OPEN
            and self.peer is not None
            and self.supports_requests
            and len(self.outgoing_ids) < self.peer.max_in_flight
        )

    def send(self, message: Message) -> bytes:
        """Encode *message* and record it as sent.

        Raises MisuseError, changing nothing, if it is invalid, over a limit or not allowed now.
        """
        kind = type(message)
        successor = SEND[self.state].get(kind)
        if successor is None:
            raise MisuseError(
                f"cannot send {kind.__name__}", why=f"the session is in state {self.state}"
            )
        if isinstance(message, Request):
            if not self.may_request or message.id in self.outgoing_ids:
                raise MisuseError(
                    "cannot send a request",
                    why="requests were not negotiated, the peer's in-flight limit is reached, or the id is in use",
                )
        elif isinstance(message, Response) and message.id not in self.incoming_ids:
            raise MisuseError("cannot send a response", why=f"request {message.id} is not pending")
        limit = MAX_HANDSHAKE_BYTES if self.peer is None else self.peer.max_frame_bytes
        data = encode(message, max_payload=limit)
        if isinstance(message, Request):
            self.outgoing_ids.add(message.id)
            self._next_request = (message.id + 1) & 0xFFFFFFFF
        elif isinstance(message, Response):
            self.incoming_ids.discard(message.id)
        self.state = successor
        return data

    def close_if_drained(self) -> list[Event]:
        """Close the session if both sides sent Goodbye and no request is open; call after send."""
        successor = SETTLED.get(self.state)
        if successor is None or self.outgoing_ids or self.incoming_ids:
            return []
        self.state = successor
        return [Closed()]

    def receive(self, data: bytes, now: float) -> list[Event]:
        """Process bytes and return events; all input after a Closed or Failed event is ignored."""
        events: list[Event] = []
        if self.state in ENDED:
            return events
        self._decoder.feed(data)
        try:
            while self.state not in ENDED:
                frame = self._decoder.next_frame()
                if frame is None:
                    break
                self._last_frame, self._awaits_frame = now, False
                self._excused_seconds = 0.0
                self._handle_received_message(decode(frame), now, events)
                events += self.close_if_drained()
        except ViolationError as violation:
            self._fail_on_protocol_violation(violation, events)
        return events

    def receive_eof(self) -> list[Event]:
        """Process the end of the connection and return the resulting events."""
        if self.state in ENDED:
            return []
        where = "inside a frame" if self._decoder.buffered_bytes else f"in state {self.state}"
        self.state = State.FAILED
        why = f"the peer disconnected {where}, without a Goodbye"
        return [Failed("lost", ConnectionLostError("the connection was lost", why=why))]

    def _handle_received_message(self, message: Message, now: float, events: list[Event]) -> None:
        kind = type(message)
        successor = RECEIVE[self.state].get(kind)
        if successor is None:
            raise ViolationError(
                ErrorCode.STATE, f"the peer sent {kind.__name__} in state {self.state}"
            )
        if isinstance(message, Ping):
            self._reject_ping_flood(now)
            self.state = successor
            pong = Pong(message.sequence, message.clock_ns, self._wall_clock_ns())
            events += (message, Transmit(self.send(pong)))
        elif isinstance(message, Pong):
            self._handle_pong(message, now, events)
        elif isinstance(message, Request):
            self._admit_peer_request(message, events)
        elif isinstance(message, Response):
            if message.id not in self.outgoing_ids:
                raise ViolationError(
                    ErrorCode.STATE,
                    f"the peer responded to request {message.id}, which is not pending",
                )
            self.outgoing_ids.discard(message.id)
            events.append(message)
        elif isinstance(message, Goodbye):
            events.append(message)
        elif isinstance(message, Error):
            events.append(Failed("refused", RefusedError(message.code, message.message)))
        elif isinstance(message, Hello):
            self._handle_hello(message, successor, now, events)
            return
        elif isinstance(message, Welcome):
            self._validate_welcome_message(message)
            self._complete_handshake(Established._read(message._asdict()), now, events)
        self.state = successor

    def _reject_ping_flood(self, now: float) -> None:
        if now - self._ping_window >= 1.0:
            # Pings delayed by an outage arrive all at once, and are not a flood.
            silence = now - self._ping_window - 1.0
            late = max(-self._pings_in_window, 0) + silence / MIN_PING_INTERVAL_SECONDS
            self._pings_in_window = -int(
                min(late, self.local.idle_timeout / MIN_PING_INTERVAL_SECONDS)
            )
            self._ping_window = now
        self._pings_in_window += 1
        if self._pings_in_window > MAX_PINGS_PER_SECOND:
            raise ViolationError(
                ErrorCode.LIMIT, f"the peer sent more than {MAX_PINGS_PER_SECOND} pings a second"
            )

    def _handle_pong(self, pong: Pong, now: float, events: list[Event]) -> None:
        if (self._ping_sequence - 1 - pong.sequence) & 0xFFFFFFFF >= 1 << 31 or (
            self._ping_sequence == 0
        ):
            raise ViolationError(
                ErrorCode.STATE, f"the peer answered ping {pong.sequence}, which was not sent"
            )
        round_trip = self.link.pong_received(pong.sequence, now)
        if round_trip is not None:
            self.link.update_clock_offset(pong.ping_clock_ns, pong.clock_ns, self._wall_clock_ns())
            events.append(Measured(round_trip))

    def _admit_peer_request(self, request: Request, events: list[Event]) -> None:
        if not self.supports_requests:
            raise ViolationError(
                ErrorCode.STATE, "the peer sent a request, but requests were not negotiated"
            )
        if request.id in self.incoming_ids:
            raise ViolationError(ErrorCode.STATE, f"duplicate request id {request.id}")
        if len(self.incoming_ids) >= self.local.max_in_flight:
            raise ViolationError(
                ErrorCode.LIMIT,
                f"the peer has more than {self.local.max_in_flight} requests in flight",
            )
        self.incoming_ids.add(request.id)
        events.append(request)

    def _handle_hello(
        self, hello: Hello, successor: State, now: float, events: list[Event]
    ) -> None:
        self._verify_peer_node_id(hello)
        local = self.local
        version = min(hello.maximum_version, local.maximum_version)
        if version < max(hello.minimum_version, local.minimum_version):
            raise ViolationError(
                ErrorCode.VERSION,
                "no protocol version in common",
                why=f"the peer speaks {hello.minimum_version} to {hello.maximum_version}, "
                f"this node {local.minimum_version} to {local.maximum_version}",
                remedy="upgrade the older node",
            )
        offered = hello.required | hello.optional
        known = local.required | local.optional
        self._raise_if_features_missing(
            hello.required & ~known, "the peer requires", "this node lacks"
        )
        self._raise_if_features_missing(
            local.required & ~offered, "this node requires", "the peer lacks"
        )
        self.state = successor
        agreed = {"version": version, "features": offered & known}
        events.append(Transmit(self.send(Welcome._read(self._handshake_fields() | agreed))))
        self._complete_handshake(Established._read(hello._asdict() | agreed), now, events)

    def _validate_welcome_message(self, welcome: Welcome) -> None:
        self._verify_peer_node_id(welcome)
        local = self.local
        if not local.minimum_version <= welcome.version <= local.maximum_version:
            raise ViolationError(
                ErrorCode.VERSION,
                f"the peer chose protocol version {welcome.version}",
                why=f"this node offered {local.minimum_version} to {local.maximum_version}",
            )
        known = local.required | local.optional
        self._raise_if_features_missing(
            welcome.features & ~known, "the peer uses", "this node did not offer"
        )
        self._raise_if_features_missing(
            local.required & ~welcome.features, "this node requires", "the peer lacks"
        )

    def _raise_if_features_missing(self, missing: int, who: str, verdict: str) -> None:
        if missing:
            raise ViolationError(
                ErrorCode.FEATURE,
                f"{who} the feature {format_features(missing)}",
                why=f"{verdict} it",
                remedy="upgrade the older node",
            )

    def _verify_peer_node_id(self, peer: Hello | Welcome) -> None:
        node_id = peer.node_id
        if node_id == self.local.node_id and peer.boot_id != self.local.boot_id:
            raise ViolationError(
                ErrorCode.IN_USE,
                f"node id {node_id} is in use at both ends of the session",
                why="one of the two nodes runs on a copy of the other's data directory",
                remedy="run `novacron identity new` on the copy, while it is stopped",
            )
        if node_id == self.local.node_id:
            raise ViolationError(
                ErrorCode.SELF,
                "both ends of the session are this node",
                remedy="remove this node's own address from network.seeds",
            )
        if self._certified_id is not None and node_id != self._certified_id:
            raise ViolationError(
                ErrorCode.IDENTITY,
                f"the peer claims to be node {node_id}",
                why=f"its certificate was issued for {self._certified_id}",
            )

    def _complete_handshake(self, peer: Established, now: float, events: list[Event]) -> None:
        self.peer = peer
        self._decoder.max_payload = self.local.max_frame_bytes
        self._next_ping = now
        events.append(self.peer)

    def schedule_ping_burst(self, count: int, interval_seconds: float, now: float) -> None:
        """Send the next *count* pings at a shorter interval, if the session is open.

        The minimum interval still applies, and pings left from an earlier burst count towards
        *count*.
        """
        if self.state is not State.OPEN:
            return
        self._extra_pings = max(self._extra_pings, min(count, MAX_BURST_PINGS))
        self._extra_interval = max(interval_seconds, MIN_PING_INTERVAL_SECONDS)
        self._next_ping = min(self._next_ping, max(now, self._last_ping + self._extra_interval))

    def excuse_silence(self, seconds: float) -> None:
        """Delay the idle timeout by a stall of this node, in which it neither pinged nor read."""
        self._excused_seconds += seconds

    def _idle_deadline(self) -> float:
        return self._last_frame + self.local.idle_timeout + self._excused_seconds

    def next_deadline(self) -> float:
        """Return when :meth:`tick` is next due, or infinity if the session has ended."""
        if self.state in ENDED:
            return float("inf")
        if self.state in HANDSHAKE:
            return self._handshake_deadline
        if not self.is_resting:
            return min(self._idle_deadline(), self._next_ping)
        if self._had_requests or self._extra_pings or self.state is not State.OPEN:
            return self._next_ping
        return max(self._next_ping, self._last_ping + self._rest_seconds)

    def tick(self, now: float) -> list[Event]:
        """Run the timers that are due: send a ping, or time out a silent peer."""
        events: list[Event] = []
        has_requests = bool(self.outgoing_ids or self.incoming_ids)
        if self.is_resting and has_requests and not (self._had_requests or self._extra_pings):
            # Most requests are answered before this, and so cost no ping.
            self._next_ping = max(self._next_ping, now + self._ping_interval / 2)
        self._had_requests = has_requests
        if self.state in ENDED or now < self.next_deadline():
            return events
        if self.is_resting:
            self._presume_heard(now, 1.0)
        if self.state in HANDSHAKE:
            self._fail_with_timeout(
                "handshake_timeout",
                f"the peer handshake timed out after {self.local.handshake_timeout:g} s",
                "network.handshake_timeout",
                events,
            )
        elif now >= self._idle_deadline():
            self._fail_with_timeout(
                "idle_timeout",
                f"the peer sent no frame for {self.local.idle_timeout:g} s",
                "network.idle_timeout",
                events,
            )
        else:
            sequence = self._ping_sequence
            self._ping_sequence = (sequence + 1) & 0xFFFFFFFF
            events.append(Transmit(self.send(Ping(sequence, self._wall_clock_ns()))))
            self.link.record_ping_sent(sequence, now)
            self._last_ping, self._awaits_frame = now, True
            self._extra_pings = max(self._extra_pings - 1, 0)
            self._next_ping = now + (
                min(self._extra_interval, self._ping_interval)
                if self._extra_pings
                else self._ping_interval
            )
        return events

    def _fail_with_timeout(self, reason: str, what: str, key: str, events: list[Event]) -> None:
        events.append(Transmit(self.send(Error(ErrorCode.TIMEOUT, what))))
        events.append(Failed(reason, SessionTimeoutError(what, key=key)))

    def _fail_on_protocol_violation(self, violation: ViolationError, events: list[Event]) -> None:
        # The text sent to the peer is our own: it contains none of its bytes and no secrets.
        text = violation.what + (f": {violation.why}" if violation.why else "")
        code = violation.error_code
        data = encode(Error(code, text[:500]))
        self.state = State.FAILED
        events.append(Transmit(data))
        events.append(Failed(code.name.lower(), violation))
