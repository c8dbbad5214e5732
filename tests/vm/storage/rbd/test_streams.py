"""The extents of RBD images, from a real Ceph."""

import pytest

from novacron.units import GIB, KIB, MIB
from novacron.vm.storage import disk_scan
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.rbd.client import Connection
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools
from novacron.vm.storage.rbd.streams import REGION_BYTES
from tests.vm.disk_files import imported, raw_disk, ready_pools
from tests.vm.storage.rbd.pools import ceph_settings
from tests.vm.storage.volume_owner import Owner

SIZE_BYTES = 64 * GIB


@pytest.mark.slow
async def test_ceph_is_asked_only_about_regions_with_objects(
    ceph, data_directory, tmp_path, monkeypatch
):
    pools = await ready_pools(data_directory)
    saved = SavedRbdPools(data_directory, pools)
    await saved.save("fast", await ceph_settings(ceph))
    driver, asked, call = driver_for(pools, "fast"), [], Connection.call

    async def note(self, method, *arguments, **data):
        asked.extend(arguments[-1:] if method == "diff" else ())
        return await call(self, method, *arguments, **data)

    async def scan(name, bitmap=""):
        asked.clear()
        async with driver.open_export(name, bitmap) as reader:
            parts = [await reader.extents(*one) for one in disk_scan.windows(SIZE_BYTES)]
        return {extent.offset // GIB for part in parts for extent in part}

    async def write(first, count, byte):
        await owner.write(first // (64 * KIB), count // (64 * KIB), byte)
        owner.expected[owner.disk] = b""

    monkeypatch.setattr(Connection, "call", note)
    try:
        owner, image = Owner(driver), await imported(pools, raw_disk(tmp_path / "a.img"), "fast")
        await driver.create_disk_from_image(owner.disk, image, SIZE_BYTES)
        await write(20 * GIB, MIB, 1)
        await write(30 * GIB, MIB, 2)
        assert await scan(owner.disk) == {0, 20, 30}
        assert sum(asked) == 3 * REGION_BYTES

        await driver.add_bitmap(owner.disk, "backup-1")
        await write(20 * GIB, 4 * MIB, 0)  # Its object is gone afterwards.
        await write(SIZE_BYTES - MIB, MIB, 3)
        assert await scan(await owner.snapshot(), "backup-1") == {20, 63}
        assert sum(asked) == 4 * REGION_BYTES
    finally:
        for area in ("images/", "machines/"):
            await saved.servers["fast"].remove_all(area)
        await saved.close()
