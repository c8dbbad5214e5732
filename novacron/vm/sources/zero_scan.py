"""Finds the zeros of a disk at the source, where its storage reports no holes, so that they stay there.

The source needs only ``qemu-img``. That converts a window of the disk into a qcow2 image whose data
file discards everything, so the image's tables become the map of what was not zero. It reads from
the qemu-nbd that serves the copy: it sees the same bytes, and can write to nothing but that image.

A false hole would lose data. So a sample with a known map precedes each window, and all of a window
counts as data unless its map is complete and has the sample right.
"""

from __future__ import annotations

import contextlib
import json
import socket
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.units import GIB, KIB, MIB
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.live.source_scan import OFFSET_BYTES, Window, socket_beside
from novacron.vm.sources.model import SourceDisk
from novacron.vm.sources.shell import Shell, command, short_path
from novacron.vm.storage import disk_ranges
from novacron.vm.storage.disk_ranges import Range

GRAIN_BYTES: Final = 64 * KIB  # a cluster of the copy, which is the least that it can leave out
MIN_WINDOW_BYTES = 32 * MIB
MAX_WINDOW_BYTES = GIB
WINDOW_SECONDS: Final = 1.0
"""Windows are sized to take about so long: each costs a round trip, and progress waits for it."""
SCAN_SECONDS: Final = hang_timeout(900.0)
CLIENT_SECONDS: Final = hang_timeout(10.0)
PARALLEL_READS: Final = 4  # of 2 MiB each, beside which qemu-nbd serves the guest
SAMPLE_BYTES: Final = 3 * GRAIN_BYTES
_SAMPLE_DATA: Final = [(0, GRAIN_BYTES), (2 * GRAIN_BYTES, SAMPLE_BYTES)]
"""Only the last byte of the first grain and the first byte of the last are not zero."""
_MAP_LINE_BYTES: Final = 256
_WHAT: Final = "cannot scan a disk for zeros at the source"


def is_needed(disk: SourceDisk) -> bool:
    """Return whether the disk is on a block device or Ceph, or in a file without holes."""
    return disk.allocated_bytes is None or disk.allocated_bytes >= disk.size_bytes


def script(export: str, start: int, end: int) -> str:
    """Return a script that prints the map of the sample and a window of the NBD socket *export*."""
    size_bytes = SAMPLE_BYTES + end - start
    server = f"file.driver=nbd,file.server.type=unix,file.server.path={export.replace(',', ',,')}"
    window = command(f"driver=raw,offset={start},size={end - start},{server}")
    image = f"driver=qcow2,file.filename=map,data-file.driver=null-co,data-file.size={size_bytes}"
    convert = f"qemu-img convert -n -m {PARALLEL_READS} -S {GRAIN_BYTES}"
    return f"""set -e
directory=$(mktemp -d "${{TMPDIR:-/tmp}}/novacron-scan.XXXXXXXX")
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' HUP INT PIPE TERM
cd "$directory"
zeros() {{ head -c $1 /dev/zero; }}
{{ zeros {GRAIN_BYTES - 1}; printf x; zeros {GRAIN_BYTES}; printf x; zeros {GRAIN_BYTES - 1}; }} >sample
qemu-img create -q -f qcow2 -o cluster_size={GRAIN_BYTES},data_file=unused map {size_bytes}
{convert} --image-opts --target-image-opts driver=raw,file.filename=sample {window} {image}
qemu-img map --output=json --image-opts {image}"""


