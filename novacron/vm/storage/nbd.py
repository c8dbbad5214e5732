"""The NBD client, for one call at a time, and qemu-nbd as a child process."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final, Protocol

import trio

from novacron.pacing import stalls
from novacron.record import Record
from novacron.system.system_calls import memfd_create
from novacron.units import GIB, MIB
from novacron.vm import nbd_wire as wire
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.storage import qemu_img

ALLOCATION: Final = wire.ALLOCATION
ZERO: Final = 2  # an extent flag in the context ALLOCATION
BITMAP: Final = "qemu:dirty-bitmap:"
DIRTY: Final = 1  # an extent flag in the context of a bitmap
DEPTH: Final = "qemu:allocation-depth"  # Its flags are 1 in the top file, 2 in the next, and so on.
MAX_RANGE_BYTES: Final = GIB  # for a request without a payload
REQUEST_TIMEOUT_SECONDS: Final = 120.0
FLUSH_TIMEOUT_SECONDS: Final = 3600.0  # the page cache may hold tens of GiB of the disk
OPEN_TIMEOUT_SECONDS: Final = 150.0  # to start, open a long chain and load its bitmaps
KILL_SECONDS: Final = 5.0
EXIT_SECONDS: Final = 0.2
MAX_COMPLAINT_BYTES: Final = 400
MIN_WINDOW_BYTES: Final = 3 * GIB  # Only a pass over a whole disk asks about so much at once.
WINDOWS_AHEAD: Final = 32  # Their tables fit into QEMU's cache, and the replies into the socket.

_NO_NBD: Final = "its server does not speak NBD"
_SECTOR_BYTES: Final = 512


class Extent(Record):
    offset: int
    length: int
    flags: int


class DiskReader(Protocol):
    async def read(self, offset: int, length: int) -> memoryview: ...

    async def extents(self, offset: int, length: int) -> list[Extent]:
        """Return NBD's block status of a range; zero or unchanged parts may be left out."""


