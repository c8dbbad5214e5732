"""Unix sockets in directories whose paths are longer than a socket's address can be."""

from __future__ import annotations

import os
import socket
import struct
from pathlib import Path

import trio

_UCRED = struct.Struct("iII")


async def connect(path: Path) -> trio.SocketStream:
    """Return a stream connected to the Unix socket *path*. Raises OSError."""
    return trio.SocketStream(await connect_socket(path, socket.SOCK_STREAM))


async def connect_socket(path: Path, kind: int) -> trio.socket.SocketType:
    """Return a socket of type *kind* connected to the Unix socket *path*."""
    # A socket address holds only 107 bytes, so reach the directory through its descriptor.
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
    """Return the pid that listens on the Unix socket *path*; None if nothing accepts."""
    try:
        connection = await connect_socket(path, socket.SOCK_STREAM)
    except OSError:
        return None
    with connection:
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    return int(_UCRED.unpack(credentials)[0])
