"""A client that reads files in version 3 of SFTP, for a process without an event loop.

It distrusts the server, and can only read. Many threads may have requests in flight at once.
Every method blocks and raises OSError.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
import struct
import subprocess
import threading
from collections.abc import Callable, Iterable, Sequence
from queue import Empty, SimpleQueue
from typing import BinaryIO, Final

from novacron.record import Record

MAX_PACKET_BYTES: Final = 1 << 17
MAX_LISTING_PACKET_BYTES: Final = 1 << 20
BUFFER_BYTES: Final = 1 << 18

OK, END_OF_FILE, NO_SUCH_FILE, PERMISSION_DENIED = 0, 1, 2, 3
FAILURE: Final = 4
"""The status for every error that has none of its own, such as a lock of VMFS."""

_INIT, _OPEN, _CLOSE, _READ, _OPENDIR, _READDIR, _STAT = 1, 3, 4, 5, 11, 12, 17
_VERSION, _STATUS, _HANDLE, _DATA, _NAMES, _ATTRIBUTES = 2, 101, 102, 103, 104, 105
_HEAD: Final = struct.Struct(">IBI")  # length, kind, number of the request
_RANGE: Final = struct.Struct(">QI")
_FOR_READING: Final = struct.pack(">II", 1, 0)
_HAS_SIZE, _HAS_EXTENSIONS = 1, 1 << 31
_ATTRIBUTE_BYTES: Final = {_HAS_SIZE: 8, 2: 8, 4: 4, 8: 8}  # by flag: size, owner, mode, times
_GREETING: Final = -1
"""Stands for the number of the first response, which has the server's version in its place."""

_Responses = SimpleQueue[tuple[int, int, bytes] | OSError]
"""Gets the number, kind and body of each response, or the error that has ended the session."""


class Limits(Record):
    chunk_bytes: int
    """The length of one read request. Every server must answer 32 KiB; OpenSSH answers 64."""
    chunks_in_flight: int
    """For each call."""
    silence_seconds: float
    """How long a call waits for its next response before it raises SilenceError."""


class StatusError(OSError):
    """The server has refused a request."""

    def __init__(self, status: int) -> None:
        super().__init__(f"the SFTP server answered with status {status}")
        self.status = status


class SilenceError(TimeoutError):
    """The server has stopped answering."""


