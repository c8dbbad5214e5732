"""One byte stream over a connection on each of two networks: bytes and times in, bytes out.

One path carries the data. The sender keeps it until it is acknowledged, and repeats it on the other
path if the first falls behind. The receiver discards what it already has, so a request is neither
lost nor carried out twice.

A path is judged only against the other one, never against the clock: both are probed at once, and
one is *overtaken* each time the other answers while it does not. A slow peer, or a stall of this
node, delays both answers alike, and so changes nothing.
"""

from __future__ import annotations

import math
import struct
from typing import Final, Literal

from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.units import MIB

PathName = Literal["first", "second"]

HEADER: Final = struct.Struct("!BQQH")
"""Flags, the bytes that the sender has read, the offset of the data, and its length."""
PROBE: Final = 1
"""Asks for an answer at once."""
ANSWER: Final = 2
"""A probe has arrived on this connection."""
DOUBT: Final = 4
"""The sender's other path is behind, so the receiver should probe too."""
END: Final = 8
"""The stream ends with this record."""
RECEIPT: Final = 16
"""Data has arrived on this connection. Unlike an answer, it may be older than the last probe."""

MAX_DATA_BYTES: Final = 16384 - HEADER.size
"""So that a record fits one TLS record."""
BATCH_BYTES: Final = 65536
WINDOW_BYTES: Final = 4 * MIB
"""The most that is sent and not yet read; about what TCP buffers on a single connection."""

PROBE_SECONDS: Final = 0.5
QUICK_PROBE_SECONDS: Final = 0.25
"""While a path is behind. It is longer than TCP needs to repeat a lost packet."""
RECEIPT_DELAY_SECONDS: Final = 0.2
"""Data is acknowledged this late, since a response often carries the receipt anyway."""
MAX_PATIENCE_SECONDS: Final = 1.5
"""For unacknowledged data, before both paths are probed. A slow peer gets more than the minimum."""
OVERTAKES_TO_SWITCH: Final = 2
OVERTAKES_TO_DROP: Final = 5
"""A second of quick probes."""
STEADY_SECONDS: Final = 5.0
"""How long a path must work after a fault before it counts as up, or is preferred again."""


class PathState:
    """What is known of one connection."""

    def __init__(self, name: PathName, steady_at: float, *, is_up: bool) -> None:
        self.name = name
        self.is_up = is_up
        self.steady_at = steady_at
        self.preferred_at = steady_at
        self.probed_at: float | None = None
        """When the probe was sent that is still unanswered."""
        self.overtaken = 0
        self.receipt_at = math.inf
        self.flags = 0
        """For the next record."""
        self.next_offset = 0
        self.has_sent_end = False
        self.incoming = bytearray()


