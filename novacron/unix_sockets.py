"""Unix sockets in directories whose paths are longer than a socket's address can be."""

from __future__ import annotations

import os
import socket
import struct
from pathlib import Path

import trio

_UCRED = struct.Struct("iII")


async def connect(path: Path) -> trio.SocketStream:
    """A stream connected to the socket *path*.

    Raises:
      OSError: nothing listens there.
    """
    return trio.SocketStream(await connect_socket(path, socket.SOCK_STREAM))


async def connect_socket(path: Path, kind: int) -> trio.socket.SocketType:
    """The same for any *kind* of socket, without a stream around it."""
    # 107 bytes are all that an address holds, and a data directory may be deeper: the kernel is
    # shown the directory through its descriptor.
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        plain = trio.socket.socket(socket.AF_UNIX, kind)
        try:
            await plain.connect(f"/proc/self/fd/{directory}/{path.name}")
        except BaseException:
            plain.close()
            raise
    finally:
        os.close(directory)
    return plain


async def listener_pid(path: Path) -> int | None:
    """The process that listens on the stream socket *path*, whichever user it runs as; None: there is
    none, or it has stopped accepting connections."""
    try:
        connection = await connect_socket(path, socket.SOCK_STREAM)
    except OSError:
        return None
    with connection:
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    return int(_UCRED.unpack(credentials)[0])
