"""The block status of a whole large disk, from a real qemu-nbd."""

import contextlib
from itertools import chain

import pytest

from novacron.units import GIB, KIB
from novacron.vm.storage import disk_scan, nbd, whole_tables
from novacron.vm.storage.disk_scan import WINDOW_BYTES
from novacron.vm.storage.qemu_img import Sandbox
from tests.vm.disk_files import qemu_img

SIZE_BYTES = 1024 * GIB
CLUSTER = b"x" * (64 * KIB)


@contextlib.asynccontextmanager
async def opened(path):
    name, sandbox = await whole_tables.name_of(path), Sandbox([], [path])
    async with nbd.open_qcow2(name, "--cache=writeback", what="test", sandbox=sandbox) as export:
        yield export


@pytest.fixture
def disk(tmp_path):
    qemu_img("create", "-f", "qcow2", tmp_path / "disk", SIZE_BYTES)
    return tmp_path / "disk"


def data_in(extents):
    return [(one.offset, one.length) for one in extents if not one.flags & nbd.ZERO]


async def test_a_pass_finds_all_data_in_few_round_trips(disk, monkeypatch):
    # At both ends of a window, in the first that is asked about ahead, and in the short last one.
    offsets = [WINDOW_BYTES, 40 * WINDOW_BYTES - len(CLUSTER), 90 * WINDOW_BYTES, SIZE_BYTES - GIB]
    async with opened(disk) as export:
        for offset in offsets:
            await export.write(offset, CLUSTER)
        sent, send_all = [], export._stream.send_all

        async def counted(data):
            sent.append(data)
            await send_all(data)

        monkeypatch.setattr(export._stream, "send_all", counted)
        windows = list(disk_scan.windows(SIZE_BYTES))
        found = [await export.extents(*window) for window in windows]
        assert len(sent) <= len(windows) // nbd.WINDOWS_AHEAD + len(offsets) + 2
        assert data_in(chain(*found)) == [(offset, len(CLUSTER)) for offset in offsets]
        # Backwards, each window is asked about by itself.
        assert found[::-1] == [await export.extents(*window) for window in windows[::-1]]


async def test_a_pass_sees_its_own_writes(disk):
    async with opened(disk) as export:
        for number in range(3):
            await export.extents(number * WINDOW_BYTES, WINDOW_BYTES)
        await export.write(offset := 3 * WINDOW_BYTES, CLUSTER)
        assert data_in(await export.extents(offset, WINDOW_BYTES)) == [(offset, len(CLUSTER))]