class Multipath:
    """One end of the stream. Call :meth:`tick` at :meth:`next_deadline`, which any call may move."""

    def __init__(self) -> None:
        self.paths: dict[PathName, PathState] = {}
        self.active: PathState | None = None
        self.probe_seconds = PROBE_SECONDS
        """Between the probes of an idle stream."""
        self.has_peer_ended = False
        self._is_ending = False
        self._failed: set[PathName] = set()
        self._unacknowledged = bytearray()
        self._acknowledged = 0
        self._progress_at = 0.0
        self._patience_seconds = PROBE_SECONDS
        self._unread = bytearray()
        self._read = 0
        self._read_as_told = 0
        self._data_path: PathState | None = None
        """Where the peer's data last came from."""
        self._probed_at = -math.inf
        self._answered_at = -math.inf
        self._wants_probe = False

    def attach(self, name: PathName, now: float) -> PathState:
        """Add a new connection, in place of any other on that path."""
        if (old := self.paths.get(name)) is not None:
            self.detach(old)
        is_up = name not in self._failed or not self.paths
        path = PathState(name, now if is_up else now + STEADY_SECONDS, is_up=is_up)
        self.paths[name] = path
        if self.active is None:
            self._activate(path)
        self.probe_soon()
        return path

    def detach(self, path: PathState, *, has_failed: bool = True) -> None:
        """Forget a connection; the other one takes over. Idempotent."""
        if self.paths.get(path.name) is not path:
            return
        del self.paths[path.name]
        if has_failed:
            self._failed.add(path.name)
        if self.active is path:
            self.active = None
        for other in self.paths.values():
            other.is_up, other.overtaken = True, 0
            self._activate(other)
        self.probe_soon()

    def probe_soon(self) -> None:
        """Probe both paths without waiting for :attr:`probe_seconds`."""
        self._wants_probe = True

    def silent_seconds(self, now: float) -> float:
        """Return for how long the peer has left the probes on all paths unanswered."""
        waits = (
            0.0 if one.probed_at is None else now - one.probed_at for one in self.paths.values()
        )
        return min(waits, default=0.0)

    def write(self, data: bytes | memoryview, now: float) -> int:
        """Take as much of *data* as the window allows, and return how much that is."""
        if not self._unacknowledged:
            self._progress_at = now
        taken = data[: WINDOW_BYTES - len(self._unacknowledged)]
        self._unacknowledged += taken
        return len(taken)

    def end(self) -> None:
        """End the stream after what was written. Both paths carry that, as nobody will repeat it."""
        self._is_ending = True
        for path in self.paths.values():
            if path is not self.active:
                path.next_offset = 0

    def read(self, max_bytes: int, now: float) -> bytes:
        """Return the next bytes of the peer's stream; none if there are none yet."""
        data = bytes(self._unread[:max_bytes])
        del self._unread[:max_bytes]
        self._read += len(data)
        if data and (path := self._data_path) is not None:
            if self._read - self._read_as_told >= WINDOW_BYTES // 4:
                path.flags |= RECEIPT
            path.receipt_at = min(path.receipt_at, now + RECEIPT_DELAY_SECONDS)
        return data

    def has_output(self, path: PathState) -> bool:
        if self._is_ending:
            return not path.has_sent_end
        return bool(path.flags) or self._unsent_bytes(path) > 0

    def take_output(self, path: PathState) -> bytes:
        """Return the next records for a connection, and count them as sent."""
        records = bytearray()
        while len(records) < BATCH_BYTES and self.has_output(path):
            unsent = self._unsent_bytes(path)
            size = min(unsent, MAX_DATA_BYTES)
            offset = max(path.next_offset, self._acknowledged)
            flags = path.flags | (RECEIPT if path.receipt_at < math.inf else 0)
            if self._is_ending and size == unsent:
                flags, path.has_sent_end = flags | END, True
            records += HEADER.pack(flags, self._read, offset, size)
            start = offset - self._acknowledged
            records += self._unacknowledged[start : start + size]
            path.flags, path.receipt_at, path.next_offset = 0, math.inf, offset + size
            self._read_as_told = self._read
        return bytes(records)

    def receive(self, path: PathState, data: bytes, now: float) -> None:
        """Process bytes from a connection, which may detach the other. Raises ViolationError."""
        incoming = path.incoming
        incoming += data
        while len(incoming) >= HEADER.size and self.paths.get(path.name) is path:
            flags, acknowledged, offset, size = HEADER.unpack_from(incoming)
            if flags > PROBE | ANSWER | DOUBT | END | RECEIPT or size > MAX_DATA_BYTES:
                raise ViolationError(ErrorCode.FRAMING, "the peer sent an invalid record on a path")
            if len(incoming) < HEADER.size + size:
                return
            self._take_acknowledgement(acknowledged, now)
            if size or flags & END:
                self._take_data(path, offset, incoming[HEADER.size : HEADER.size + size], now)
            del incoming[: HEADER.size + size]
            self._take_flags(path, flags, now)

    def next_deadline(self) -> float:
        """Return when :meth:`tick` is next due."""
        return min([self._next_probe_at(), *(path.receipt_at for path in self.paths.values())])

    def tick(self, now: float) -> None:
        """Prepare the receipts and probes that are due."""
        for path in self.paths.values():
            if now >= path.receipt_at:
                path.flags, path.receipt_at = path.flags | RECEIPT, math.inf
        if now < self._next_probe_at():
            return
        self._probed_at, self._wants_probe = now, False
        flags = PROBE | (DOUBT if self._is_one_behind() else 0)
        for path in self.paths.values():
            if path.probed_at is None:
                path.flags, path.probed_at = path.flags | flags, now

    def _is_one_behind(self) -> bool:
        return any(path.overtaken for path in self.paths.values())

    def _next_probe_at(self) -> float:
        """A path has one probe outstanding at most, so a peer that is behind gets no more."""
        idle = [path for path in self.paths.values() if path.probed_at is None]
        if not idle or self._is_ending:
            return math.inf
        soonest = self._probed_at + QUICK_PROBE_SECONDS
        times = [soonest if self._wants_probe else self._probed_at + self.probe_seconds]
        if self._is_one_behind():
            times.append(self._answered_at + QUICK_PROBE_SECONDS)
        if self._unacknowledged:
            times.append(max(self._progress_at, self._probed_at) + self._patience_seconds)
        times += (path.steady_at for path in idle if not path.is_up)
        return max(soonest, min(times))

    def _unsent_bytes(self, path: PathState) -> int:
        if path is not self.active and not self._is_ending:
            return 0
        return len(self._unacknowledged) - max(0, path.next_offset - self._acknowledged)

    def _activate(self, path: PathState) -> None:
        if path is not self.active:
            self.active, path.next_offset = path, self._acknowledged

    def _take_acknowledgement(self, acknowledged: int, now: float) -> None:
        count = acknowledged - self._acknowledged
        if count > len(self._unacknowledged):
            raise ViolationError(ErrorCode.STATE, "the peer acknowledged bytes that were not sent")
        if count > 0:
            del self._unacknowledged[:count]
            patience = min(2 * (now - self._progress_at), MAX_PATIENCE_SECONDS)
            self._patience_seconds = max(PROBE_SECONDS, patience)
            self._acknowledged, self._progress_at = acknowledged, now

    def _take_data(self, path: PathState, offset: int, data: bytearray, now: float) -> None:
        received = self._read + len(self._unread)
        if offset > received:
            raise ViolationError(ErrorCode.STATE, "the peer left a gap in its stream")
        if offset + len(data) > self._read + WINDOW_BYTES:
            raise ViolationError(ErrorCode.LIMIT, "the peer sent more than the window allows")
        self._unread += data[received - offset :]
        self._data_path = path
        path.receipt_at = min(path.receipt_at, now + RECEIPT_DELAY_SECONDS)
        # The answer to a probe may be queued behind much data.
        path.overtaken = 0

    def _take_flags(self, path: PathState, flags: int, now: float) -> None:
        if flags & END:
            self.has_peer_ended = True
        if flags & RECEIPT:
            path.overtaken = 0  # The probe may be queued behind much data.
        if flags & PROBE:
            path.flags |= ANSWER
        # Not after a recent probe, or two nodes would keep each other probing a slow path.
        if flags & DOUBT and now - self._probed_at > 2 * PROBE_SECONDS:
            self.probe_soon()
        if flags & ANSWER and path.probed_at is not None:
            self._judge_paths(path, now)

    def _judge_paths(self, answered: PathState, now: float) -> None:
        answered.probed_at, answered.overtaken, self._answered_at = None, 0, now
        answered.is_up = answered.is_up or now >= answered.steady_at
        if answered.name == "first" and now >= answered.preferred_at:
            self._activate(answered)
        for other in list(self.paths.values()):
            if other.probed_at is None:
                continue
            other.overtaken += 1
            if other.overtaken >= OVERTAKES_TO_SWITCH:
                other.preferred_at = now + STEADY_SECONDS
                self._activate(answered)
            if other.overtaken >= OVERTAKES_TO_DROP:
                # A new connection works as soon as the network does; TCP would back off for long.
                self.detach(other)
