"""The process that serves flat files from SFTP as NBD exports. It blocks, and uses threads.

Its arguments are the command that reaches SFTP through the open connection, so it holds no credentials.
It reads its orders as one line of JSON, writes an empty line when it listens, and exits when its input ends.

On any failure it writes one line and exits, and so disconnects its clients. They then wait for a
new server, whereas an I/O error would reach the guest.
"""

from __future__ import annotations

import bisect
import contextlib
import json
import os
import socket
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from novacron.vm import sftp
from novacron.vm.nbd_server import MAX_READ_BYTES, NbdServer

CHUNK_BYTES: Final = 65536  # ESXi runs OpenSSH.
LIMITS: Final = sftp.Limits(CHUNK_BYTES, MAX_READ_BYTES // CHUNK_BYTES, silence_seconds=60.0)
_REASONS: Final = {
    sftp.END_OF_FILE: "the file is shorter than its disk",
    sftp.NO_SUCH_FILE: "the file does not exist",
    sftp.PERMISSION_DENIED: "permission denied",
    sftp.FAILURE: "the file is locked or unreadable",
}
_exiting: Final = threading.Lock()


class FlatFile:
    """One export, with the empty name. *holes* are the ascending starts and ends of its holes."""

    def __init__(
        self, client: sftp.SftpClient, handle: bytes, size: int, holes: Sequence[int]
    ) -> None:
        self.sizes = {"": size}
        self._client, self._handle, self._borders = client, handle, [*holes, size]

    def extents(self, _name: str, offset: int, length: int) -> Iterator[tuple[int, bool]]:
        end = offset + length
        while offset < end:
            index = bisect.bisect(self._borders, offset)
            count = min(self._borders[index], end) - offset
            yield count, index % 2 == 1
            offset += count

    def read(self, name: str, offset: int, length: int) -> bytes:
        pieces = []
        try:
            for count, is_hole in self.extents(name, offset, length):
                if is_hole:
                    pieces.append(bytes(count))
                else:
                    pieces.append(self._client.read_exactly(self._handle, offset, count))
                offset += count
        except OSError as exc:
            _fail(exc)
        return b"".join(pieces)


def main() -> None:
    orders = json.loads(sys.stdin.readline())
    threading.Thread(target=_start, args=[sys.argv[1:], orders], daemon=True).start()
    sys.stdin.read()
    # Threads that wait for a dead server would keep Python from exiting.
    os._exit(0)


def _start(command: Sequence[str], orders: list[dict[str, Any]]) -> None:
    label = ""
    try:
        client = sftp.SftpClient(sftp.start_ssh(command)[1], LIMITS, _fail)
        for disk in orders:
            label, flat = f"disk {disk['label']}: ", disk["flat"].encode()
            if (size := client.size(flat)) != disk["size"]:
                raise OSError(f"it now has {size} bytes instead of {disk['size']}")
            if disk["socket"]:
                file = FlatFile(client, client.open(flat), size, disk["holes"])
                _listen(Path(disk["socket"]), file)
            else:
                _probe(client, disk["descriptor"].encode(), flat)
    except OSError as exc:
        _fail(exc, label)
    os.write(sys.stdout.fileno(), b"\n")


def _probe(client: sftp.SftpClient, descriptor: bytes, flat: bytes) -> None:
    client.read_exactly(client.open(descriptor), 0, 1)
    try:
        client.read_exactly(client.open(flat), 0, 1)
    except sftp.StatusError as exc:
        # While a VM runs, VMFS lets nobody else open its flat files.
        if exc.status != sftp.FAILURE:
            raise


def _listen(path: Path, file: FlatFile) -> None:
    listener = socket.socket(socket.AF_UNIX)
    os.chdir(path.parent)  # A socket's address has only 107 bytes.
    Path(path.name).unlink(missing_ok=True)
    os.umask(0o111)  # The directory decides who may read.
    listener.bind(path.name)
    listener.listen()
    threading.Thread(target=_accept, args=[listener, file], daemon=True).start()


def _accept(listener: socket.socket, file: FlatFile) -> None:
    try:
        NbdServer(file, file.extents).serve(listener)
    except (OSError, RuntimeError) as exc:  # out of descriptors or threads
        _fail(exc)


def _fail(error: Exception, label: str = "") -> NoReturn:
    why = _REASONS.get(error.status, error) if isinstance(error, sftp.StatusError) else error
    with _exiting:
        with contextlib.suppress(OSError):
            os.write(sys.stdout.fileno(), f"{label}{why}\n".encode(errors="replace"))
        os._exit(1)
