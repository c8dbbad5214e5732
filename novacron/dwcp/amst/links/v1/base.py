"""The state that objects and byte streams of protocol v1 share: progress, limit, outcome."""

from __future__ import annotations

import os
from array import array
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol, TypeAlias, TypeVar

import trio

from novacron.dwcp.amst.links.wire import ErrorNumber
from novacron.dwcp.errors import REFUSALS, LinkLostError, ObjectRefusedError
from novacron.dwcp.hde.report import EMPTY_REPORT, CompressionReport
from novacron.dwcp.link import Progress
from novacron.errors import DwcpError
from novacron.pacing.rates import Bucket

T = TypeVar("T")
Key: TypeAlias = tuple[int, int]
"""The object number and generation."""

SMALL_CREDIT_BYTES: Final = 64
"""Window credit consumed by a frame without payload."""


class SendQueue(Protocol):
    def wake_sender(self) -> None: ...
    def sort_by_priority(self) -> None: ...
    def queue_refusal(self, key: Key, number: ErrorNumber, os_errno: int) -> None: ...
    def queue_read_ack(self, key: Key, offset: int) -> None:
        """Queue an ACK telling the sender that a byte stream was consumed up to *offset*."""


class TransmissionLink(Protocol):
    """What a transmission needs of its link."""

    @property
    def outbound(self) -> SendQueue:
        """The sending half of the link."""

    def count_received_bytes(self, size: int) -> None: ...
    def remove_transmission(self, transmission: V1Transmission) -> None: ...
    async def run_in_thread(self, function: Callable[..., T], *arguments: object) -> T: ...


class V1Transmission:
    """The base class of protocol v1 transmissions (:class:`~novacron.dwcp.link.Transmission`)."""

    def __init__(
        self, link: TransmissionLink, key: Key, chunks: int, priority: int, limit_bps: int
    ) -> None:
        self.key = key
        self.priority = priority
        self.paused = False
        self.aborted = False
        self.bucket = Bucket(limit_bps, trio.current_time())
        self.error: DwcpError | None = None
        self._link = link
        self._finished = trio.Event()
        self._users = 0
        self._idle = trio.lowlevel.ParkingLot()
        self._chunks = chunks
        self._done_bytes = 0
        self._moved_bytes = 0
        self._zero_bytes = 0
        self._done_chunks = 0

    async def wait(self) -> None:
        """Wait until the transmission finishes; raise its error if it failed."""
        await self._finished.wait()
        if self.error is not None:
            # Raise a copy: several tasks may wait, and each adds its traceback.
            raise type(self.error)(
                self.error.what, why=self.error.why, remedy=self.error.remedy, key=self.error.key
            )

    def progress(self) -> Progress:
        return Progress(
            self._done_bytes,
            self._moved_bytes,
            self._zero_bytes,
            0,
            self._done_chunks,
            self._chunks,
        )

    def coding(self) -> CompressionReport:
        """Return an empty compression report: protocol v1 does not compress."""
        return EMPTY_REPORT

    def pause(self, paused: bool) -> None:
        self.paused = paused
        self._link.outbound.wake_sender()

    def limit(self, bytes_per_second: int) -> None:
        """Set the transmission's rate limit; 0 removes it."""
        if bytes_per_second != self.bucket.rate:
            # Use a new bucket, so that debt from a lower limit does not carry over.
            self.bucket = Bucket(bytes_per_second, trio.current_time())
        self._link.outbound.wake_sender()

    def prioritise(self, priority: int) -> None:
        """Change this transmission's priority and reorder the link's send queue."""
        self.priority = priority
        self._link.outbound.sort_by_priority()

    def set_precedence(self, precedes: bool) -> None:
        """Do nothing: on a single connection, the order of the send queue is all there is."""

    def bitmap(self) -> bytes:
        """Return the bitmap of completed chunks; empty unless a subclass tracks chunks."""
        return b""

    def leaves(self, first: int, count: int) -> array[int]:
        """Return no chunk checksums; subclasses that track chunks override this."""
        return array("I")

    async def aclose(self) -> None:
        self.abort()
        with trio.CancelScope(shield=True):
            while self._users:
                await self._idle.park()
        await trio.lowlevel.cancel_shielded_checkpoint()

    @property
    def finished(self) -> bool:
        return self._finished.is_set()

    def finish(self, error: DwcpError | None = None) -> None:
        """Complete the transmission, with *error* if it failed; later calls are ignored."""
        if not self._finished.is_set():
            self.error = error
            self._finished.set()

    def abort(self) -> None:
        """Abort the transmission: start no further I/O for it."""
        if not self.aborted:
            self.aborted = True
            self._link.remove_transmission(self)
            self.finish(LinkLostError("the transmission did not complete", why="aborted locally"))

    def has_data_to_send(self) -> bool:
        return False

    def on_refused(self, number: int, os_errno: int) -> None:
        """Fail the transmission with the error by which the peer refused it."""
        why = os.strerror(os_errno) if os_errno else REFUSALS.get(ErrorNumber(number).name, "")
        self.finish(
            ObjectRefusedError(
                "the peer refused the object",
                why=why or "system error on the peer",
                remedy="check the peer's log",
            )
        )

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Block :meth:`aclose` while the descriptor or buffer is in use."""
        self._users += 1
        try:
            yield
        finally:
            self._decrement_use_count()

    def _decrement_use_count(self) -> None:
        """Release one use of the transmission, and wake the waiters after the last."""
        self._users -= 1
        if not self._users:
            self._idle.unpark_all()