class Export:
    """A client for one NBD export, unusable after VmError, BrokenResourceError or TooSlowError."""

    def __init__(self, stream: trio.SocketStream, *, is_structured: bool) -> None:
        self._stream = stream
        self._is_structured = is_structured
        self.size_bytes = 0
        self.is_read_only = False
        self.after_flush: Callable[[], Awaitable[None]] | None = None
        """Syncs the file of a server whose flush only hands its data to the kernel."""
        self._next_window = (0, 0)
        self._ahead: dict[int, Extent | None] = {}
        """By their offsets, the next windows of a pass: their only extent, or None."""

    def fileno(self) -> int:
        """Return the socket, on which C may send requests between two calls."""
        return self._stream.socket.fileno()

    @classmethod
    async def open(cls, stream: trio.SocketStream, name: str, context: str = ALLOCATION) -> Export:
        """Negotiate the NBD export *name*; :meth:`extents` reports on the metadata *context*."""
        export = cls(stream, is_structured=True)
        with stalls.fail_after(REQUEST_TIMEOUT_SECONDS):
            await export._greet(wire.FIXED_NEWSTYLE)
            await export._negotiate_nbd_option(wire.STRUCTURED_REPLY, b"")
            await export._negotiate_nbd_option(
                wire.SET_META_CONTEXT,
                wire.prefixed(name) + (1).to_bytes(4) + wire.prefixed(context),
            )
            await export._negotiate_nbd_option(wire.GO, wire.prefixed(name) + bytes(2))
        return export

    @classmethod
    async def open_foreign(cls, stream: trio.SocketStream) -> Export:
        """Open the default export of a server that may be old or hostile. The caller sets a deadline.

        Such an export has no extents. Its server chooses the length of nothing that is received.
        """
        export = cls(stream, is_structured=False)
        await export._greet(wire.FIXED_NEWSTYLE | wire.NO_ZEROES)
        await stream.send_all(wire.OPTION.pack(wire.OPTION_MAGIC, wire.EXPORT_NAME, 0))
        export._note_export(await receive_exactly(stream, wire.EXPORT.size))
        return export

    async def wait_until_closed(self) -> None:
        """Wait until the server closes the idle connection, or speaks without a request."""
        with contextlib.suppress(trio.BrokenResourceError):
            await self._stream.receive_some(1)

    async def read(self, offset: int, length: int) -> memoryview:
        """Read a byte range of the disk over NBD."""
        if not self._is_structured:
            return memoryview(await self._send_nbd_request(wire.READ, offset, length))
        payload = await self._send_nbd_request(wire.READ, offset, length, flags=wire.UNFRAGMENTED)
        return memoryview(payload)[8:]  # Before the data the server repeats the offset.

    async def write(self, offset: int, data: bytes) -> None:
        """Write *data* to the disk over NBD."""
        await self._send_nbd_request(wire.WRITE, offset, len(data), data)

    async def zero(self, offset: int, length: int) -> None:
        """Fill a byte range of the disk with zeros over NBD."""
        await self._send_nbd_request(wire.WRITE_ZEROES, offset, length)

    async def copy_on_read(self, offset: int, length: int) -> None:
        """Have QEMU copy a range of at most 32 MiB from the backing files into the top file."""
        await self._send_nbd_request(wire.CACHE, offset, length)

    async def begin_copy_on_read(self, offset: int, length: int) -> None:
        """Like :meth:`copy_on_read`, without waiting. Call :meth:`wait_copied` once for each."""
        self._ahead.clear()
        with stalls.fail_after(REQUEST_TIMEOUT_SECONDS):
            await self._stream.send_all(_request(wire.CACHE, offset, length, cookie=offset))

    async def wait_copied(self) -> None:
        """Wait until any one of the copies that have begun has ended."""
        with stalls.fail_after(REQUEST_TIMEOUT_SECONDS):
            await self._receive_reply()

    async def create_tables(self, offsets: Iterable[int], *, at_once: int = 1) -> None:
        """Have a qcow2 file create the tables for *offsets*. The disk's content does not change."""
        heads = [
            _request(wire.CACHE, offset, _SECTOR_BYTES, cookie=number)
            for number, offset in enumerate(offsets)
            if offset + _SECTOR_BYTES <= self.size_bytes
        ]
        for first in range(0, len(heads), at_once):
            batch = heads[first : first + at_once]
            with stalls.fail_after(REQUEST_TIMEOUT_SECONDS):
                await self._stream.send_all(b"".join(batch))
            for _ in batch:
                # QEMU creates them one after the other, each with several syncs.
                with stalls.fail_after(REQUEST_TIMEOUT_SECONDS):
                    await self._receive_reply()

    async def flush(self) -> None:
        """Ask the NBD server to make earlier writes durable."""
        await self._send_nbd_request(wire.FLUSH, 0, 0)
        if self.after_flush is not None:
            await self.after_flush()

    async def extents(self, offset: int, length: int) -> list[Extent]:
        """Return the block status extents of a range of less than 4 GiB.

        In a pass over consecutive windows of one length, of at least ``MIN_WINDOW_BYTES``, the
        status may be from an earlier call of that pass: 8 TiB would take 2,048 round trips.
        """
        found = []
        end = offset + length
        if length >= MIN_WINDOW_BYTES:
            if (offset, length) != self._next_window:
                self._ahead.clear()
            elif offset not in self._ahead:
                await self._ask_ahead(offset, length)
            self._next_window = end, length
            if (whole := self._ahead.pop(offset, None)) is not None:
                return [whole]
        while offset < end:
            payload = await self._send_nbd_request(wire.BLOCK_STATUS, offset, end - offset)
            for size, flags in wire.EXTENT.iter_unpack(payload[4:]):
                found.append(Extent(offset, min(size, end - offset), flags))
                offset += size
        return found

    async def first_extent(self, offset: int, length: int) -> Extent:
        """Return the extent that begins at *offset*, as far as it lies within *length*."""
        payload = await self._send_nbd_request(
            wire.BLOCK_STATUS, offset, length, flags=wire.ONE_EXTENT
        )
        size, flags = wire.EXTENT.unpack_from(payload, 4)
        return Extent(offset, min(size, length), flags)

    async def _ask_ahead(self, start: int, length: int) -> None:
        """Ask at once for the first extent of each of the next windows."""
        offsets = range(start, self.size_bytes - length + 1, length)[:WINDOWS_AHEAD]
        requests = (
            _request(wire.BLOCK_STATUS, offset, length, flags=wire.ONE_EXTENT, cookie=offset)
            for offset in offsets
        )
        found: dict[int, Extent | None] = dict.fromkeys(offsets)
        unanswered, replies = len(offsets), _Buffered(self._stream)
        with stalls.fail_after(REQUEST_TIMEOUT_SECONDS) as scope:
            await self._stream.send_all(b"".join(requests))
            while unanswered:
                offset, kind, payload, is_last = await self._receive_chunk(replies)
                if kind == wire.STATUS_CHUNK:
                    size, flags = wire.EXTENT.unpack_from(payload, 4)
                    found[offset] = Extent(offset, length, flags) if size >= length else None
                unanswered -= is_last
                scope.restart(REQUEST_TIMEOUT_SECONDS)
        self._ahead = found

    async def _greet(self, flags: int) -> None:
        greeting = await receive_exactly(self._stream, len(wire.GREETING) + 2)
        if not greeting.startswith(wire.GREETING):
            raise server_error(_NO_NBD)
        await self._stream.send_all(flags.to_bytes(4))

    def _note_export(self, description: bytes) -> None:
        self.size_bytes, flags = wire.EXPORT.unpack(description)
        self.is_read_only = bool(flags & wire.READ_ONLY)

    async def _negotiate_nbd_option(self, option: int, data: bytes) -> None:
        await self._stream.send_all(wire.OPTION.pack(wire.OPTION_MAGIC, option, len(data)) + data)
        kind = 0
        while kind != wire.ACKNOWLEDGED:
            head = await receive_exactly(self._stream, wire.OPTION_REPLY.size)
            magic, _, kind, length = wire.OPTION_REPLY.unpack(head)
            if magic != wire.OPTION_REPLY_MAGIC:
                raise server_error(_NO_NBD)
            payload = await receive_exactly(self._stream, length)
            if kind & wire.REFUSED:
                raise server_error(payload.decode(errors="replace"))
            if kind == wire.INFO and payload.startswith(wire.INFO_EXPORT):
                self._note_export(payload.removeprefix(wire.INFO_EXPORT))

    async def _send_nbd_request(
        self, command: int, offset: int, length: int, data: bytes = b"", flags: int = 0
    ) -> bytes:
        if (
            command in (wire.WRITE, wire.WRITE_ZEROES, wire.CACHE)
            and offset + length > self._next_window[0]
        ):
            self._ahead.clear()
        with stalls.fail_after(
            FLUSH_TIMEOUT_SECONDS if command == wire.FLUSH else REQUEST_TIMEOUT_SECONDS
        ):
            await self._stream.send_all(_request(command, offset, length, flags=flags) + data)
            payload = await self._receive_reply()
            if command == wire.READ and not self._is_structured:
                return await receive_exactly(self._stream, length)
            return payload

    async def _receive_reply(self) -> bytes:
        found = b""
        while True:
            _, _, payload, is_last = await self._receive_chunk(self._stream)
            found = payload or found
            if is_last:
                return found

    async def _receive_chunk(self, stream: trio.abc.ReceiveStream) -> tuple[int, int, bytes, bool]:
        """Return a chunk's cookie, kind and payload, and whether it ends its reply.

        A simple reply, whose head is as long as a chunk's, counts as a last chunk without payload.
        """
        head = await receive_exactly(stream, wire.CHUNK.size)
        magic, flags, kind, cookie = wire.CHUNK.unpack(head)
        if magic == wire.SIMPLE_REPLY_MAGIC:
            if error := wire.SIMPLE_REPLY.unpack(head)[1]:
                raise _refusal(error)
            return cookie, 0, b"", True
        if magic != wire.CHUNK_MAGIC or not self._is_structured:
            raise server_error(_NO_NBD)
        size = int.from_bytes(await receive_exactly(stream, 4))
        payload = await receive_exactly(stream, size)
        if kind & wire.ERROR_BIT:
            raise _refusal(int.from_bytes(payload[:4]))
        return cookie, kind, payload, bool(flags & wire.LAST_CHUNK)


