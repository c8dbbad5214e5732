"""Serves disks that the node reads itself, those of snapshots and copies, to a reader's QEMU.

That QEMU then needs no access to a pool, no key for Ceph and no network.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable
from pathlib import Path

import trio

from novacron.errors import NovaCronError
from novacron.vm.nbd_server import NbdServer
from novacron.vm.storage import nbd


async def listen(path: Path) -> trio.SocketListener:
    """Listen in a run directory, which admits only QEMU's group. Raises OSError."""
    # A socket address holds only 107 bytes, so reach the directory through its descriptor.
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    plain = trio.socket.socket(socket.AF_UNIX)
    try:
        await plain.bind(f"/proc/self/fd/{directory}/{path.name}")
        await trio.Path(path).chmod(0o666)
        plain.listen()
    except BaseException:
        plain.close()
        raise
    finally:
        os.close(directory)
    return trio.SocketListener(plain)


async def serve(
    listener: trio.SocketListener,
    disk: nbd.DiskReader,
    size_bytes: int,
    on_failure: Callable[[NovaCronError], None],
) -> None:
    """Serve *disk* read-only to one client, which is distrusted, until that leaves."""
    async with listener:
        stream = await listener.accept()
    with stream.socket:
        connection = socket.socket(fileno=os.dup(stream.socket.fileno()))
    with connection:
        connection.settimeout(None)
        server = NbdServer(_OneDisk(disk, size_bytes, on_failure))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_shut_down_when_cancelled, connection)
            # Its own limiter, because it keeps the thread for as long as the reader lives.
            await trio.to_thread.run_sync(
                server.serve_in_turn, connection, limiter=trio.CapacityLimiter(1)
            )
            nursery.cancel_scope.cancel()


async def _shut_down_when_cancelled(connection: socket.socket) -> None:
    """Wake the thread that waits for the client."""
    try:
        await trio.sleep_forever()
    finally:
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


class _OneDisk:
    """The default export. A read runs in the task that waits for the thread, and is cancelled with it."""

    def __init__(
        self, disk: nbd.DiskReader, size_bytes: int, on_failure: Callable[[NovaCronError], None]
    ) -> None:
        self.sizes = {"": size_bytes}
        self._disk, self._on_failure = disk, on_failure

    def read(self, name: str, offset: int, length: int) -> bytes:
        return bytes(trio.from_thread.run(self._read, offset, length))

    async def _read(self, offset: int, length: int) -> memoryview:
        try:
            return await self._disk.read(offset, length)
        except Exception as exc:
            # The guest would take the server's EIO for a damaged file system.
            self._on_failure(_explained(exc))
            raise


def _explained(error: Exception) -> NovaCronError:
    if isinstance(error, NovaCronError):
        return error
    if isinstance(error, trio.BrokenResourceError):
        return nbd.server_error("its server has exited")
    if isinstance(error, trio.TooSlowError):
        return nbd.server_error("its pool does not respond")
    return nbd.server_error(str(error) or type(error).__name__)
