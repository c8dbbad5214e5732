"""Transfers a guest's RAM between two QEMUs; see ``native/include/nc_pages.h``.

Calls block without the GIL, and end when their sockets are shut down. The link behind the *wire*
socket encrypts the pages: ``native/src/amst/nc_amst_encryption.c``.
"""

from __future__ import annotations

import contextlib
import mmap
from collections.abc import Iterator, Sequence
from typing import Any

from novacron._native.ffi import native, struct_to_record
from novacron.guest_ram import GuestRam
from novacron.record import Record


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
def _guest_ram_struct(ram: GuestRam) -> Iterator[Any]:
    """Yield the ``struct nc_guest_ram *`` of *ram*, which is mapped if it is shared."""
    ffi = native().ffi
    fields = {
        "descriptor": ram.descriptor,
        "page_map": ram.page_map,
        "pid": ram.pid,
        "address": ram.address,
        "size": ram.size_bytes,
    }
    with contextlib.ExitStack() as stack:
        if not ram.address:
            mapped = stack.enter_context(mmap.mmap(ram.descriptor, ram.size_bytes))
            fields["memory"] = stack.enter_context(ffi.from_buffer("uint8_t[]", mapped))
        yield ffi.new("struct nc_guest_ram *", fields)


MAX_IMAGES = 8
"""Disk images that are searched for one guest's pages."""


class PageStream:
    """One end of a migration's RAM stream. Its counters can be read while it runs.

    *images* are descriptors of the shared images, in the same order on both sides: page index files
    at the sender, NBD sockets at the receiver. Raises NativeUnavailableError.
    """

    def __init__(self, images: Sequence[int] = ()) -> None:
        self._native = native()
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

    def send(self, source: int, wire: int, budget: int, limit: int) -> None:
        """Encode QEMU's migration stream from socket *source* and send it to socket *wire*.

        *budget* is the size of the page cache for deltas, in bytes. *limit* is bytes per second, or
        0. Raises NativeClosedError on a disconnect, and NativeProtocolError for an invalid stream.
        """
        terms = self._native.ffi.new("struct nc_pages_terms *", {"budget": budget, "limit": limit})
        self._native.call(
            "cannot send the VM's memory",
            self._native.lib.nc_pages_send,
            source,
            wire,
            terms,
            self._images,
            self._counts,
        )

    def receive(self, wire: int, target: int, ram: GuestRam) -> None:
        """Decode socket *wire* into the guest's *ram* and QEMU's socket *target*.

        Raises:
          NativeClosedError: the source disconnected.
          NativeProtocolError, NativeIntegrityError: the stream is invalid or corrupt.
        """
        with _guest_ram_struct(ram) as place:
            self._native.call(
                "cannot receive the VM's memory",
                self._native.lib.nc_pages_receive,
                wire,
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
