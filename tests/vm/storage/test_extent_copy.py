"""A copy beside a mirror job never leaves an older write on top of a newer one."""

import contextlib
import itertools
import random

import pytest
import trio

from novacron.vm.errors import VmError
from novacron.vm.storage import extent_copy, nbd

SECTOR = extent_copy.SECTOR_BYTES
SECTORS = 16
SIZE = SECTORS * SECTOR


class Disk:
    """An export on which each request takes effect at some time before its response."""

    def __init__(self, content, draw):
        self.content, self._draw = bytearray(content), draw

    @contextlib.asynccontextmanager
    async def opened(self):
        yield self

    async def _wait(self):
        await trio.sleep(self._draw.expovariate(200))

    async def read(self, offset, length):
        await self._wait()
        data = bytes(self.content[offset : offset + length])
        await self._wait()
        return data

    async def write(self, offset, data):
        await self._wait()
        self.content[offset : offset + len(data)] = data
        await self._wait()

    async def zero(self, offset, length):
        await self.write(offset, bytes(length))

    async def flush(self):
        pass

    async def extents(self, offset, length):
        data, found = await self.read(offset, length), []
        for is_zero, run in itertools.groupby(not byte for byte in data[::SECTOR]):
            found.append(nbd.Extent(offset, len(list(run)) * SECTOR, nbd.ZERO * is_zero))
            offset += found[-1].length
        return found


async def copy(source, target, *, skip_zeroes=False):
    await extent_copy.copy(
        source.opened, target.opened, [(0, SIZE)], lambda _: None, skip_zeroes=skip_zeroes
    )


async def write_as_mirrored(source, target, sector, draw, writes, done):
    """Few values, so that a sector often returns to what it was."""
    for _ in writes:
        data = bytes([draw.randrange(3)]) * SECTOR
        await source.write(sector * SECTOR, data)
        await target.write(sector * SECTOR, data)
        if done.is_set():
            return


@pytest.mark.parametrize("is_empty", [True, False])
async def test_the_target_ends_equal_under_any_writes(autojump_clock, is_empty):
    for seed in range(12):
        draw, done = random.Random(seed), trio.Event()
        source = Disk(b"".join(bytes([draw.randrange(3)]) * SECTOR for _ in range(SECTORS)), draw)
        target = Disk(bytes([0 if is_empty else 9]) * SIZE, draw)
        async with trio.open_nursery() as nursery:
            for sector in range(SECTORS):
                # The first sector is rewritten for as long as the copy lasts.
                writes = range(draw.randrange(8)) if sector else itertools.count()
                nursery.start_soon(write_as_mirrored, source, target, sector, draw, writes, done)
            await copy(source, target, skip_zeroes=is_empty)
            done.set()
        assert target.content == source.content, seed


async def test_a_failure_of_all_workers_is_raised_once(autojump_clock):
    async def refuse(offset, data):
        raise nbd.server_error("No space left on device")

    draw = random.Random(0)
    source = Disk((b"\1" * SECTOR + bytes(SECTOR)) * (SECTORS // 2), draw)
    target = Disk(bytes(SIZE), draw)
    target.write = refuse
    with pytest.raises(VmError) as raised:
        await copy(source, target)
    assert raised.value.why == "No space left on device"
