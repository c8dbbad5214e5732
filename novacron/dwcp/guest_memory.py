"""Transfers a running guest's memory in parallel lanes, delta-encoding resent pages.

QEMU gets one end of a socket pair and speaks its normal migration protocol there. Pages are encoded
in ``native/src/pages/nc_pages_coder.c``, encrypted in ``nc_amst_encryption.c``, and written
directly into the destination guest's memory. Without lanes, for older nodes, one stream carries all.
"""

from __future__ import annotations

import contextlib
import io
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import trio

from novacron._native.pages import MAX_IMAGES, PageCounts, PageStream, SendTerms
from novacron._native.pages import build_index as _index
from novacron.errors import NativeError, NovaCronError
from novacron.files.hung_mounts import open_in_thread
from novacron.system.guest_ram import GuestRam

if TYPE_CHECKING:
    from novacron._native.handover import Handover

__all__ = [
    "MAX_IMAGES",
    "MemoryTransfer",
    "PageCounts",
    "SendTerms",
    "index_image",
    "receive_memory",
    "send_memory",
]

READ_BYTES = 65536
QEMU_BUFFER_BYTES = 1 << 17
"""Between QEMU and the parser. QEMU counts it as sent, so it adds to the downtime."""
WIRE_BUFFER_BYTES = 1 << 19
SO_SNDBUFFORCE = 32
UNLIMITED_PAGES = 1 << 60


OnImageError = Callable[[int, NativeError], Awaitable[object]]


class SocketByteStream(Protocol):
    @property
    def buffers(self) -> Handover: ...
    def fileno(self) -> int: ...
    async def send_all(self, data: bytes | bytearray | memoryview) -> None: ...
    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray: ...


class MemoryTransfer:
    def __init__(self, pages: PageStream, qemu: socket.socket) -> None:
        self._pages = pages
        self._qemu = qemu
        self.ended = trio.Event()
        """Set when this end has handled the whole stream, or failed."""

    def fileno(self) -> int:
        """Return the socket descriptor to pass to QEMU."""
        return self._qemu.fileno()

    def close_qemu_socket(self) -> None:
        """Close this process's copy of QEMU's socket, so that QEMU's close ends the stream."""
        self._qemu.close()

    def set_backlog(self, seconds: float) -> None:
        """Limit the data in flight after the first pass to what lands in *seconds*."""
        self._pages.set_backlog(seconds)

    def page_counts(self) -> PageCounts:
        return self._pages.counts()


@contextlib.asynccontextmanager
async def send_memory(
    wire: SocketByteStream,
    lanes: Sequence[SocketByteStream],
    terms: SendTerms,
    indexes: Sequence[Path] = (),
    wait_for_reads: Callable[[int], Awaitable[int]] | None = None,
) -> AsyncIterator[MemoryTransfer]:
    """Relay the source QEMU's migration stream to *wire*; exiting the context aborts it.

    Args:
      lanes: Streams of buffers for the pages; if there are any, *wire* carries buffers too.
      indexes: :func:`index_image` files of images at the destination; their pages are not sent.
      wait_for_reads: Waits until the destination has read more image pages than given; returns the count.
    """
    async with contextlib.AsyncExitStack() as stack:
        opened = [
            stack.enter_context(await open_in_thread(partial(io.FileIO, path))) for path in indexes
        ]
        pages = PageStream(_wires(wire, lanes), [file.fileno() for file in opened])

        def encode_and_send_pages(near: int) -> None:
            pages.send(near, terms)

        async def relay_replies_to_qemu(near: trio.SocketStream) -> None:
            """Forward the migration destination's replies from the peer to the source QEMU."""
            while data := await wire.receive_some(READ_BYTES):
                await near.send_all(data)

        async def track_peer_image_reads() -> None:
            """Track how many pages the destination has read from its disk image."""
            read = 0
            try:
                while wait_for_reads is not None:
                    read = await wait_for_reads(read)
                    pages.set_pages_read(read)
            except NovaCronError:
                pass  # a lost peer is detected elsewhere
            finally:
                pages.set_pages_read(UNLIMITED_PAGES)

        async with (
            _open_relay(
                pages, encode_and_send_pages, relay_replies_to_qemu, wire, outward=True
            ) as transfer,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(track_peer_image_reads)
            yield transfer
            nursery.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def receive_memory(
    wire: SocketByteStream,
    lanes: Sequence[SocketByteStream],
    ram: GuestRam,
    images: Sequence[int] = (),
    damaged: OnImageError | None = None,
) -> AsyncIterator[MemoryTransfer]:
    """Relay *wire* to the destination QEMU, and write its pages or those of *lanes* into its *ram*.

    Args:
      images: Sockets that serve the images of the sender's *indexes*, in the same order.
      damaged: Called with an unusable image's number and error, before the stream is closed.
    """
    pages = PageStream(_wires(wire, lanes), images)

    def receive_and_decode_pages(near: int) -> None:
        pages.receive(near, ram)

    async def relay_replies_to_source(near: trio.SocketStream) -> None:
        """Forward the destination QEMU's migration replies to the source node."""
        while data := await near.receive_some(READ_BYTES):
            await wire.send_all(data)

    async with _open_relay(
        pages,
        receive_and_decode_pages,
        relay_replies_to_source,
        wire,
        images,
        damaged,
        outward=False,
    ) as transfer:
        yield transfer


async def index_image(server: socket.socket, ranges: Sequence[tuple[int, int]], file: int) -> None:
    """Write an index of an image's block offsets to *file*; raise NativeError on I/O errors."""

    async def shut_socket_on_cancel() -> None:
        try:
            await trio.sleep_forever()
        finally:
            _shutdown_socket(server, socket.SHUT_RDWR)

    failed: NativeError | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shut_socket_on_cancel)
        try:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(_index, server.fileno(), ranges, file)
        except NativeError as exc:
            failed = exc
        nursery.cancel_scope.cancel()
    await trio.lowlevel.checkpoint_if_cancelled()
    if failed is not None:
        raise failed