def read_map(output: bytes, start: int, end: int) -> tuple[Range, ...] | None:
    """Return the data of the window in what :func:`script` has printed; None if that proves nothing."""
    data, position = list[Range](), 0
    try:
        for extent in json.loads(output):
            length = extent["length"]
            if extent["start"] != position or type(length) is not int or length <= 0:
                return None
            # Since QEMU 6.1, "present" tells zeros that were found from a part that was passed over.
            is_found = extent.get("present", True) is True
            if not (is_found and extent["zero"] is True and extent["data"] is False):
                data.append((position, position + length))
            position += length
    except (ValueError, TypeError, KeyError, RecursionError):
        return None
    data = disk_ranges.union(data)
    is_complete = position == SAMPLE_BYTES + end - start
    if not is_complete or disk_ranges.intersection(data, [(0, SAMPLE_BYTES)]) != _SAMPLE_DATA:
        return None
    shift = start - SAMPLE_BYTES
    grains = disk_ranges.union(
        (first - first % GRAIN_BYTES + shift, last + -last % GRAIN_BYTES + shift)
        for first, last in data
    )
    return tuple(disk_ranges.intersection(grains, [(start, end)]))


@contextlib.contextmanager
def listening(export: Path) -> Iterator[trio.socket.SocketType]:
    """Listen beside the local NBD socket *export*. Raises OSError."""
    path = socket_beside(export)
    with short_path(path.parent) as here, socket.socket(socket.AF_UNIX) as plain:
        name = Path(here, path.name)
        name.unlink(missing_ok=True)
        plain.bind(str(name))
        try:
            plain.listen(socket.SOMAXCONN)
            with trio.socket.from_stdlib_socket(plain) as listener:
                yield listener
        finally:
            with contextlib.suppress(OSError):
                name.unlink()


class Scanner:
    """Scans what the copy asks for, and one window more, so that the link need not idle.

    Nothing is scanned before the first request, and so not during the downtime or for a trial.
    """

    def __init__(self, shell: Shell, export: str, size_bytes: int) -> None:
        self._shell = shell
        self._export = export
        self._size_bytes = size_bytes
        self._window_bytes = MIN_WINDOW_BYTES
        self._windows = deque[Window](maxlen=2)
        """A client that has given up asks for the same window again."""

    async def serve(self, listener: trio.socket.SocketType) -> VmError:
        """Respond to ``source_scan.window_at`` until the link breaks, and return why."""
        try:
            while True:
                client, _ = await listener.accept()
                with client:
                    window = await self._respond(trio.SocketStream(client))
                if window is not None and window.end < self._size_bytes:
                    await self._window_at(window.end)
        except VmError as exc:
            return exc
        except OSError as exc:
            return VmUnavailableError(_WHAT, why=f"this node's socket has failed: {exc.strerror}")

    async def _respond(self, client: trio.SocketStream) -> Window | None:
        request, window = b"", None
        with contextlib.suppress(trio.BrokenResourceError):
            with stalls.move_on_after(CLIENT_SECONDS):
                request = bytes(await client.receive_some(OFFSET_BYTES))
            if len(request) == OFFSET_BYTES and int.from_bytes(request) < self._size_bytes:
                window = await self._window_at(int.from_bytes(request))
                with stalls.move_on_after(CLIENT_SECONDS):
                    await client.send_all(window.model_dump_json().encode())
        return window

    async def _window_at(self, offset: int) -> Window:
        for window in self._windows:
            if window.start <= offset < window.end:
                return window
        start, began = offset - offset % GRAIN_BYTES, trio.current_time()
        window = await self._scan(start, min(start + self._window_bytes, self._size_bytes))
        self._windows.append(window)
        if (seconds := trio.current_time() - began) < WINDOW_SECONDS:
            self._window_bytes = min(MAX_WINDOW_BYTES, self._window_bytes * 2)
        elif seconds > 4 * WINDOW_SECONDS:
            self._window_bytes = max(MIN_WINDOW_BYTES, self._window_bytes // 2)
        return window

    async def _scan(self, start: int, end: int) -> Window:
        result = await self._shell.run(
            script(self._export, start, end),
            what=_WHAT,
            seconds=SCAN_SECONDS,
            limit_bytes=(end - start) // GRAIN_BYTES * _MAP_LINE_BYTES + MIB,
        )
        if not result.status and (data := read_map(result.output, start, end)) is not None:
            return Window(start=start, end=end, data=data)
        problem = result.why if result.status else "its qemu-img prints a wrong or incomplete map"
        return Window(start=start, end=end, data=((start, end),), problem=problem)
