"""The pool drivers' contract on the simulated qemu-img, qemu-nbd and block commands."""

from __future__ import annotations

import contextlib

import pytest

from novacron.vm.errors import VmError
from novacron.vm.storage.drivers import driver_for
from tests.contracts import check_pool_driver
from tests.simulation.disks import ledger
from tests.simulation.disks.bare import bare_storage, start_qemu
from tests.simulation.disks.layers import BLOCK_BYTES, BlockError
from tests.vm.disk_files import imported, raw_disk, ready_pools
from tests.vm.storage.volume_owner import VM, Owner

REAL_QCOW2 = {
    "a_staged_qcow2_file_is_published_as_a_disk",
    "a_flattened_disk_becomes_an_independent_image_that_keeps_its_trailer",
}
CASES = [case for case in check_pool_driver.CASES if case.__name__ not in REAL_QCOW2]


class Guest:
    id, name = VM, "db"

    def __init__(self, block):
        self.block, self.directory = block, block.directory

    async def execute(self, command, arguments=None, **options):
        if command == "query-version":
            return {"qemu": {"major": 7, "minor": 2, "micro": 0}}
        try:
            return await self.block.execute(command, arguments)
        except BlockError as exc:
            raise VmError(f"QEMU refused {command}", why=str(exc)) from exc

    async def refresh_disks(self):
        """It reports no disk errors, so it keeps no names."""

    async def file_options(self, path):
        return {}


class SimulatedOwner(Owner):
    storage = None

    async def _start(self):
        return await start_qemu(self.storage, "n1", self.driver.pool.path_of(self.disk))

    async def write(self, first, count, byte, *, flush=True):
        block = self.guest.block if self.guest else await self._start()
        start, data = first * BLOCK_BYTES, bytes([byte]) * count * BLOCK_BYTES
        block.devices["device-root"].node.write_range(start, len(data), data if byte else None)
        if self.guest is None:
            block.close(is_clean=True)
        old = self.expected[self.disk]
        self.expected[self.disk] = old[:start] + data + old[start + len(data) :]

    def content(self, name):
        chain = ledger.read_chain(self.driver.pool.path_of(name))
        blocks, numbers = ledger.blocks_of(chain), range(chain[0].size_bytes // BLOCK_BYTES)
        return b"".join(blocks.get(number, b"").ljust(BLOCK_BYTES, b"\0") for number in numbers)

    @contextlib.asynccontextmanager
    async def running(self):
        self.guest = Guest(await self._start())
        try:
            yield self.guest
        finally:
            self.guest.block.close()
            self.guest = None


@pytest.mark.parametrize("kind", ["locks", "fenced"])
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
async def test_a_simulated_pool(case, kind, data_directory, tmp_path, monkeypatch):
    async with bare_storage(tmp_path, team=kind) as storage:
        storage.duration = lambda: 0
        monkeypatch.setattr(SimulatedOwner, "storage", storage)
        monkeypatch.setattr(check_pool_driver, "Owner", SimulatedOwner)
        pools = await ready_pools(data_directory, **storage.vm_settings())
        await case(
            driver_for(pools, "team"), await imported(pools, raw_disk(tmp_path / "a.img"), "team")
        )
