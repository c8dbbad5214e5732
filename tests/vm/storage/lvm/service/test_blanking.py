"""What a wipe writes, and what it leaves, on real block devices."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.units import MIB
from novacron.vm.storage.lvm.service import direct_io
from novacron.vm.storage.lvm.service.blanking import (
    PIECE_BYTES,
    Blanker,
    BrokenGuaranteeError,
    data_runs,
)
from novacron.vm.storage.lvm.service.devices import Device
from tests.vm.storage.lvm.service import loop_devices

SIZE_BYTES = 32 * MIB
PLACES = (0, 4 * MIB - 1, 4 * MIB, 17 * MIB + 5, SIZE_BYTES - 1)
"""Each has one byte of data, in a piece of its own."""

needs_loop = pytest.mark.root("attaches loop devices")


def described(directory: Path, *, zeroes: bool, discard: bool, mode: str = "") -> Device:
    """Return a device as sysfs describes it. A *mode* makes it a SCSI disk."""
    attributes = {
        "queue/write_zeroes_max_bytes": zeroes * MIB,
        "queue/discard_max_bytes": discard * MIB,
    }
    if mode:
        attributes["device/scsi_disk/2:0:0:1/zeroing_mode"] = mode
    for name, value in attributes.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(f"{value}\n")
    return Device(directory)


class ThinLun:
    """A loop device on a sparse file, whose blocks are those that a thin array has allocated."""

    def __init__(self, file: Path, device: str, descriptor: int) -> None:
        self.file, self.descriptor = file, descriptor
        self.device = Device(Path("/sys/block", Path(device).name))
        self._earlier_bytes = 0  # The kernel keeps counting when a loop device is used again.
        self._earlier_bytes = self.written_bytes()

    def written_bytes(self) -> int:
        return int((self.device.sysfs / "stat").read_text().split()[6]) * 512 - self._earlier_bytes

    def allocated_bytes(self) -> int:
        return self.file.stat().st_blocks * 512

    def is_blank(self) -> bool:
        return direct_io.read(self.descriptor, 0, SIZE_BYTES) == bytes(SIZE_BYTES)


def write_data(file: Path) -> None:
    with file.open("r+b", 0) as lun:
        for place in PLACES:
            os.pwrite(lun.fileno(), b"!", place)


@pytest.fixture(params=[512, 4096])
def lun(tmp_path, request):
    with (file := tmp_path / "lun").open("wb") as sparse:
        sparse.truncate(SIZE_BYTES)
    write_data(file)
    device = loop_devices.attach(file, request.param)
    with contextlib.ExitStack() as stack:
        stack.callback(loop_devices.detach, device)
        yield ThinLun(file, device, stack.enter_context(direct_io.opened(Path(device), os.O_RDWR)))


@needs_loop
def test_without_unmapping_only_the_data_is_overwritten(lun, tmp_path):
    blanker = Blanker(lun.descriptor, described(tmp_path, zeroes=True, discard=False))
    blanker.blank(0, SIZE_BYTES)
    assert lun.is_blank()
    assert lun.written_bytes() == len(PLACES) * PIECE_BYTES
    assert blanker.load_bytes == lun.written_bytes() + SIZE_BYTES // 4


@needs_loop
def test_a_discard_returns_also_the_space_that_holds_zeros(lun, tmp_path):
    with lun.file.open("r+b", 0) as file:
        os.pwrite(file.fileno(), bytes(8 * MIB), 8 * MIB)
    array = described(tmp_path, zeroes=True, discard=True, mode="writesame")
    Blanker(lun.descriptor, array).blank(0, SIZE_BYTES)
    assert lun.is_blank()
    assert lun.written_bytes() == len(PLACES) * PIECE_BYTES
    assert lun.allocated_bytes() < PIECE_BYTES


@needs_loop
def test_a_device_that_zeroes_by_unmapping_is_not_read(lun):
    blanker = Blanker(lun.descriptor, lun.device)
    blanker.blank(0, SIZE_BYTES)
    assert lun.is_blank()
    assert lun.allocated_bytes() < PIECE_BYTES
    assert blanker.load_bytes == SIZE_BYTES // 128


@needs_loop
@pytest.mark.parametrize("number", [0, errno.EIO, errno.EOPNOTSUPP])
def test_old_data_that_a_discard_uncovers_is_overwritten(lun, tmp_path, monkeypatch, number):
    def uncover(descriptor, offset, length):
        assert lun.is_blank(), "a discard that is forgotten would bring the data back"
        write_data(lun.file)
        if number:
            raise OSError(number, "it failed half way")

    monkeypatch.setattr(direct_io, "discard", uncover)
    Blanker(lun.descriptor, described(tmp_path, zeroes=False, discard=True)).blank(0, SIZE_BYTES)
    assert lun.is_blank()


@needs_loop
def test_an_unmapping_that_leaves_the_data_is_not_believed(lun, monkeypatch):
    monkeypatch.setattr(f"{Blanker.__module__}.punch_hole", lambda *arguments: None)
    with pytest.raises(BrokenGuaranteeError):
        Blanker(lun.descriptor, lun.device).blank(0, SIZE_BYTES)
    Blanker(lun.descriptor, lun.device, is_trusted=False).blank(0, SIZE_BYTES)
    assert lun.is_blank()


@needs_loop
def test_what_cannot_be_read_is_overwritten_unless_the_host_is_locked_out(lun, tmp_path):
    def blank_despite(number):
        def fail(*arguments):
            raise OSError(number, os.strerror(number))

        array = described(tmp_path, zeroes=False, discard=False)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "preadv", fail)
            Blanker(lun.descriptor, array).blank(0, SIZE_BYTES)

    with pytest.raises(OSError, match=os.strerror(errno.EBADE)):
        blank_despite(errno.EBADE)
    assert lun.written_bytes() == 0
    blank_despite(errno.EIO)
    assert lun.is_blank()


def test_an_array_is_asked_for_zeros_only_if_every_path_unmaps_them(tmp_path):
    multipath = described(tmp_path / "dm-0", zeroes=True, discard=True)
    (tmp_path / "dm-0/dm").mkdir()
    (tmp_path / "dm-0/dm/uuid").write_text("mpath-36001405\n")
    for name, mode in ("sda", "writesame_16_unmap"), ("sdb", "writesame"):
        described(tmp_path / name, zeroes=True, discard=True, mode=mode)
        (tmp_path / "dm-0/slaves" / name).mkdir(parents=True)
    volume_on_it = described(tmp_path / "dm-1", zeroes=True, discard=True)
    (tmp_path / "dm-1/slaves/dm-0").mkdir(parents=True)
    assert (multipath.zeroes_by_unmapping, volume_on_it.zeroes_by_unmapping) == (False, False)
    shutil.rmtree(tmp_path / "dm-0/slaves/sdb")
    assert (multipath.zeroes_by_unmapping, volume_on_it.zeroes_by_unmapping) == (True, True)


@given(st.sets(st.integers(0, 8 * PIECE_BYTES - 1), max_size=12))
def test_runs_are_exactly_the_pieces_with_data(places):
    data = bytearray(8 * PIECE_BYTES)
    for place in places:
        data[place] = 1
    runs = data_runs(memoryview(data))
    pieces = [start for first, end in runs for start in range(first, end, PIECE_BYTES)]
    assert pieces == sorted({place - place % PIECE_BYTES for place in places})
    assert not {first for first, _ in runs} & {end for _, end in runs}
