"""The C and Python ends of a round work with each other. Python's is that of earlier releases."""

import contextlib
import contextvars
import os
import socket
import struct

import pytest
import trio

from novacron.dwcp import disk_data
from novacron.orchestration.availability.replication import blocks
from novacron.orchestration.availability.replication.frames import BLOCK_BYTES
from novacron.units import GIB, MIB
from novacron.vm.errors import VmError
from novacron.vm.live.point_in_time import DiskView
from novacron.vm.storage import nbd
from novacron.vm.storage.qemu_img import Sandbox
from tests.orchestration.twins import Wire
from tests.vm.disk_files import qemu_img

SIZE_BYTES = GIB + BLOCK_BYTES + 512
in_c = contextvars.ContextVar("in_c", default=True)


@pytest.fixture(autouse=True)
def chosen_by_task(monkeypatch):
    monkeypatch.setattr(disk_data, "available", in_c.get)


@contextlib.asynccontextmanager
async def new_disk(path, *options, size_bytes=SIZE_BYTES):
    qemu_img("create", "-f", "qcow2", path, str(size_bytes))
    sandbox = Sandbox([], [path])
    async with nbd.open_qcow2(
        str(path), "--cache=unsafe", *options, what="test", sandbox=sandbox
    ) as export:
        yield export


def wires():
    return [Wire(trio.socket.from_stdlib_socket(end)) for end in socket.socketpair()]


@pytest.mark.parametrize(("c_sends", "c_receives"), [(True, True), (True, False), (False, True)])
async def test_a_round_sends_only_what_differs(tmp_path, monkeypatch, c_sends, c_receives):
    monkeypatch.setattr(blocks, "SPACE_CHECK_BYTES", MIB)
    near, far = wires()
    checked = []

    async def check_room(number):
        checked.append(number)

    async def receive():
        in_c.set(c_receives)
        await blocks.receive(far, [replica], check_room)
        await blocks.confirm(far)

    async with near, far, new_disk(tmp_path / "a") as own, new_disk(tmp_path / "b") as replica:
        data = os.urandom(10 * MIB)
        await own.write(0, data + bytes(2 * BLOCK_BYTES))
        await own.write(SIZE_BYTES - 512, data[:512])
        await replica.write(0, data[: 7 * MIB] + b"x")
        # Stale data where the disk has stored zeros, and where it has a hole.
        for offset in (10 * MIB, 500 * MIB, 600 * MIB):
            await replica.write(offset, b"stale")
        in_c.set(c_sends)
        sender = blocks.ReplicaSender(near)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            await sender.send(0, DiskView(own, SIZE_BYTES, tracked=False))
            await sender.end()
        await own.flush()
    assert sender.sent_bytes == 3 * MIB + 512
    assert checked == [0, 0]
    qemu_img("compare", tmp_path / "a", tmp_path / "b")


@pytest.mark.parametrize(
    ("frame", "error"),
    [((b"D", 1, 0, 1), trio.BrokenResourceError), ((b"D", 0, 0, 1), VmError)],
    ids=["no such disk", "a failed write"],
)
async def test_a_round_fails_unless_all_is_written(tmp_path, frame, error):
    near, far = wires()
    async with near, far, new_disk(tmp_path / "b", "--read-only") as replica:
        await near.send_all(struct.pack(">cBQI", *frame) + b"x" + b"E".ljust(14, b"\0"))
        with pytest.raises(error):
            await blocks.receive(far, [replica], None)


async def test_adjacent_zeros_are_applied_to_their_own_disk_and_in_order(tmp_path):
    size_bytes, (near, far) = 8 * GIB, wires()
    frames = [(b"Z", 0, gib * GIB, GIB) for gib in range(5)]
    frames += [(b"Z", 1, 5 * GIB, GIB), (b"D", 1, 5 * GIB, 1), (b"Z", 0, 6 * GIB, GIB)]
    async with (
        near,
        far,
        new_disk(tmp_path / "a", size_bytes=size_bytes) as first,
        new_disk(tmp_path / "b", size_bytes=size_bytes) as second,
    ):
        disks, offsets = [first, second], range(0, size_bytes, GIB)
        for disk in disks:
            for offset in offsets:
                await disk.write(offset, b"o")
        for frame in [*frames, (b"E", 0, 0, 0)]:
            await near.send_all(struct.pack(">cBQI", *frame) + b"n" * (frame[0] == b"D"))
        await blocks.receive(far, disks, None)
        found = [b"".join([await disk.read(offset, 1) for offset in offsets]) for disk in disks]
    assert found == [b"\0\0\0\0\0o\0o", b"ooooonoo"]


@pytest.mark.slow
async def test_holes_travel_in_few_batches_and_are_never_read(tmp_path, monkeypatch):
    size_bytes, batches = 1024 * GIB, []
    send_ranges = blocks.ReplicaSender._send_ranges

    async def note(self, disk, number, ranges):
        batches.append(ranges)
        return await send_ranges(self, disk, number, ranges)

    async def receive(far):
        await blocks.receive(far, [replica], None)
        await blocks.confirm(far)

    monkeypatch.setattr(blocks.ReplicaSender, "_send_ranges", note)
    near, far = wires()
    async with (
        near,
        far,
        new_disk(tmp_path / "a", size_bytes=size_bytes) as own,
        new_disk(tmp_path / "b", size_bytes=size_bytes) as replica,
    ):
        await own.write(size_bytes - 512, b"x" * 512)
        await replica.write(600 * GIB, b"stale")
        sender = blocks.ReplicaSender(near)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive, far)
            await sender.send(0, DiskView(own, size_bytes, tracked=False))
            await sender.end()
        await own.flush()
    assert len(batches) <= 5
    assert sum(length for one in batches for _, length, action in one if action) <= BLOCK_BYTES
    qemu_img("compare", tmp_path / "a", tmp_path / "b")
