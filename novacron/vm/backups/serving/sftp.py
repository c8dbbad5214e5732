"""Lists and reads the files of a repository through ssh, in version 3 of SFTP."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import select
import struct
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from novacron.system.system_calls import memfd_create
from novacron.vm.backups.serving.storage import NETWORK_TIMEOUT_SECONDS
from novacron.vm.backups.ssh import TELLING, ssh_options

CHUNK_BYTES: Final = 32768  # the largest read that every server must answer
CHUNKS_IN_FLIGHT: Final = 64
MAX_PACKET_BYTES: Final = 1 << 20

_INIT, _OPEN, _CLOSE, _READ, _OPENDIR, _READDIR, _STATUS = 1, 3, 4, 5, 11, 12, 101
_OK, _END_OF_FILE, _NO_SUCH_FILE = 0, 1, 2
_FOR_READING: Final = struct.pack(">II", 1, 0)
_ATTRIBUTE_BYTES: Final = {1: 8, 2: 8, 4: 4, 8: 8}  # by flag: size, owner, mode, times
_EXTENDED: Final = 1 << 31


class SftpStorage:
    """*location* has the fields of a ``Location``, and *server* those of its ``SftpServer``."""

    def __init__(self, location: Mapping[str, str], server: Mapping[str, str]) -> None:
        self._path = server["path"].rstrip("/")
        destination = "-p", server["port"], "-l", server["user"], server["host"].strip("[]")
        self._files = contextlib.ExitStack()  # Never closed: each new session reads them again.
        keys = location["ssh_key"], location["ssh_known_hosts"]
        options = ssh_options(*keys, self._files, TELLING)
        self._command = ["ssh", "-F", "none", *options, *destination, "-s", "sftp"]
        self._session: _Session | None = None
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def _connected(self) -> Iterator[_Session]:
        with self._lock:
            session, self._session = self._session or _Session(self._command), None
            try:
                yield session
            except BaseException:
                session.close()  # Responses may be outstanding.
                raise
            self._session = session

    def names(self, directory: str) -> list[str]:
        found = []
        with (
            self._connected() as session,
            session.opened(_OPENDIR, f"{self._path}/{directory}") as handle,
        ):
            while page := session.ask(_READDIR, [handle])[0]:
                found += _parse_names(page)
        return found

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        data = bytearray()
        with (
            self._connected() as session,
            session.opened(_OPEN, f"{self._path}/{name}", _FOR_READING) as handle,
        ):
            while length is None or len(data) < length:
                left = CHUNK_BYTES * CHUNKS_IN_FLIGHT if length is None else length - len(data)
                starts = range(0, left, CHUNK_BYTES)[:CHUNKS_IN_FLIGHT]
                reads = [
                    handle + struct.pack(">QI", offset + len(data) + at, CHUNK_BYTES)
                    for at in starts
                ]
                for response in session.ask(_READ, reads):
                    if not response:
                        return bytes(data[:length])
                    data += response[4:]
                    if len(response) - 4 < CHUNK_BYTES:
                        break  # What follows would leave a gap.
        return bytes(data[:length])


class _Session:
    def __init__(self, command: Sequence[str]) -> None:
        pipe = subprocess.PIPE
        self._errors = os.fdopen(memfd_create("ssh-errors"), "rb", 0)
        self._ssh = subprocess.Popen(command, 0, stdin=pipe, stdout=pipe, stderr=self._errors)
        try:
            self._send(_INIT, 3, b"")
            self._receive()
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        with self._ssh, self._errors:
            self._ssh.kill()

    @contextlib.contextmanager
    def opened(self, kind: int, path: str, options: bytes = b"") -> Iterator[bytes]:
        """Yield the handle of a file or directory, encoded as a request needs it."""
        encoded = path.encode()
        try:
            [handle] = self.ask(kind, [len(encoded).to_bytes(4) + encoded + options])
        except OSError as exc:
            raise OSError(exc.errno, exc.strerror, path) if exc.errno else exc from None
        yield handle
        self.ask(_CLOSE, [handle])

    def ask(self, kind: int, requests: Sequence[bytes]) -> list[bytes]:
        """Return the response to each request; it is empty at the end of a file or directory."""
        for number, request in enumerate(requests):
            self._send(kind, number, request)
        responses = {}
        for _ in requests:
            packet = self._receive()
            number, body = int.from_bytes(packet[1:5]), packet[5:]
            if packet[0] == _STATUS:
                status, body = int.from_bytes(body[:4]), b""
                if status == _NO_SUCH_FILE:
                    raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
                if status not in (_OK, _END_OF_FILE):
                    raise OSError(errno.EIO, f"the sftp server answered with status {status}")
            responses[number] = body
        return [responses[number] for number in range(len(requests))]

    def _send(self, kind: int, number: int, body: bytes) -> None:
        assert self._ssh.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # Receiving finds out why ssh has exited.
            self._ssh.stdin.write(struct.pack(">IBI", len(body) + 5, kind, number) + body)

    def _receive(self) -> bytes:
        length = int.from_bytes(self._read_exactly(4))
        if not 5 <= length <= MAX_PACKET_BYTES:
            raise OSError("the server does not speak SFTP")
        return self._read_exactly(length)

    def _read_exactly(self, count: int) -> bytes:
        assert self._ssh.stdout is not None
        data = b""
        while len(data) < count:
            if not select.select([self._ssh.stdout], [], [], NETWORK_TIMEOUT_SECONDS)[0]:
                raise TimeoutError(f"the sftp server was silent for {NETWORK_TIMEOUT_SECONDS:g} s")
            if not (piece := self._ssh.stdout.read(count - len(data))):
                said = os.pread(self._errors.fileno(), 65536, 0).decode(errors="replace")
                raise ConnectionError(_cause(said))
            data += piece
        return data


def _cause(said: str) -> str:
    """Return ssh's last line, after what it said of the host key. The rest may be a banner."""
    host_key = re.findall(r"(?m)^(?:No \S+ host key is known|SHA256:[\w+/]+)", said)
    return "; ".join([*host_key, said.strip().rpartition("\n")[2] or "ssh has exited"])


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
        for _ in range(min(2 * number(), len(page)) if flags & _EXTENDED else 0):
            take(number())
    return names
