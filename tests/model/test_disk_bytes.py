"""The model reads from a large disk what QEMU wrote there, and its writes reach every boundary."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from random import Random

import pytest

from novacron.units import MIB
from tests.model import sizes
from tests.model.disk_bytes import BLOCK_BYTES, MOST_FILE_BYTES, Content, Reader, write_file

SIZE = sizes.LARGEST_BYTES


def create(path: Path, image_format: str, *options: str) -> None:
    command = ["qemu-img", "create", "-q", "-f", image_format, *options, path, str(SIZE)]
    subprocess.run(command, check=True)


@pytest.mark.parametrize("base_format", ["qcow2", "raw"])
def test_an_overlay_of_terabytes_hides_its_base_only_where_it_was_written(
    tmp_path: Path, base_format: str
) -> None:
    base, top = tmp_path / "base", tmp_path / "top"
    behind, last = 4 * sizes.TIB // BLOCK_BYTES, SIZE // BLOCK_BYTES - 1
    create(base, base_format)
    write_file(base, base_format, behind - 2, 1, blocks=5)
    create(top, "qcow2", "-b", "base", "-F", base_format)
    write_file(top, "qcow2", behind, 0, blocks=2)
    write_file(top, "qcow2", behind - 1, 2)
    write_file(top, "qcow2", last, 3)
    blocks = (behind - 2, 1), (behind - 1, 2), (behind + 2, 1), (last, 3)
    assert Reader(Path).content(top) == Content(SIZE, blocks)


def test_a_file_that_takes_far_more_than_was_written_is_a_fault(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    with disk.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, MOST_FILE_BYTES + MIB)
    with pytest.raises(AssertionError, match="far more than was written"):
        Reader(Path).content(disk)
    disk.unlink()


def test_sizes_reach_the_limit_and_writes_cross_every_boundary_inside_the_disk() -> None:
    random, drawn, crossed = Random(1), set(), set()
    for _ in range(2000):
        drawn.add(size := sizes.disk_size(random, SIZE))
        written = sizes.blocks_to_write(random, Content(size))
        assert max(*written, *sizes.racing_blocks(random, size)) < size // BLOCK_BYTES
        crossed.update(index * BLOCK_BYTES for index in written[1:])
    assert (min(drawn), max(drawn)) == (MIB, SIZE)
    assert crossed > set(sizes.BOUNDARIES)
