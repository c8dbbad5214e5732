"""The memory of a running guest over a byte stream: fewer bytes than QEMU's own stream has, since pages
that are sent again travel as differences and land in the waiting guest's memory.

QEMU is given one end of a pair of sockets, and says and hears there what it would on the wire. The pages
are encoded in ``native/src/nc_pages_coder.c``; the stream encrypts them in ``nc_amst_encryption.c``.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

import trio

from novacron._native.pages import MOST_IMAGES, PageCounts, Pages
from novacron._native.pages import index as _index
from novacron.errors import NativeError, NovaCronError

__all__ = ["MOST_IMAGES", "PageCounts", "Passage", "index", "receiving", "sending"]

PIECE = 65536
BUFFER = 1 << 20
"""Between QEMU and the coder; QEMU guesses the rate of the wire from how fast it is heard."""
SO_SNDBUFFORCE = 32
ENDLESS = 1 << 60


Damaged = Callable[[int, NativeError], Awaitable[object]]


class Wire(Protocol):
    """A byte stream with a socket behind it."""

    def fileno(self) -> int: ...
    async def send_all(self, data: bytes | bytearray | memoryview) -> None: ...
    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray: ...


class Passage:
    """A guest's memory on its way."""

    def __init__(self, pages: Pages, qemu: socket.socket) -> None:
        self._pages = pages
        self._qemu = qemu

    def fileno(self) -> int:
        """The socket that QEMU is to be given."""
        return self._qemu.fileno()

    def given(self) -> None:
        """QEMU has it: its end is the stream's end from now on."""
        self._qemu.close()

    def counts(self) -> PageCounts:
        return self._pages.counts()


@contextlib.asynccontextmanager
async def sending(
    wire: Wire,
    budget: int,
    limit: int = 0,
    indexes: Sequence[Path] = (),
    ask: Callable[[int], Awaitable[int]] | None = None,
) -> AsyncIterator[Passage]:
    """For the QEMU that the guest leaves. *budget*: most bytes of its pages that are kept here meanwhile.
    *limit*: most bytes a second on the wire; 0: none. *indexes*: files that :func:`index` made of images
    that the other side has as well; pages that are in them are not sent. *ask*: returns how many pages the
    other side has read from its images, once they are more than what it is given.
    Leaving the context ends what is not done."""
    async with contextlib.AsyncExitStack() as stack:
        opened = [
            await stack.enter_async_context(await trio.open_file(path, "rb")) for path in indexes
        ]
        pages = Pages([file.fileno() for file in opened])

        def run(near: int) -> None:
            pages.send(near, wire.fileno(), budget, limit)

        async def back(near: trio.SocketStream) -> None:
            while data := await wire.receive_some(PIECE):
                await near.send_all(data)

        async def follow() -> None:
            read = 0
            try:
                while ask is not None:
                    read = await ask(read)
                    pages.read(read)
            except NovaCronError:
                pass  # the other side went away, which is noticed elsewhere
            finally:
                pages.read(ENDLESS)

        async with (
            _joined(pages, run, back, wire, outward=True) as passage,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(follow)
            yield passage
            nursery.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def receiving(
    wire: Wire,
    memory: int,
    images: Sequence[int] = (),
    damaged: Damaged | None = None,
) -> AsyncIterator[Passage]:
    """For the QEMU that waits; *memory* is a descriptor of all that its guest has.

    Args:
      images: sockets to what serves the images of the sender's *indexes*, in the same order.
      damaged: told which of the images cannot be used, and why, before QEMU and the sender notice that
        this ended.
    """
    pages = Pages(images)
    size = os.fstat(memory).st_size
    with mmap.mmap(memory, size, mmap.MAP_SHARED, mmap.PROT_READ | mmap.PROT_WRITE) as mapped:

        def run(near: int) -> None:
            pages.receive(wire.fileno(), near, mapped)

        async def back(near: trio.SocketStream) -> None:
            while data := await near.receive_some(PIECE):
                await wire.send_all(data)

        async with _joined(pages, run, back, wire, images, damaged, outward=False) as passage:
            yield passage


async def index(server: socket.socket, ranges: Sequence[tuple[int, int]], file: int) -> None:
    """Write to *file* where each block of an image lies; see :func:`novacron._native.pages.index`.

    Raises:
      NativeError: the image cannot be read, or the file not written.
    """

    async def end_early() -> None:
        try:
            await trio.sleep_forever()
        finally:
            _shut(server, socket.SHUT_RDWR)

    failed: NativeError | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_early)
        try:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(_index, server.fileno(), ranges, file)
        except NativeError as exc:
            failed = exc
        nursery.cancel_scope.cancel()
    await trio.lowlevel.checkpoint_if_cancelled()
    if failed is not None:
        raise failed


@contextlib.asynccontextmanager
async def _joined(
    pages: Pages,
    run: Callable[[int], None],
    back: Callable[[trio.SocketStream], Awaitable[None]],
    wire: Wire,
    images: Sequence[int] = (),
    damaged: Damaged | None = None,
    *,
    outward: bool,
) -> AsyncIterator[Passage]:
    ours, qemus = socket.socketpair()
    # So that it goes on while what it said is coded.
    _buffer(qemus, BUFFER)
    near = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
    wired = socket.socket(fileno=os.dup(wire.fileno()))
    # So that the link has something to send while the next batch is coded.
    _buffer(wired, BUFFER // 2)
    ends_at = wired if outward else ours
    served = [] if outward else [socket.socket(fileno=os.dup(image)) for image in images]

    async def forward() -> None:
        try:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(partial(run, ours.fileno()))
        except NativeError as exc:
            if damaged is not None and pages.damaged is not None:
                await damaged(pages.damaged, exc)
            # Whoever waits for either QEMU learns from it that this broke.
            for end in (ours, wired):
                _shut(end, socket.SHUT_RDWR)
        finally:
            _shut(ends_at, socket.SHUT_WR)

    async def backward() -> None:
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await back(near)
        if outward:
            # A QEMU that has written its last byte waits on the return path, and notices nothing else.
            _shut(ours, socket.SHUT_WR)

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(forward)
            nursery.start_soon(backward)
            try:
                yield Passage(pages, qemus)
            finally:
                _shut(ours, socket.SHUT_RDWR)
                for end in (wired, *served):
                    _shut(end, socket.SHUT_RDWR)
                nursery.cancel_scope.cancel()
    finally:
        for end in (qemus, wired, *served):
            end.close()
        with trio.CancelScope(shield=True):
            await near.aclose()


def _buffer(end: socket.socket, size: int) -> None:
    # Beyond the system's limit only root may.
    for option in (socket.SO_SNDBUF, SO_SNDBUFFORCE):
        with contextlib.suppress(OSError):
            end.setsockopt(socket.SOL_SOCKET, option, size)


def _shut(end: socket.socket, how: int) -> None:
    with contextlib.suppress(OSError):
        end.shutdown(how)
