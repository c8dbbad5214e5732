"""The interface of a link between two nodes, and the records that cross it.

The C engine (protocol v3) and the Python fallback (v1) implement it, and pass the same contract suite
(``tests/contracts/check_link.py``).

Example, sending a file over a link on which the other end called ``receive_object(7, 0, …)``::

    sent = link.send_object(7, 0, Source(fd=fd, size=size), chunk_bytes=1 << 20)
    try:
        await sent.wait()
    finally:
        await sent.aclose()   # from here on nothing reads fd any more
"""

from __future__ import annotations

import enum
from array import array
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from novacron.dwcp.hde.report import CompressionReport
from novacron.errors import DwcpError
from novacron.record import Record

if TYPE_CHECKING:
    from novacron._native.handover import Handover

MIN_CHUNK_BYTES = 64 * 1024
MAX_CHUNK_BYTES = 4 * 1024 * 1024
LANES: Final = "lanes"
"""Among a link's codecs: its byte streams can be compressed, and can carry whole buffers."""
MAX_LANES: Final = 64


class Traffic(enum.IntEnum):
    """The traffic class, or ``priority``, of an object or byte stream. CONTROL goes strictly first and
    may borrow from rate limits; the others share the rest by ``dwcp.acp.weights``."""

    CONTROL = 0
    STATE = 1
    MIGRATION = 2
    BULK = 3


class Coding(Record):
    """How an object is compressed in transit; a link without codecs ignores it."""

    policy: str = "adaptive"
    """``adaptive``: the fastest codec per chunk. ``fixed``: *codec* at *level* if it shrinks the
    chunk. ``off``: no compression and no zero detection, except for holes."""
    codec: str = "zstd"  # raw, lz4 or zstd
    level: int = 3
    """For zstd -7 to 19; for lz4 the acceleration, where 1 compresses best."""
    level_min: int = -5
    """The range of zstd levels for ``adaptive``."""
    level_max: int = 9


PLAIN: Final = Coding("off")


class Base(Record):
    """The basis for delta encoding: an earlier version that the receiver has. Both ends use the
    same *id*. A chunk whose base turns out to differ is sent whole.

    Give a descriptor or memory of the object's size, which may be the target itself. For a source,
    *held* may instead list the ranges that the receiver has; it has zeros elsewhere.
    """

    id: int  # 1 to 2^32 - 1
    fd: int | None = None
    memory: Any = None
    held: Sequence[tuple[int, int]] = ()
    """The (offset, size) of each range, ordered and disjoint."""


class Source(Record):
    """Where an object's bytes are read: a descriptor or memory, exactly one of them.

    The descriptor stays the caller's and is read with ``pread``; it and the memory must stay until
    :meth:`Transmission.aclose` returned.
    """

    size: int
    fd: int | None = None
    memory: Any = None
    """An object with the buffer protocol, of at least *size* bytes, C-contiguous."""
    sparse: bool = False
    """Detect holes (``SEEK_DATA``) and preserve them."""
    stable: bool = False
    """The memory does not change, so it may be sent without a copy. If it does change, the checksum
    fails and the stream ends; the target is not corrupted."""
    coding: Coding | None = None  # None disables compression
    base: Base | None = None


class Target(Record):
    """Where an object's bytes are written; ownership is as for :class:`Source`."""

    size: int
    fd: int | None = None
    memory: Any = None
    sparse: bool = False
    """The target is already zeroed, so all-zero blocks are not written."""
    base: Base | None = None


class Have(Record):
    """The chunks of an object that the receiver already has."""

    bits: bytes
    """Bit ``i`` of byte ``i // 8``, least significant first, for chunk ``i``."""
    leaves: array[int]
    """``array("I")``: the CRC-32 of each chunk; valid only for chunks in *bits*."""


class Progress(Record):
    """The progress of an object or byte stream, in content bytes."""

    done_bytes: int
    """Acknowledged or written, including holes and data that was already present."""
    moved_bytes: int
    """The part of *done_bytes* that crossed the link."""
    zero_bytes: int
    """The part of *done_bytes* that was holes."""
    resent_bytes: int
    """Retransmitted because a stream was lost or too slow."""
    done_chunks: int
    chunks: int


class StreamStatistics(Record):
    """Lifetime statistics of one connection; times in microseconds, rates in bytes per second."""

    id: int
    state: str  # greeting, open or retiring
    mover: str
    """The transport; named ``mover`` as in the API."""
    sent_bytes: int
    received_bytes: int
    wire_sent_bytes: int
    wire_received_bytes: int
    in_flight_bytes: int
    rtt_us: int = 0
    rttvar_us: int = 0
    min_rtt_us: int = 0
    base_rtt_us: int = 0
    """BBR's minimum RTT over the last ten seconds; 0 without BBR."""
    snd_cwnd: int = 0
    snd_mss: int = 0
    unsent_bytes: int = 0
    total_retrans: int = 0
    segments_out: int = 0
    """Data segments, including retransmissions."""
    needless_retrans: int = 0  # spurious retransmissions
    delivered: int = 0
    delivered_ce: int = 0
    ecn: bool = False
    app_limited: bool = False
    acked_bytes: int = 0  # acknowledged by TCP
    delivery_rate: int = 0
    pacing_rate: int = 0
    busy_us: int = 0
    rwnd_limited_us: int = 0
    sndbuf_limited_us: int = 0
    congestion: str = ""
    """The kernel's name of the congestion control; empty if unknown or not TCP."""
    epoch: int = 0


