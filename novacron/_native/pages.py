"""Transfers a guest's RAM between two QEMUs; see ``native/include/nc_pages.h``.

Calls block without the GIL, and end when they are cancelled and their sockets are shut down. The
link encrypts the pages: ``native/src/amst/nc_amst_encryption.c``.
"""

from __future__ import annotations

import contextlib
import mmap
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from novacron._native.ffi import native, struct_to_record
from novacron.record import Record
from novacron.system.guest_ram import GuestRam

if TYPE_CHECKING:
    from novacron._native.handover import Handover


class SendTerms(Record):
    cache_bytes: int
    """The most memory for copies of sent pages, the bases of deltas."""
    limit_bps: int
    """Bytes per second on the wire; 0 for no limit."""
    round_trip_seconds: float
    coders: int
    """Threads that encode for a single stream; lanes have one each."""
    ram: GuestRam | None = None
    """The guest's RAM, whose samples tell what is worth preparing and caching."""
    recheck: bool = False
    """Whether to compare the DIMMs with what was sent, once the guest has stopped."""


class PageCounts(Record):
    """Counters of one end of a migration."""

    stream_bytes: int
    """Bytes of QEMU's stream."""
    wire_bytes: int
    """Bytes that were sent for them."""
    zero_pages: int  # not sent
    whole_pages: int
    changed_pages: int
    """Sent as the difference from their last version."""
    equal_pages: int
    """Pages that QEMU sent again unchanged."""
    passed_bytes: int
    """Bytes passed through unchanged: not pages, or not understood."""
    resent_bytes: int
    """Bytes for pages that were sent before, not yet compressed."""
    made_batches: int
    written_batches: int
    found_pages: int
    """Pages that the destination has in an image."""
    resent_pages: int
    resent_wire_bytes: int
    """Bytes on the wire for those pages."""


@contextlib.contextmanager
def _guest_ram_struct(ram: GuestRam, *, map_shared: bool) -> Iterator[Any]:
    """Yield the ``struct nc_guest_ram *`` of *ram*."""
    ffi = native().ffi
    blocks = [
        (block.name.encode() + b"\0", block.offset_bytes, block.address, block.size_bytes)
        for block in ram.blocks
    ]
    fields = {
        "blocks": ffi.new("struct nc_ram_block[]", blocks),
        "block_count": len(blocks),
        "descriptor": ram.descriptor,
        "page_map": ram.page_map,
        "pid": ram.pid,
        "address": ram.address,
        "size": ram.size_bytes,
    }
    with contextlib.ExitStack() as stack:
        if map_shared and not ram.address:
            mapped = stack.enter_context(mmap.mmap(ram.descriptor, ram.size_bytes))
            fields["memory"] = stack.enter_context(ffi.from_buffer("uint8_t[]", mapped))
        yield ffi.new("struct nc_guest_ram *", fields)


MAX_IMAGES = 8
"""Disk images that are searched for one guest's pages."""


class PageStream:
    """One end of a migration's RAM stream. Its counters can be read while it runs.

    *wire* is the socket of a single stream, or the queues of the state lane and the page lanes.
    *images* are descriptors of the shared images, in the same order on both sides: page index files
    at the sender, NBD sockets at the receiver. Raises NativeUnavailableError.
    """

    def __init__(self, wire: int | Sequence[Handover], images: Sequence[int] = ()) -> None:
        self._native = native()
        self._queues = () if isinstance(wire, int) else tuple(wire)
        wires: dict[str, object] = {"socket": wire}
        if self._queues:
            state, *pages = (queue.pointer for queue in self._queues)
            wires = {"socket": -1, "lanes": len(pages), "state": state, "pages": pages}
        self._wires = self._native.ffi.new("struct nc_pages_wires *", wires)
        self._terms = self._native.ffi.new("struct nc_pages_terms *")
        self._counts = self._native.ffi.new("struct nc_pages_counts *")
        self._images = self._native.ffi.new(
            "struct nc_pages_images *", {"count": len(images), "files": list(images)}
        )

    @property
    def damaged(self) -> int | None:
        """The index of the image that caused an error, if any."""
        return int(self._images.damaged) - 1 if self._images.damaged else None

    def set_pages_read(self, pages: int) -> None:
        """Report how many pages the receiver has read from its images, for flow control."""
        self._images.read_pages = pages

    def counts(self) -> PageCounts:
        """Return the migration's current page and byte counters."""
        return struct_to_record(PageCounts, self._counts)

    def set_backlog(self, seconds: float) -> None:
        """Set how long the sender's data in flight may take to land after the first pass."""
        self._terms.backlog_ns = round(seconds * 1e9)

    def cancel(self) -> None:
        """End the waits that shutting down the sockets does not, and drop what has not left."""
        self._terms.cancelled = 1
        for queue in self._queues:
            queue.abandon()

    def send(self, source: int, terms: SendTerms) -> None:
        """Encode QEMU's migration stream from socket *source* and send it.

        Raises NativeClosedError on a disconnect, and NativeProtocolError for an invalid stream.
        """
        self._terms.budget, self._terms.limit = terms.cache_bytes, terms.limit_bps
        self._terms.round_trip_ns = round(terms.round_trip_seconds * 1e9)
        self._terms.recheck = terms.recheck
        self._wires.lanes = self._wires.lanes or terms.coders
        with _guest_ram_struct(terms.ram or GuestRam(-1, 0), map_shared=False) as ram:
            self._terms.ram = ram[0]
            self._native.call(
                "cannot send the VM's memory",
                self._native.lib.nc_pages_send,
                source,
                self._wires,
                self._terms,
                self._images,
                self._counts,
            )

    def receive(self, target: int, ram: GuestRam) -> None:
        """Decode the stream into the guest's *ram* and QEMU's socket *target*.

        Raises:
          NativeClosedError: the source disconnected.
          NativeProtocolError, NativeIntegrityError: the stream is invalid or corrupt.
        """
        with _guest_ram_struct(ram, map_shared=True) as place:
            self._native.call(
                "cannot receive the VM's memory",
                self._native.lib.nc_pages_receive,
                self._wires,
                target,
                place,
                self._images,
                self._counts,
            )


def build_index(server: int, ranges: Sequence[tuple[int, int]], file: int) -> None:
    """Write the page index of the image on NBD socket *server* to *file*. Raises NativeError.

    *ranges* are the offsets and sizes of its data. Blocks; shut the socket down to abort.
    """
    library = native()
    numbers = library.ffi.new("uint64_t[]", [number for one in ranges for number in one])
    library.call(
        "cannot build the image's page index",
        library.lib.nc_pages_index,
        server,
        numbers,
        len(ranges),
        file,
    )
