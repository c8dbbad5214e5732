"""Counting what a guest writes, with a real QEMU."""

import pytest

from novacron.orchestration.vms.live_copies import writes
from tests.orchestration.qemu_host import create
from tests.waiting import DEADLINE


@pytest.mark.parametrize("bus", ["virtio", "sata", "scsi"])
async def test_writes_are_counted_on_every_bus(host, bus):
    device = "device-root/virtio-backend" if bus == "virtio" else "device-root"
    async with host.running() as parts:
        guest = parts.power.state((await create(parts, "db", disk_bus=bus)).id).guest
        # QEMU counts only qemu-io's asynchronous writes.
        for command in ("aio_write -q 0 4k", "aio_flush"):
            line = {"command-line": f'qemu-io -d {device} "{command}"'}
            assert not await guest.execute("human-monitor-command", line, within=DEADLINE)
        assert (await writes.sample(guest)).written_bytes == 4096