class _Buffered(trio.abc.ReceiveStream):
    """Receives many small replies at once. It must be read to the end of the last that is due."""

    def __init__(self, stream: trio.abc.ReceiveStream) -> None:
        self._stream = stream
        self._received = b""

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        received = self._received or bytes(await self._stream.receive_some())
        piece = received[:max_bytes]
        self._received = received[len(piece) :]
        return piece

    async def aclose(self) -> None:
        await self._stream.aclose()


def _request(command: int, offset: int, length: int, *, flags: int = 0, cookie: int = 0) -> bytes:
    return wire.REQUEST.pack(wire.REQUEST_MAGIC, flags, command, cookie, offset, length)


def _refusal(number: int) -> VmError:
    """Return the error for a refused request. Its cause is an OSError with the server's number."""
    # No errno is larger, and os.strerror takes only a C int.
    error = server_error(os.strerror(min(number, 0xFFFF)))
    error.__cause__ = OSError(number, error.why)
    return error


def server_error(why: str) -> VmError:
    return VmError("QEMU cannot read or write a disk", why=why, remedy="check the disk's pool")


async def receive_exactly(stream: trio.abc.ReceiveStream, count: int) -> bytes:
    """Read exactly *count* bytes. Raises trio.BrokenResourceError at an early EOF."""
    pieces = []
    while count:
        piece = await stream.receive_some(min(count, MIB))
        if not piece:
            raise trio.BrokenResourceError("the NBD peer closed the connection")
        pieces.append(piece)
        count -= len(piece)
    return b"".join(pieces)