def start_ssh(
    command: Sequence[str], errors: BinaryIO | None = None
) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Run the *command* that reaches an SFTP server, and return its process and the session.

    ssh ends with the session, and so with this process.
    """
    session, other_end = socket.socketpair()
    with other_end, contextlib.ExitStack() as on_failure:
        on_failure.enter_context(session)
        descriptor = other_end.fileno()
        process = subprocess.Popen(command, stdin=descriptor, stdout=descriptor, stderr=errors)
        on_failure.pop_all()
    return process, session


class SftpClient:
    """Owns *session*. A thread of the client calls *broken* when the session fails."""

    def __init__(
        self,
        session: socket.socket,
        limits: Limits,
        broken: Callable[[OSError], object] = lambda _error: None,
    ) -> None:
        self._session = session
        self._limits = limits
        self._broken = broken
        self._is_disconnecting = False
        self._numbers = itertools.count()
        self._sending = threading.Lock()
        self._failure: OSError | None = None
        greeting = _Responses()
        self._waiting = {_GREETING: greeting}
        self._dispatcher = threading.Thread(target=self._dispatch, daemon=True)
        self._dispatcher.start()
        try:
            self._send(_HEAD.pack(5, _INIT, 3))
            self._next_response(greeting)
        except OSError:
            self.disconnect()
            raise

    def disconnect(self) -> None:
        """End the session, and with it the calls of other threads."""
        self._is_disconnecting = True
        with contextlib.suppress(OSError):
            self._session.shutdown(socket.SHUT_RDWR)
        self._dispatcher.join()
        self._session.close()

    def size(self, path: bytes) -> int:
        attributes = self._ask_once(_STAT, _prefixed(path), _ATTRIBUTES)
        if not int.from_bytes(attributes[:4]) & _HAS_SIZE:
            raise OSError("the SFTP server does not tell the file's size")
        return int.from_bytes(attributes[4:12])

    def open(self, path: bytes) -> bytes:
        """Return the handle of a file, which lasts until it is closed or the session ends."""
        return self._ask_once(_OPEN, _prefixed(path) + _FOR_READING, _HANDLE)

    def open_directory(self, path: bytes) -> bytes:
        """Return the handle of a directory, for :meth:`names`."""
        return self._ask_once(_OPENDIR, _prefixed(path), _HANDLE)

    def close(self, handle: bytes) -> None:
        self._ask(_CLOSE, [handle], _STATUS)

    def names(self, handle: bytes) -> list[str]:
        """Return the names in an open directory."""
        found = []
        while page := self._ask(_READDIR, [handle], _NAMES)[0]:
            found += _parse_names(page)
        return found

    def read_exactly(self, handle: bytes, offset: int, length: int) -> bytes:
        """Return *length* bytes, or raise StatusError with END_OF_FILE."""
        if len(data := self.read(handle, offset, length)) < length:
            raise StatusError(END_OF_FILE)
        return data

    def read(self, handle: bytes, offset: int, length: int | None = None) -> bytes:
        """Return *length* bytes, or fewer where the file ends. Without a length, return the rest."""
        window_bytes = self._limits.chunk_bytes * self._limits.chunks_in_flight
        pieces: list[memoryview] = []
        for done in itertools.count(0, window_bytes):
            count = window_bytes if length is None else min(window_bytes, length - done)
            found = self._read_window(handle, offset + done, offset + done + count)
            pieces += found
            if sum(map(len, found)) < window_bytes:
                break
        return b"".join(pieces)

    def _read_window(self, handle: bytes, start: int, end: int) -> list[memoryview]:
        """Ask for a whole range at once, and return its pieces up to the end of the file."""
        chunk_bytes, pieces = self._limits.chunk_bytes, {}
        missing = [(at, min(chunk_bytes, end - at)) for at in range(start, end, chunk_bytes)]
        while asked := [(at, count) for at, count in missing if at < end]:
            bodies = self._ask(_READ, (handle + _RANGE.pack(*one) for one in asked), _DATA)
            missing = []
            for (at, count), body in zip(asked, bodies, strict=True):
                if body is None:
                    end = min(end, at)
                    continue
                pieces[at] = data = memoryview(body)[4:]
                if not 0 < len(data) == int.from_bytes(body[:4]) <= count:
                    raise OSError("the SFTP server sent other data than it was asked for")
                if len(data) < count:
                    missing.append((at + len(data), count - len(data)))
        # A file that grows meanwhile may have data behind the reported end, after a gap.
        return [pieces[at] for at in sorted(pieces) if at < end]

    def _ask_once(self, kind: int, request: bytes, expected: int) -> bytes:
        if (body := self._ask(kind, [request], expected)[0]) is None:
            raise StatusError(END_OF_FILE)
        return body

    def _ask(self, kind: int, requests: Iterable[bytes], expected: int) -> list[bytes | None]:
        """Return the body of the response to each request; None at the end of a file or directory."""
        queue = _Responses()
        sent = {next(self._numbers) % 2**32: request for request in requests}
        self._waiting.update(dict.fromkeys(sent, queue))
        # The dispatcher sets this before it wakes those who wait, so no call misses the end.
        if self._failure is not None:
            raise self._failure
        self._send(b"".join(_HEAD.pack(len(one) + 5, kind, n) + one for n, one in sent.items()))
        bodies: dict[int, bytes | None] = dict.fromkeys(sent)
        for _ in sent:
            number, found, body = self._next_response(queue)
            if found == _STATUS:
                status = int.from_bytes(body[:4])
                if status != END_OF_FILE and (status, expected) != (OK, _STATUS):
                    raise StatusError(status)
            elif found != expected:
                raise OSError("the SFTP server sent a response of the wrong kind")
            else:
                bodies[number] = body
        return [*bodies.values()]

    def _next_response(self, queue: _Responses) -> tuple[int, int, bytes]:
        seconds = self._limits.silence_seconds
        try:
            response = queue.get(timeout=seconds)
        except Empty:
            raise SilenceError(f"SFTP was silent for {seconds:g} s") from None
        if isinstance(response, OSError):
            raise response
        return response

    def _send(self, packets: bytes) -> None:
        # The dispatcher reports the end of the session, after what the server has still said.
        with self._sending, contextlib.suppress(ConnectionError):
            self._session.sendall(packets)

    def _dispatch(self) -> None:
        """Pass each response to the call that waits for it, until the session ends."""
        try:
            with open(self._session.fileno(), "rb", BUFFER_BYTES, closefd=False) as responses:
                if (greeting := _receive(responses))[1] != _VERSION:
                    raise OSError("the server does not speak SFTP")
                self._waiting.pop(_GREETING).put(greeting)
                while queue := self._waiting.pop((response := _receive(responses))[0], None):
                    queue.put(response)
                raise OSError("the SFTP server answered a request that was not made")
        except OSError as exc:
            if not self._is_disconnecting:
                self._broken(exc)
            self._failure = exc
            for queue in set(self._waiting.copy().values()):
                queue.put(exc)


def _receive(responses: BinaryIO) -> tuple[int, int, bytes]:
    length, kind, number = _HEAD.unpack(_read_exactly(responses, _HEAD.size))
    if not 5 <= length <= (MAX_LISTING_PACKET_BYTES if kind == _NAMES else MAX_PACKET_BYTES):
        raise OSError("the server does not speak SFTP")
    return number, kind, _read_exactly(responses, length - 5)


def _read_exactly(responses: BinaryIO, count: int) -> bytes:
    if len(data := responses.read(count)) < count:
        raise ConnectionResetError("the SFTP session has ended")
    return data


def _prefixed(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def _parse_names(page: bytes) -> list[str]:
    position = 0

    def take(count: int) -> bytes:
        nonlocal position
        position += count
        return page[position - count : position]

    def number() -> int:
        return int.from_bytes(take(4))

    names = []
    for _ in range(min(number(), len(page))):
        names.append(take(number()).decode(errors="replace"))
        take(number())  # the line of `ls -l`
        flags = number()
        take(sum(size for flag, size in _ATTRIBUTE_BYTES.items() if flags & flag))
        for _ in range(min(2 * number(), len(page)) if flags & _HAS_EXTENSIONS else 0):
            take(number())
    return names
