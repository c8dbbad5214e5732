"""The disks of the VM db, in any kind of pool."""

import json
import tempfile
from pathlib import Path

import trio

from novacron.orchestration.storage.requests import MoveDisk
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.qemu_host import MIB, ended, until
from tests.vm_names import vm_named


async def mebibytes(parts, name="db", disk="root"):
    """The byte that fills each MiB of a disk."""
    [one] = [one for one in vm_named(parts.inventory, name).disks if one.name == disk]
    driver = driver_for(parts.pools, one.pool)
    await driver.prepare(one.file)
    with tempfile.TemporaryDirectory() as folder:
        raw, source = Path(folder) / "raw", "json:" + json.dumps(driver.blockdev(one.file))
        await trio.run_process(["qemu-img", "convert", "-U", source, raw])
        data = raw.read_bytes()
    assert all(data.count(data[at], at, at + MIB) == MIB for at in range(0, len(data), MIB))
    return list(data[::MIB])


async def move(parts, pool, disk="root"):
    request = MoveDisk(vm="db", disk=disk, pool=pool)
    return await ended(parts, await parts.disk_moves.move(request, "test"))


async def assert_clean(parts):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
    assert (await parts.pool_service.check())["findings"] == []


async def limits(parts, name="db"):
    """What QEMU enforces on the first disk."""
    blocks = await parts.power.guest_of(vm_named(parts.inventory, name)).execute("query-block")
    [root] = [one["inserted"] for one in blocks if "device-root" in one["qdev"]]
    return root["iops"], root["bps"]
