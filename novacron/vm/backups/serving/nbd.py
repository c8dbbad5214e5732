"""A read-only NBD server with simple replies. Each file is an export. It distrusts its clients."""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from novacron.units import KIB, MIB
from novacron.vm.backups.serving.files import Files

MAX_OPTION_BYTES: Final = 8 * KIB
MAX_READ_BYTES: Final = 32 * MIB
MAX_PARALLEL_REQUESTS: Final = 16  # as many as QEMU sends on one connection
MAX_CONNECTIONS: Final = 1024  # QEMU has one for each file

_OPTION: Final = struct.Struct(">8sII")
_OPTION_REPLY: Final = struct.Struct(">QIII")
_REQUEST: Final = struct.Struct(">IHHQQI")
_REPLY: Final = struct.Struct(">IIQ")
_OPTION_REPLY_MAGIC, _REQUEST_MAGIC, _REPLY_MAGIC = 0x3E889045565A9, 0x25609513, 0x67446698
_FIXED_NEWSTYLE, _GO, _READ, _READ_ONLY = 1, 7, 0, 3
_ACKNOWLEDGED, _INFO, _UNSUPPORTED, _UNKNOWN_EXPORT = 1, 3, (1 << 31) + 1, (1 << 31) + 6


class NbdServer:
    def __init__(self, files: Files) -> None:
        self._files = files
        self._pool = ThreadPoolExecutor(MAX_PARALLEL_REQUESTS)
        self._requests = threading.Semaphore(MAX_PARALLEL_REQUESTS)
        self._connections = threading.Semaphore(MAX_CONNECTIONS)

    def serve(self, listener: socket.socket) -> None:
        while self._connections.acquire():
            client, _ = listener.accept()
            threading.Thread(target=self._serve_client, args=[client], daemon=True).start()

    def _serve_client(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            name, sending = self._negotiate(client), threading.Lock()
            while True:
                request = _REQUEST.unpack(_receive(client, _REQUEST.size))
                magic, _, command, cookie, offset, length = request
                is_inside = length <= min(MAX_READ_BYTES, self._files.sizes[name] - offset)
                if (magic, command) != (_REQUEST_MAGIC, _READ) or not is_inside:
                    break
                self._requests.acquire()
                self._pool.submit(self._reply, client, sending, cookie, name, offset, length)
        self._connections.release()

    def _negotiate(self, client: socket.socket) -> str:
        """Return the name of the export that the client chooses."""

        def reply(kind: int, data: bytes = b"") -> None:
            client.sendall(_OPTION_REPLY.pack(_OPTION_REPLY_MAGIC, option, kind, len(data)) + data)

        client.sendall(b"NBDMAGICIHAVEOPT" + _FIXED_NEWSTYLE.to_bytes(2))
        _receive(client, 4)
        while True:
            magic, option, length = _OPTION.unpack(_receive(client, _OPTION.size))
            if magic != b"IHAVEOPT" or length > MAX_OPTION_BYTES:
                raise ConnectionAbortedError
            data = _receive(client, length)
            name = data[4 : 4 + int.from_bytes(data[:4])].decode(errors="replace")
            if option == _GO and name in self._files.sizes:
                reply(_INFO, struct.pack(">HQH", 0, self._files.sizes[name], _READ_ONLY))
                reply(_ACKNOWLEDGED)
                return name
            reply(_UNKNOWN_EXPORT if option == _GO else _UNSUPPORTED)

    def _reply(
        self,
        client: socket.socket,
        sending: threading.Lock,
        cookie: int,
        name: str,
        offset: int,
        length: int,
    ) -> None:
        try:
            error, data = 0, self._files.read(name, offset, length)
        except Exception:  # It has been reported.
            error, data = errno.EIO, b""
        with sending, contextlib.suppress(OSError):
            client.sendall(_REPLY.pack(_REPLY_MAGIC, error, cookie))
            client.sendall(data)
        self._requests.release()


def _receive(client: socket.socket, count: int) -> bytes:
    data = client.recv(count, socket.MSG_WAITALL) if count else b""
    if len(data) < count:
        raise ConnectionResetError
    return data
