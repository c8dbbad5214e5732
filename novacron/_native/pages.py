"""A guest's memory between two QEMUs; see ``native/include/nc_pages.h``. Both calls block for as long as
it takes, without the interpreter's lock, and end when their sockets are shut down.

The link behind the *wire* socket encrypts the pages: ``native/src/nc_amst_encryption.c``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from novacron._native.ffi import native, record_of
from novacron.record import Record


class PageCounts(Record):
    """Counters of one end of a migration."""

    stream_bytes: int
    """Bytes of QEMU's stream."""
    wire_bytes: int
    """Bytes that were sent for them."""
    zero_pages: int
    """Pages of zeros, which are not sent."""
    whole_pages: int
    changed_pages: int
    """Sent as the difference from their last version."""
    equal_pages: int
    """Pages that QEMU sent again unchanged."""
    passed_bytes: int
    """Bytes that were passed through: no pages, or not understood."""
    resent_bytes: int
    """Bytes for pages that were sent before, not yet compressed."""
    made_batches: int
    written_batches: int
    """Batches that the wire has taken."""
    found_pages: int
    """Pages that the other side has in an image."""
    resent_pages: int
    """Pages that were sent before."""
    resent_wire_bytes: int
    """Bytes on the wire for those pages."""


MOST_IMAGES = 8
"""Disk images in which one guest's pages are looked for."""


class Pages:
    """One end of a guest's memory stream. Its counts can be read meanwhile.

    Args:
      images: descriptors of what both sides have, in one order: at the sender files of :func:`index`, at
        the receiver sockets to what serves the images.

    Raises:
      NativeUnavailableError: there is no compiled module.
    """

    def __init__(self, images: Sequence[int] = ()) -> None:
        self._native = native()
        self._counts = self._native.ffi.new("struct nc_pages_counts *")
        self._images = self._native.ffi.new(
            "struct nc_pages_images *", {"count": len(images), "files": list(images)}
        )

    @property
    def damaged(self) -> int | None:
        """Which of the images an error was about, if it was about one."""
        return int(self._images.damaged) - 1 if self._images.damaged else None

    def read(self, pages: int) -> None:
        """The receiver has taken so many from its images. The sender waits for it when it falls behind."""
        self._images.read_pages = pages

    def counts(self) -> PageCounts:
        return record_of(PageCounts, self._counts)

    def send(self, source: int, wire: int, budget: int, limit: int) -> None:
        """From the socket *source*, where QEMU writes, to the socket *wire*. *budget*: most bytes of pages
        that are kept to compare with. *limit*: most bytes a second; 0: none.

        Raises:
          NativeClosedError: the other side went away.
          NativeProtocolError: QEMU's stream contradicts itself.
        """
        terms = self._native.ffi.new("struct nc_pages_terms *", {"budget": budget, "limit": limit})
        self._native.call(
            "cannot send the memory of a guest",
            self._native.lib.nc_pages_send,
            source,
            wire,
            terms,
            self._images,
            self._counts,
        )

    def receive(self, wire: int, target: int, memory: Any) -> None:
        """From the socket *wire* into *memory*, all of the guest's, and to the socket *target*, where the
        waiting QEMU reads.

        Raises:
          NativeClosedError: the other side went away.
          NativeProtocolError, NativeIntegrityError: what came is no guest's memory.
        """
        with self._native.ffi.from_buffer(memory) as place:
            self._native.call(
                "cannot receive the memory of a guest",
                self._native.lib.nc_pages_receive,
                wire,
                target,
                place,
                len(place),
                self._images,
                self._counts,
            )


def index(server: int, ranges: Sequence[tuple[int, int]], file: int) -> None:
    """Write to *file* where each block of an image lies. The socket *server* leads to what serves it, and
    *ranges* are offsets and sizes of what it has data in. Blocks, until the socket is shut down.

    Raises:
      NativeError: the image cannot be read, or the file not written.
    """
    library = native()
    numbers = library.ffi.new("uint64_t[]", [number for one in ranges for number in one])
    library.call(
        "cannot make an index of an image",
        library.lib.nc_pages_index,
        server,
        numbers,
        len(ranges),
        file,
    )
