"""Serves disks that the node reads itself, those of snapshots and copies, to a reader's QEMU.

That QEMU then needs no access to a pool, no key for Ceph and no network.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.units import KIB, MIB
from novacron.vm import nbd_wire as wire
from novacron.vm.storage import nbd

MAX_OPTION_BYTES: Final = 8 * KIB
MAX_READ_BYTES: Final = 32 * MIB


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
    with stream.socket, contextlib.suppress(trio.BrokenResourceError):
        await _negotiate(stream, size_bytes)
        while True:
            head = await nbd.receive_exactly(stream, wire.REQUEST.size)
            magic, _, command, cookie, offset, length = wire.REQUEST.unpack(head)
            is_inside = 0 < length <= min(MAX_READ_BYTES, size_bytes - offset)
            if magic != wire.REQUEST_MAGIC or command != wire.READ or not is_inside:
                return
            try:
                error, data = 0, await _read(disk, offset, length)
            except NovaCronError as exc:
                on_failure(exc)
                error, data = errno.EIO, memoryview(b"")
            reply = wire.SIMPLE_REPLY.pack(wire.SIMPLE_REPLY_MAGIC, error, cookie)
            await stream.send_all(reply + data)


async def _read(disk: nbd.DiskReader, offset: int, length: int) -> memoryview:
    try:
        return await disk.read(offset, length)
    except trio.BrokenResourceError as exc:
        raise nbd.server_error("its server has exited") from exc
    except trio.TooSlowError as exc:
        raise nbd.server_error("its pool does not respond") from exc


async def _negotiate(stream: trio.SocketStream, size_bytes: int) -> None:
    """Refuse every option, so that the client falls back to naming its export."""
    await stream.send_all(wire.GREETING + (wire.FIXED_NEWSTYLE | wire.NO_ZEROES).to_bytes(2))
    flags = int.from_bytes(await nbd.receive_exactly(stream, 4))
    while True:
        head = await nbd.receive_exactly(stream, wire.OPTION.size)
        magic, option, length = wire.OPTION.unpack(head)
        if magic != wire.OPTION_MAGIC or length > MAX_OPTION_BYTES:
            raise trio.BrokenResourceError
        await nbd.receive_exactly(stream, length)
        if option == wire.EXPORT_NAME:
            export = wire.EXPORT.pack(size_bytes, wire.HAS_FLAGS | wire.READ_ONLY)
            await stream.send_all(export + (b"" if flags & wire.NO_ZEROES else bytes(124)))
            return
        await stream.send_all(
            wire.OPTION_REPLY.pack(wire.OPTION_REPLY_MAGIC, option, wire.UNSUPPORTED, 0)
        )
