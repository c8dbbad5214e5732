"""The same pieces of data, spread over disks of any size."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Mapping
from pathlib import Path

from bench.harness import BenchError
from bench.lab.netns import LabError, run
from bench.size.writer import AREA, CLUSTER_BYTES, SECTOR_BYTES, check_writes
from bench.vm.migration.scale import library_blocks
from novacron.units import KIB
from novacron.vm.storage import qcow2

TIMEOUT_SECONDS = 3600
CHANGED_ONE_IN = 16
_BLOCK_BYTES = 4 * KIB


class Pieces:
    """Files with libraries. Each block has a mark that defeats deduplication."""

    def __init__(self, folder: Path, count: int, piece_bytes: int) -> None:
        self.folder, self.count, self.piece_bytes = folder, count, piece_bytes
        folder.mkdir()
        blocks, rng = _marked_blocks(), random.Random(2)
        for number in range(count):
            content = b"".join(next(blocks) for _ in range(piece_bytes // _BLOCK_BYTES))
            (folder / str(number)).write_bytes(content)
        self._noise = rng.randbytes

    def new_change(self) -> int:
        """Write the files of a change to the start of each piece, and return the size of one."""
        size_bytes = max(_BLOCK_BYTES, self.piece_bytes // CHANGED_ONE_IN)
        for number in range(self.count):
            (self.folder / f"change-{number}").write_bytes(self._noise(size_bytes))
        return size_bytes


def _marked_blocks() -> Iterator[bytes]:
    rng = random.Random(1)
    for content in library_blocks():
        for at in range(0, len(content), _BLOCK_BYTES):
            yield rng.randbytes(8) + content[at + 8 : at + _BLOCK_BYTES]


def offsets_of(size_bytes: int, count: int) -> list[int]:
    """Return the offsets of *count* pieces, which lie behind what the guest writes."""
    clusters = (size_bytes - AREA.stop) // CLUSTER_BYTES
    return [AREA.stop + number * clusters // count * CLUSTER_BYTES for number in range(count)]


class Disk:
    """Writes to a VM's disk, and keeps a qcow2 file with what that should then hold."""

    def __init__(self, expected: Path, pieces: Pieces, size_bytes: int) -> None:
        self._expected, self._pieces = expected, pieces
        self.size_bytes = size_bytes
        self._mask = expected.with_suffix(".mask")
        """An overlay that hides what the guest writes."""
        for file in (expected, self._mask):
            run(["qemu-img", "create", "-q", "-f", "qcow2", str(file), str(size_bytes)])
        run(["qemu-io", "-c", f"write -q -z {AREA.start} {len(AREA)}", str(self._mask)])

    def fill(self, file: Path, boot_sector: bytes) -> None:
        (self._pieces.folder / "boot").write_bytes(boot_sector)
        self._write(file, "", self._pieces.piece_bytes, f"write -q -s boot 0 {SECTOR_BYTES}\n")

    def change(self, file: Path) -> None:
        self._write(file, "change-", self._pieces.new_change())

    def _write(self, file: Path, prefix: str, length: int, commands: str = "") -> None:
        for number, offset in enumerate(offsets_of(self.size_bytes, self._pieces.count)):
            commands += f"write -q -s {prefix}{number} {offset} {length}\n"
        program = ["env", "-C", str(self._pieces.folder), "qemu-io", "-t", "unsafe"]
        for target in (file, self._expected):
            run([*program, _name(_options(target))], text=commands, timeout=TIMEOUT_SECONDS)

    def verify(self, file: Path, what: str) -> None:
        """Raise BenchError unless *file*, which may be in use, has the pieces and nothing else."""
        masked = _name(_options(self._mask) | {"backing": _options(file)})
        expected = _name(_options(self._expected))
        try:
            run(["qemu-img", "compare", "-U", expected, masked], timeout=TIMEOUT_SECONDS)
        except LabError as exc:
            raise BenchError(f"the disk differs after {what}: {exc}") from exc

    def verify_writes(self, file: Path, marks: int) -> None:
        """Raise BenchError unless *file*, a whole disk, has the first *marks* writes of the guest."""
        copy = self._expected.with_suffix(".area")
        part = {"driver": "raw", "file": _options(file), "offset": AREA.start, "size": len(AREA)}
        area = _name(part)
        run(["qemu-img", "convert", "-U", "-O", "raw", area, str(copy)], timeout=TIMEOUT_SECONDS)
        check_writes(copy, marks)
        copy.unlink()


def _options(file: Path) -> dict[str, object]:
    return {"driver": "qcow2", "file": {"driver": "file", "filename": str(file)}} | _tables(file)


def _tables(file: Path) -> dict[str, object]:
    """Have QEMU read whole tables, with which it passes over 8 TiB in a fraction of the time."""
    header = qcow2.read_header(file)
    below = {"backing": _tables(file.parent / header.backing)} if header.backing else {}
    return {"l2-cache-entry-size": header.cluster_bytes, **below}


def _name(options: Mapping[str, object]) -> str:
    return "json:" + json.dumps(options)