class LinkCounters(Record):
    """Totals of a link since it was opened; all but the last two only grow."""

    sent_bytes: int = 0
    """Content acknowledged by the peer."""
    received_bytes: int = 0
    wire_sent_bytes: int = 0
    wire_received_bytes: int = 0
    resent_bytes: int = 0
    duplicate_bytes: int = 0
    """Received a second time and dropped."""
    hedged_chunks: int = 0
    """Repeated on a second stream because the first was slow."""
    bad_frames: int = 0
    """Rejected for a bad tag, checksum or protocol violation; each closes its stream."""
    limited_ns: int = 0
    starved_ns: int = 0
    """Stream time with nothing to send."""
    window_ns: int = 0
    rekeys: int = 0
    in_flight_bytes: int = 0
    streams: int = 0


class LinkStatistics(Record):
    counters: LinkCounters
    streams: Sequence[StreamStatistics]


class Transmission(Protocol):
    """One end of an object or byte stream in transit; close it with :meth:`aclose`."""

    async def wait(self) -> None:
        """Wait until all data is acknowledged (sender) or written (receiver).

        Raises:
          ObjectRefusedError: the peer cannot write the object or does not expect it.
          SourceReadError, TargetWriteError: local I/O failed.
          LinkLostError: the link ended.
        """

    def progress(self) -> Progress: ...

    def coding(self) -> CompressionReport:
        """Return the compression statistics so far; a byte stream has them only at its sender."""

    def pause(self, paused: bool) -> None:
        """Pause or resume sending; chunks in flight still arrive."""

    def limit(self, bytes_per_second: int) -> None:
        """Set this transmission's rate limit; 0 for none."""

    def prioritise(self, priority: int) -> None:
        """Change the :class:`Traffic` class; objects in one class are served round-robin."""

    def set_precedence(self, precedes: bool) -> None:
        """Have the classes other than CONTROL yield nearly all of the link to this byte stream."""

    def bitmap(self) -> bytes:
        """Return the bitmap of an object's completed chunks, in the format of :attr:`Have.bits`.

        For an incomplete incoming object, this and :meth:`leaves` still work after closing.
        """

    def leaves(self, first: int, count: int) -> array[int]:
        """Return the CRC-32s of *count* chunks of an object, starting at *first*."""

    async def aclose(self) -> None:
        """Abort if unfinished and free the descriptor or memory; idempotent, even if cancelled."""


class Link(Protocol):
    """A bidirectional link to a peer that carries many objects and byte streams at once.

    The sender chooses ``number``: from 1, and unique among those active in its direction.
    ``generation`` counts attempts at the same object. The receiving end must be set up first.
    """

    @property
    def peer(self) -> str:
        """The peer's node id."""

    @property
    def link_id(self) -> bytes:
        """The link's 16-byte id, the same at both ends."""

    @property
    def protocol(self) -> int:
        """The protocol version: 3, or 1 for the fallback."""

    @property
    def transport(self) -> str:
        """The link's transport: ``tcp``, ``rdma`` or ``tls``."""

    @property
    def encrypted(self) -> bool:
        """Whether the link encrypts its payload."""

    @property
    def max_chunk_bytes(self) -> int: ...

    @property
    def codecs(self) -> Sequence[str]:
        """The codecs that both ends have: ``raw``, and any of ``lz4``, ``zstd``, ``delta``, ``lanes``."""

    def send_object(
        self,
        number: int,
        generation: int,
        source: Source,
        *,
        chunk_bytes: int,
        priority: int = 1,
        limit_bps: int = 0,
        have: Have | None = None,
    ) -> Transmission:
        """Start sending an object; raise LinkLostError if the link has ended."""

    def receive_object(
        self,
        number: int,
        generation: int,
        target: Target,
        *,
        chunk_bytes: int,
        have: Have | None = None,
    ) -> Transmission:
        """Start receiving an object from the peer into *target*."""

    def send_pipe(
        self,
        number: int,
        fd: int | Handover,
        *,
        chunk_bytes: int,
        priority: int = 0,
        window_bytes: int,
        lane: int = 0,
        coding: Coding | None = None,
    ) -> Transmission:
        """Send the data read from socket or pipe *fd* until EOF, as a byte stream.

        The descriptor is duplicated and made non-blocking; the caller may close its own. Different
        *lane* numbers use different connections and threads. Without :data:`LANES`, *coding* is
        ignored and *fd* must be a descriptor.
        """

    def receive_pipe(
        self, number: int, fd: int | Handover, *, window_bytes: int, lane: int = 0
    ) -> Transmission:
        """Receive a byte stream into *fd*; *window_bytes* and *lane* must equal the sender's.

        A socket is shut down for writing at EOF.
        """

    def limit(self, bytes_per_second: int) -> None:
        """Set the rate limit for everything that this end sends; 0 for none."""

    def statistics(self) -> LinkStatistics:
        """Return the link's traffic counters and the statistics of its streams."""

    async def wait_ended(self) -> DwcpError:
        """Wait until the link ends, and return the reason."""

    async def aclose(self) -> None:
        """Close the link; active transmissions fail with LinkLostError. Idempotent."""


MAX_CHUNKS: Final = 1 << 26
"""Per file (64 TiB by default); bounds per-chunk memory for huge sparse files."""


def chunk_count(size: int, chunk_bytes: int) -> int:
    return -(-size // chunk_bytes)


def validate_size(size: int, chunk_bytes: int) -> str:
    """Return why a file of *size* bytes is too large to transfer, or "" if it is not."""
    if chunk_count(size, chunk_bytes) <= MAX_CHUNKS:
        return ""
    return f"the file is {size} bytes including holes, and the limit is {MAX_CHUNKS * chunk_bytes}"
