"""The progress of a transfer: files and bytes, rates, and its share of a link's bytes on the wire."""

from __future__ import annotations

from typing import Any, Final

import trio

from novacron.dwcp.hde.report import CompressionReport
from novacron.dwcp.link import Link, Progress, Transmission
from novacron.dwcp.rates import RateMeter, eta_seconds
from novacron.observe import Counter
from novacron.record import Record

TRANSFER_BYTES: Final = Counter(
    "novacron_dwcp_transfer_bytes_total",
    "Payload bytes moved over links by transfers.",
    ("direction",),
)


DEDUPLICATED: Final = Counter(
    "novacron_dwcp_deduplicated_bytes_total",
    "Payload bytes not transferred because the receiver had them in other files.",
    ("direction",),
)


class Totals(Record):
    """A transfer's displayed and stored totals; bytes are payload, except ``wire_bytes``."""

    files_total: int = 0
    files_done: int = 0
    files_skipped: int = 0
    bytes_total: int = 0
    bytes_done: int = 0
    bytes_moved: int = 0
    bytes_zero: int = 0
    bytes_resent: int = 0
    bytes_deduplicated: int = 0
    wire_bytes: int = 0
    coding: dict[str, Any] = {}  # noqa: RUF012  never changed
    """:meth:`~novacron.dwcp.hde.report.CompressionReport.as_json`, over all attempts."""


class TransferCounters:
    """A transfer's live progress, resumed from *stored*; *direction* is ``sent`` or ``received``."""

    def __init__(self, stored: Totals, direction: str) -> None:
        self.files_total, self.bytes_total = stored.files_total, stored.bytes_total
        self.total_known = False
        self.files_skipped = stored.files_skipped
        self.deduplicated = stored.bytes_deduplicated
        self.files_done = self._done = 0  # in this attempt
        self.active: dict[Transmission, int] = {}  # objects on the link, with their sizes
        self._direction = direction
        self._stored = stored
        self._highest = stored.files_done, stored.bytes_done
        """Shown until a new attempt has caught up, so that progress does not jump back."""
        self._moved, self._zero = stored.bytes_moved, stored.bytes_zero
        self._resent, self._wire_bytes = stored.bytes_resent, float(stored.wire_bytes)
        self._exported = stored.bytes_moved
        self._parts = 0
        self._coded = CompressionReport.from_json(stored.coding)
        self._wire: WireShare | None = None
        self._rate, self._wire_rate, self._advance = RateMeter(), RateMeter(), RateMeter()

    def progress(self) -> Progress:
        done, moved, zero, resent = self._done, self._moved, self._zero, self._resent
        for transmission in self.active:
            found = transmission.progress()
            done += found.done_bytes
            moved += found.moved_bytes
            zero += found.zero_bytes
            resent += found.resent_bytes
        return Progress(done, moved, zero, resent, 0, 0)

    def completed(self) -> tuple[int, int]:
        """Return the numbers of files and bytes that the receiver has."""
        files, size = self._highest
        return (
            max(self.files_done, min(files, self.files_total)),
            max(self.progress().done_bytes, min(size, self.bytes_total)),
        )

    def compression_report(self) -> CompressionReport:
        found = self._coded
        for transmission in self.active:
            found = found.plus(transmission.coding())
        return found

    def totals(self) -> Totals:
        progress = self.progress()
        files_done, bytes_done = self.completed()
        return Totals(
            files_total=max(self.files_total, files_done),
            files_done=files_done,
            files_skipped=self.files_skipped,
            bytes_total=max(self.bytes_total, bytes_done),
            bytes_done=bytes_done,
            bytes_moved=max(0, progress.moved_bytes - self._parts),
            bytes_zero=progress.zero_bytes,
            bytes_resent=progress.resent_bytes,
            bytes_deduplicated=self.deduplicated,
            wire_bytes=int(self._wire_bytes),
            coding=dict(self.compression_report().as_json()),
        )

    def rates(self) -> tuple[float, float, float | None]:
        """Return the payload and wire rates in bytes per second, and the ETA in seconds."""
        now, left = trio.current_time(), self.bytes_total - self.completed()[1]
        eta = eta_seconds(left, self._advance.rate(now)) if self.total_known else None
        return self._rate.rate(now), self._wire_rate.rate(now), eta

    def sample(self) -> None:
        """Update the rate meters and the byte metric; called twice a second."""
        now, found = trio.current_time(), self.progress()
        self._rate.add_sample(now, found.moved_bytes)
        self._advance.add_sample(now, found.moved_bytes + found.zero_bytes)
        if (moved := found.moved_bytes - self._parts) > self._exported:
            TRANSFER_BYTES.inc(self._direction, by=moved - self._exported)
            self._exported = moved
        if self._wire is not None:
            self._wire_bytes += self._wire.advance(found.moved_bytes)
            self._wire_rate.add_sample(now, int(self._wire_bytes))

    def begin_attempt(self, link: Link) -> None:
        """Reset the per-attempt counters, since each attempt offers all files again."""
        self._highest = self.completed()
        self.files_done = self._done = 0
        self._wire = WireShare(link, self._direction, self.progress().moved_bytes)
        self._rate, self._wire_rate, self._advance = RateMeter(), RateMeter(), RateMeter()
        self.sample()

    def end_attempt(self) -> None:
        """Take the final progress sample of a transfer attempt."""
        self._highest = self.completed()
        self.sample()
        self._wire = None

    def close(self) -> None:
        """Finalize the counters of an ended transfer: only complete files count as done."""
        self._highest = 0, 0
        DEDUPLICATED.inc(
            self._direction, by=max(0, self.deduplicated - self._stored.bytes_deduplicated)
        )

    def retire_object(self, transmission: Transmission) -> None:
        """Add a stopped object's bytes to the totals; :meth:`count_file` marks them done."""
        self._highest = self.completed()
        if self.active.pop(transmission, None) is None:
            return
        found = transmission.progress()
        self._moved += found.moved_bytes
        self._zero += found.zero_bytes
        self._resent += found.resent_bytes
        self._coded = self._coded.plus(transmission.coding())

    def count_partial_matches(self, size: int) -> None:
        """Count *size* deduplicated bytes inside chunks that the link reports as fully moved."""
        self._parts += size
        self.deduplicated += size

    def count_file(self, size: int) -> None:
        """Count a finished file, or a directory with *size* 0."""
        self.files_done += 1
        self._done += size


class WireShare:
    """Estimates one transfer's share of a link's wire bytes; *moved* is the transfer's total."""

    def __init__(self, link: Link, direction: str, moved: int) -> None:
        self._link = link
        self._direction = direction
        self._moved = moved
        self._wire, self._content = self._read_link_byte_counts()
        self._share = 0.0

    def _read_link_byte_counts(self) -> tuple[int, int]:
        """Return the link's wire bytes and content bytes in this transfer's direction."""
        counters = self._link.statistics().counters
        if self._direction == "sent":
            return counters.wire_sent_bytes, counters.sent_bytes
        return counters.wire_received_bytes, counters.received_bytes

    def advance(self, moved: int) -> float:
        """Return the transfer's wire bytes since the last call.

        Uses totals: per-interval deltas would miss bytes between reading *moved* and the link.
        """
        wire, content = self._read_link_byte_counts()
        wire, content, own = wire - self._wire, content - self._content, moved - self._moved
        share = wire * min(1.0, own / content) if content > 0 else float(own and wire)
        # A closed link's counters read zero; the share must not shrink.
        fresh = max(0.0, share - self._share)
        self._share += fresh
        return fresh
