"""Shares a serial console among several clients, since QEMU accepts only one connection."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable

import trio

READ_SIZE_BYTES = 65536
MAX_BUFFER_BYTES = 256 * 1024  # Per client; a slow one loses old output rather than stall others.


class SerialConsolesByVm:
    def __init__(self) -> None:
        self._open: dict[str, _SharedConnection] = {}
        self._opening = trio.Lock()

    async def attach(
        self, vm: str, connect: Callable[[], Awaitable[trio.abc.Stream]]
    ) -> SerialConsoleStream:
        """Attach a client to the console of *vm*, calling *connect* if it is the first."""
        async with self._opening:
            line = self._open.get(vm)
            if line is None or line.ended:
                line = self._open[vm] = _SharedConnection(await connect())
            return SerialConsoleStream(line, lambda: self._forget_if_no_clients(vm, line))

    def _forget_if_no_clients(self, vm: str, line: _SharedConnection) -> None:
        """Drop the shared connection to *vm*'s serial console once no client is attached."""
        if not line.views and self._open.get(vm) is line:
            del self._open[vm]


class _SharedConnection:
    """The connection to one console. Clients take turns to read for all, so it needs no task."""

    def __init__(self, guest: trio.abc.Stream) -> None:
        self.guest = guest
        self.views: set[SerialConsoleStream] = set()
        self.ended = False
        self.writing = trio.Lock()
        self._reading = False
        self._changed = trio.Event()

    async def read_or_wait(self) -> None:
        """Read from the console once, or wait for the client that is already reading."""
        if self._reading:
            await self._changed.wait()
            return
        self._reading = True
        try:
            data = await self.guest.receive_some(READ_SIZE_BYTES)
            self.ended = not data
            for view in self.views:
                view.buffer_output(bytes(data))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            self.ended = True
        finally:
            self._reading = False
            self._changed.set()
            self._changed = trio.Event()


class SerialConsoleStream(trio.abc.Stream):
    def __init__(self, line: _SharedConnection, leave: Callable[[], None]) -> None:
        self._line = line
        self._leave = leave
        self._buffer: deque[bytes] = deque()
        self._size = 0
        line.views.add(self)

    def buffer_output(self, data: bytes) -> None:
        """Queue guest console output for this client, dropping the oldest beyond the limit."""
        self._buffer.append(data)
        self._size += len(data)
        while self._size > MAX_BUFFER_BYTES:
            self._size -= len(self._buffer.popleft())

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return all output buffered for this client, waiting for some; ignores *max_bytes*."""
        while not self._buffer and not self._line.ended:
            await self._line.read_or_wait()
        found = b"".join(self._buffer)
        self._buffer.clear()
        self._size = 0
        return found

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send this client's input to the guest's serial console."""
        async with self._line.writing:
            await self._line.guest.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the guest's serial console may accept more input."""
        await self._line.guest.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """Detach this client; the last one also closes the connection to the console."""
        self._line.views.discard(self)
        if not self._line.views:
            self._leave()
            await self._line.guest.aclose()
