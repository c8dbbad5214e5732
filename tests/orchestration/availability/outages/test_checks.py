"""What the node makes of a pool to which only its own new connections fail."""

from __future__ import annotations

import pytest

from novacron.orchestration.availability.outages import checks
from novacron.orchestration.availability.outages.core import Resource
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.qemu_host import create

pytestmark = pytest.mark.slow


async def test_a_pool_is_not_lost_while_an_idle_guest_can_read_from_it(host, monkeypatch):
    async def time_out(self, *, writes):
        return "Ceph is not responding"

    async def state(*, only_connecting=True):
        monkeypatch.setattr(driver, "fails_only_to_connect", lambda self: only_connecting)
        return (await parts.outages.checks.check(Resource("pool", "local"), writes=False)).state

    async with host.running() as parts:
        driver = type(driver_for(parts.pools, "local"))
        monkeypatch.setattr(driver, "why_unreachable", time_out)
        assert await state() == "lost"
        vm = await create(parts, "db")
        guest = parts.power.state(vm.id).guest
        await guest.pause()
        await parts.inventory.update(vm.id, on_node_loss="restart")
        assert await state() == "unusable"
        assert await state(only_connecting=False) == "lost"
        # At one byte a second, every read but the first hangs.
        limits = dict.fromkeys(("bps_rd", "bps_wr", "iops", "iops_rd", "iops_wr"), 0)
        device = {"id": "device-root/virtio-backend", "bps": 1}
        await guest.execute("block_set_io_throttle", limits | device)
        await state()
        monkeypatch.setattr(checks, "QUERY_SECONDS", 0.5)
        assert await state() == "lost"