@contextlib.asynccontextmanager
async def open_qcow2(
    file: str, *options: str, bitmap: str = "", what: str, sandbox: qemu_img.Sandbox
) -> AsyncIterator[Export]:
    """Open a qcow2 *file* through qemu-nbd. Writes that are not flushed may be lost."""
    options += (f"--bitmap={bitmap}",) if bitmap else ()
    async with serve_file(file, ["--format=qcow2", *options], what, sandbox) as server:
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(server))
        yield await Export.open(stream, "", BITMAP + bitmap if bitmap else ALLOCATION)


@contextlib.asynccontextmanager
async def serve_file(
    file: str,
    options: Sequence[str],
    what: str,
    sandbox: qemu_img.Sandbox,
    nice: int = 0,
    *,
    closes_file: bool = False,
) -> AsyncIterator[socket.socket]:
    """Run qemu-nbd on *file* and yield a socket connected to it.

    It is killed at the end, unless it *closes_file*, without which the file's bitmaps are lost.
    """
    program = shutil.which(qemu_img.NBD_SERVER)
    if program is None:
        raise VmUnavailableError(f"cannot {what}", why=f"{qemu_img.NBD_SERVER} is not installed")
    with socket.socket(socket.AF_UNIX) as server, open(memfd_create("stderr"), "rb") as stderr:  # noqa: ASYNC230 - in memory
        with _listener_for(server) as listener:
            try:
                process = await trio.lowlevel.open_process(
                    sandbox.wrap([program, *options, file], listens=True),
                    stdin=listener.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=stderr,
                    env=qemu_img.environment(confined=True),
                )
            except OSError as exc:
                raise _sandbox_error(what, f"{qemu_img.LAUNCHER}: {exc.strerror}") from exc
        try:
            if nice:
                with contextlib.suppress(PermissionError):  # A system call filter may forbid it.
                    os.setpriority(os.PRIO_PROCESS, process.pid, nice)
            with stalls.move_on_after(OPEN_TIMEOUT_SECONDS) as opening:
                if not await _is_greeted(server):
                    status = await process.wait()
                    said = os.pread(stderr.fileno(), MAX_COMPLAINT_BYTES, 0)
                    raise _exit_error(what, status, " ".join(said.decode(errors="replace").split()))
            if opening.cancelled_caught:
                raise VmUnavailableError(
                    f"cannot {what}",
                    why=f"{qemu_img.NBD_SERVER} did not open the disk in {OPEN_TIMEOUT_SECONDS:g} s",
                    remedy="check the load of this host and of the disk's pool, then try again",
                )
            try:
                yield server
            except trio.BrokenResourceError as exc:
                with stalls.move_on_after(EXIT_SECONDS):
                    why = f"{qemu_img.NBD_SERVER} exited with status {await process.wait()}"
                    raise VmUnavailableError(f"cannot {what}", why=why) from exc
                raise
            if closes_file:
                server.shutdown(socket.SHUT_RDWR)
                with stalls.move_on_after(OPEN_TIMEOUT_SECONDS):
                    await process.wait()
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            # It cannot exit while its mount hangs. One that may still write is waited for.
            only_reads = "--read-only" in options
            with (
                stalls.move_on_after(KILL_SECONDS, shield=True)
                if only_reads
                else trio.CancelScope(shield=True)
            ):
                await process.wait()


def _exit_error(what: str, status: int, said: str) -> VmUnavailableError:
    """Return the error for a qemu-nbd that has exited before it served."""
    if status == qemu_img.EXIT_NO_SANDBOX:
        return _sandbox_error(what, said)
    # An earlier launcher has no sandbox, or passes no socket, so that qemu-nbd tries to create one.
    if said.lower().startswith(("usage:", f"{qemu_img.NBD_SERVER}: failed to create ")):
        return _sandbox_error(what, f"{qemu_img.LAUNCHER} needs to be rebuilt")
    why = said or f"{qemu_img.NBD_SERVER} exited with status {status}"
    return VmUnavailableError(f"cannot {what}", why=why)


def _sandbox_error(what: str, why: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"cannot {what}",
        why=f"cannot confine {qemu_img.NBD_SERVER}: {why}",
        remedy="install this release's package again; in a checkout, run `make develop`",
    )


@contextlib.contextmanager
def _listener_for(client: socket.socket) -> Iterator[socket.socket]:
    """Yield a listening socket at which *client* waits, and which no other can reach."""
    with socket.socket(socket.AF_UNIX) as listener:
        # A temporary directory, because Unix socket paths must be short.
        with tempfile.TemporaryDirectory(prefix="novacron-") as folder:
            listener.bind(f"{folder}/nbd")
            listener.listen()
            client.connect(f"{folder}/nbd")
        yield listener


async def _is_greeted(server: socket.socket) -> bool:
    """qemu-nbd accepts the connection only once it has opened the file."""
    with contextlib.suppress(ConnectionError):
        await trio.lowlevel.wait_readable(server)
        return bool(server.recv(1, socket.MSG_PEEK))
    return False
