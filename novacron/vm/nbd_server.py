"""A read-only NBD server that runs in threads. It distrusts its clients."""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Final, Protocol

from novacron.units import KIB, MIB
from novacron.vm import nbd_wire as wire

MAX_OPTION_BYTES: Final = 8 * KIB
MAX_READ_BYTES: Final = 32 * MIB
MAX_PARALLEL_REQUESTS: Final = 16  # as many as QEMU sends on one connection
MAX_CONNECTIONS: Final = 1024  # QEMU has one for each file
MAX_EXTENTS: Final = 4096  # in one reply; the client asks again for the rest

_EXPORT_FLAGS: Final = wire.HAS_FLAGS | wire.READ_ONLY
_ALLOCATION_ID, _HOLE_OF_ZEROS = bytes(4), 3

Extents = Callable[[str, int, int], Iterable[tuple[int, bool]]]
"""Divides a range of an export into lengths, and tells of each whether it is a hole."""


class Exports(Protocol):
    @property
    def sizes(self) -> Mapping[str, int]:
        """The size of each export, by its name."""

    def read(self, name: str, offset: int, length: int) -> bytes:
        """Return a range inside an export. Whatever it raises reaches the client as EIO."""


class _Client:
    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.export = ""
        self.is_structured = False
        self.commands = {wire.READ}
        self._sending = threading.Lock()

    def receive(self, count: int) -> bytes:
        data = self.connection.recv(count, socket.MSG_WAITALL) if count else b""
        if len(data) < count:
            raise ConnectionResetError
        return data

    def send(self, *parts: bytes) -> None:
        with self._sending, contextlib.suppress(OSError):
            for part in parts:
                self.connection.sendall(part)

    def send_chunk(self, cookie: int, kind: int, head: bytes, data: bytes = b"") -> None:
        length = len(head) + len(data)
        start = wire.CHUNK.pack(wire.CHUNK_MAGIC, wire.LAST_CHUNK, kind, cookie)
        self.send(start + length.to_bytes(4) + head, data)


class NbdServer:
    """With *extents*, it reports holes. Otherwise it sends only simple replies."""

    def __init__(self, exports: Exports, extents: Extents | None = None) -> None:
        self._exports = exports
        self._extents = extents
        self._pool = ThreadPoolExecutor(MAX_PARALLEL_REQUESTS)
        self._requests = threading.Semaphore(MAX_PARALLEL_REQUESTS)
        self._connections = threading.Semaphore(MAX_CONNECTIONS)

    def serve(self, listener: socket.socket) -> None:
        while self._connections.acquire():
            client = _Client(listener.accept()[0])
            threading.Thread(target=self._serve_client, args=[client], daemon=True).start()

    def serve_in_turn(self, connection: socket.socket) -> None:
        """Serve one client until it leaves, and read only in this thread. The caller closes it."""
        self._converse(_Client(connection), self._send_data)

    def _serve_client(self, client: _Client) -> None:
        with client.connection:
            self._converse(client, self._send_data_soon)
        self._connections.release()

    def _converse(
        self, client: _Client, send_data: Callable[[_Client, int, int, int], None]
    ) -> None:
        with contextlib.suppress(OSError):
            self._negotiate(client)
            while True:
                request = wire.REQUEST.unpack(client.receive(wire.REQUEST.size))
                magic, flags, command, cookie, offset, length = request
                is_inside = 0 < length <= self._exports.sizes[client.export] - offset
                if magic != wire.REQUEST_MAGIC or command not in client.commands or not is_inside:
                    break
                if command == wire.BLOCK_STATUS:
                    count = 1 if flags & wire.ONE_EXTENT else MAX_EXTENTS
                    self._send_extents(client, cookie, offset, length, count)
                elif length > MAX_READ_BYTES:
                    break
                else:
                    send_data(client, cookie, offset, length)

    def _negotiate(self, client: _Client) -> None:
        """Return once the client has chosen its export."""

        def reply(kind: int, data: bytes = b"") -> None:
            client.send(
                wire.OPTION_REPLY.pack(wire.OPTION_REPLY_MAGIC, option, kind, len(data)) + data
            )

        client.send(wire.GREETING + (wire.FIXED_NEWSTYLE | wire.NO_ZEROES).to_bytes(2))
        padding = b"" if int.from_bytes(client.receive(4)) & wire.NO_ZEROES else bytes(124)
        while True:
            magic, option, length = wire.OPTION.unpack(client.receive(wire.OPTION.size))
            if magic != wire.OPTION_MAGIC or length > MAX_OPTION_BYTES:
                raise ConnectionAbortedError
            data = client.receive(length)
            if option == wire.EXPORT_NAME:
                client.export = data.decode(errors="replace")
                if (size := self._exports.sizes.get(client.export)) is None:
                    raise ConnectionAbortedError
                client.send(wire.EXPORT.pack(size, _EXPORT_FLAGS), padding)
                return
            name = data[4 : 4 + int.from_bytes(data[:4])].decode(errors="replace")
            if option == wire.GO and name in self._exports.sizes:
                client.export = name
                export = wire.EXPORT.pack(self._exports.sizes[name], _EXPORT_FLAGS)
                reply(wire.INFO, wire.INFO_EXPORT + export)
                reply(wire.ACKNOWLEDGED)
                return
            if option == wire.STRUCTURED_REPLY and self._extents is not None:
                client.is_structured = True
                reply(wire.ACKNOWLEDGED)
            elif option == wire.SET_META_CONTEXT and client.is_structured:
                if wire.prefixed(wire.ALLOCATION) in data:
                    client.commands.add(wire.BLOCK_STATUS)
                    reply(wire.META_CONTEXT, _ALLOCATION_ID + wire.ALLOCATION.encode())
                reply(wire.ACKNOWLEDGED)
            else:
                reply(wire.UNKNOWN_EXPORT if option == wire.GO else wire.UNSUPPORTED)

    def _send_data_soon(self, client: _Client, cookie: int, offset: int, length: int) -> None:
        self._requests.acquire()
        sending = self._pool.submit(self._send_data, client, cookie, offset, length)
        sending.add_done_callback(lambda _: self._requests.release())

    def _send_data(self, client: _Client, cookie: int, offset: int, length: int) -> None:
        try:
            error, data = 0, self._exports.read(client.export, offset, length)
        except Exception:  # It has been reported.
            error, data = errno.EIO, b""
        if not client.is_structured:
            client.send(wire.SIMPLE_REPLY.pack(wire.SIMPLE_REPLY_MAGIC, error, cookie), data)
        elif error:
            client.send_chunk(cookie, wire.ERROR_CHUNK, struct.pack(">IH", error, 0))
        else:
            client.send_chunk(cookie, wire.DATA_CHUNK, offset.to_bytes(8), data)

    def _send_extents(
        self, client: _Client, cookie: int, offset: int, length: int, count: int
    ) -> None:
        assert self._extents is not None
        extents = islice(self._extents(client.export, offset, length), count)
        data = b"".join(wire.EXTENT.pack(size, _HOLE_OF_ZEROS * hole) for size, hole in extents)
        client.send_chunk(cookie, wire.STATUS_CHUNK, _ALLOCATION_ID, data)
