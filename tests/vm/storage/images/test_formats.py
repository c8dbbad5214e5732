"""What files are, from what programs really write."""

from __future__ import annotations

import io
import shutil
import struct
import subprocess
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from novacron.units import MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage.images.formats import (
    COMPRESSION_FORMATS,
    FILE_SYSTEMS,
    FOREIGN_DISKS,
    ImageFormat,
    Kind,
    detect_format,
)
from tests.vm.disk_files import partition_table

SBIN = "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin"


def _look(path: Path, wanted: Kind | None = None) -> ImageFormat:
    with path.open("rb") as file:
        return detect_format(file, path.stat().st_size, path.name, wanted)


def _run(*command: str | Path) -> None:
    program = shutil.which(str(command[0]), path=SBIN)
    assert program
    subprocess.run([program, *command[1:]], check=True, capture_output=True)


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    path = tmp_path / "disk"
    with path.open("wb") as file:
        file.truncate(16 * MIB)
    return path


@pytest.mark.parametrize(
    "command",
    [("mke2fs", "-q", "-t", "ext4"), ("mke2fs", "-q", "-t", "ext2", "-b", "1024"), ("mkswap",)],
)
def test_a_file_system_without_partitions_is_a_disk(command: tuple[str, ...], disk: Path) -> None:
    _run(*command, disk)
    assert _look(disk) == ImageFormat("disk", "raw", 16 * MIB)
    if command[0] == "mke2fs":
        with disk.open("r+b") as file:
            file.truncate(12 * MIB)
        with pytest.raises(VmInvalidError, match=f"needs {16 * MIB} bytes"):
            _look(disk)


@pytest.mark.parametrize("sector", [512, 4096])
def test_a_partition_table_is_a_disk_until_its_copy_at_the_end_is_missing(
    sector: int, disk: Path
) -> None:
    with disk.open("r+b") as file:
        file.write(partition_table(1, 2**32 - 1, kind=0xEE))
        file.seek(sector)
        file.write(b"EFI PART" + bytes(24) + struct.pack("<Q", 16 * MIB // sector - 1))
    assert _look(disk) == ImageFormat("disk", "raw", 16 * MIB)
    with disk.open("r+b") as file:
        file.truncate(16 * MIB - 512)
    with pytest.raises(VmInvalidError, match="truncated"):
        _look(disk)


def test_anything_is_a_kernel_and_a_disk_for_who_says_so(disk: Path) -> None:
    assert _look(disk, "boot") == ImageFormat("boot", "raw", 16 * MIB)
    assert _look(disk, "disk") == ImageFormat("disk", "raw", 16 * MIB)
    with pytest.raises(VmInvalidError, match="not an ISO"):
        _run("mkswap", disk)
        _look(disk, "iso")


MAGICS = st.sampled_from(
    [(0, b"QFI\xfb\0\0\0\3"), (0x8001, b"CD001"), (510, b"\x55\xaa"), (512, b"EFI PART"), (257, b"ustar")]
    + [(at, magic) for at, magic, *_ in (*FILE_SYSTEMS, *FOREIGN_DISKS)]
    + [(0, magic) for magic, *_ in COMPRESSION_FORMATS]
)  # fmt: skip


@example(b"\0", [(0, b"XFSB")], 8, None)
@example(b"\0", [(512, b"EFI PART")], 530, None)
@given(
    st.binary(min_size=1, max_size=300),
    st.lists(MAGICS, max_size=3),
    st.integers(1, 70_000),
    st.sampled_from([None, "disk", "iso", "boot"]),
)
def test_no_content_breaks_it(
    data: bytes, magics: list[tuple[int, bytes]], size: int, wanted: Kind | None
) -> None:
    content = bytearray((data * (size // len(data) + 1))[:size])
    for at, magic in magics:
        if at < size:
            content[at : at + len(magic)] = magic
    try:
        found: ImageFormat | VmInvalidError = detect_format(
            io.BytesIO(bytes(content)), len(content), "x", wanted
        )
    except VmInvalidError as exc:
        found = exc
    assert found.size_bytes >= 0 if isinstance(found, ImageFormat) else found.why and found.remedy


def test_the_refusal_of_a_kernel_names_the_option_that_imports_it(disk: Path) -> None:
    disk.write_bytes(bytes(0x202) + b"HdrS" + bytes(4096))
    with pytest.raises(VmInvalidError) as caught:
        _look(disk)
    assert "--kind boot" in caught.value.remedy
    assert _look(disk, "boot").kind == "boot"


def test_an_empty_backing_name_is_no_backing_file(tmp_path: Path) -> None:
    """A live merge leaves such a header."""
    path = tmp_path / "disk.qcow2"
    _run("qemu-img", "create", "-f", "qcow2", "-u", "-b", "gone", "-F", "qcow2", path, "8M")
    with pytest.raises(VmInvalidError) as refusal:
        _look(path)
    assert "backing file gone" in refusal.value.why
    with path.open("r+b") as file:
        file.seek(16)  # the name's length
        file.write(bytes(4))
    assert _look(path) == ImageFormat("disk", "qcow2", 8 * MIB)