def _wires(wire: SocketByteStream, lanes: Sequence[SocketByteStream]) -> int | list[Handover]:
    return [stream.buffers for stream in (wire, *lanes)] if lanes else wire.fileno()


@contextlib.asynccontextmanager
async def _open_relay(
    pages: PageStream,
    run: Callable[[int], None],
    relay_return_path: Callable[[trio.SocketStream], Awaitable[None]],
    wire: SocketByteStream,
    images: Sequence[int] = (),
    damaged: OnImageError | None = None,
    *,
    outward: bool,
) -> AsyncIterator[MemoryTransfer]:
    """Relay a migration stream between a new QEMU socket pair and *wire*, both ways."""
    ours, qemu_socket = socket.socketpair()
    # Lets QEMU keep writing while earlier data is encoded.
    _set_send_buffer_size(qemu_socket, QEMU_BUFFER_BYTES)
    near = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
    wire_socket = socket.socket(fileno=os.dup(wire.fileno()))
    # Keeps the link busy while the next batch is encoded.
    _set_send_buffer_size(wire_socket, WIRE_BUFFER_BYTES)
    ends_at = wire_socket if outward else ours
    served = [] if outward else [socket.socket(fileno=os.dup(image)) for image in images]
    transfer = MemoryTransfer(pages, qemu_socket)

    async def run_page_codec_thread() -> None:
        try:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(partial(run, ours.fileno()))
        except NativeError as exc:
            if damaged is not None and pages.damaged is not None:
                await damaged(pages.damaged, exc)
            # Both QEMUs then see the failure and report it.
            pages.cancel()
            for end in (ours, wire_socket):
                _shutdown_socket(end, socket.SHUT_RDWR)
        finally:
            _shutdown_socket(ends_at, socket.SHUT_WR)
            transfer.ended.set()

    async def relay_migration_replies() -> None:
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await relay_return_path(near)
        if outward:
            # The destination is gone or done: nothing more will land.
            pages.cancel()
            # After its last write, QEMU only watches the return path.
            _shutdown_socket(ours, socket.SHUT_WR)

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_page_codec_thread)
            nursery.start_soon(relay_migration_replies)
            try:
                yield transfer
            finally:
                pages.cancel()
                _shutdown_socket(ours, socket.SHUT_RDWR)
                for end in (wire_socket, *served):
                    _shutdown_socket(end, socket.SHUT_RDWR)
                nursery.cancel_scope.cancel()
    finally:
        for end in (qemu_socket, wire_socket, *served):
            end.close()
        with trio.CancelScope(shield=True):
            await near.aclose()


def _set_send_buffer_size(end: socket.socket, size: int) -> None:
    # Only root may exceed the system limit (SO_SNDBUFFORCE).
    for option in (socket.SO_SNDBUF, SO_SNDBUFFORCE):
        with contextlib.suppress(OSError):
            end.setsockopt(socket.SOL_SOCKET, option, size)


def _shutdown_socket(end: socket.socket, how: int) -> None:
    with contextlib.suppress(OSError):
        end.shutdown(how)
