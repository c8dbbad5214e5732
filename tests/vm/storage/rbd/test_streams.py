"""The extents of RBD images, from a real Ceph."""

from uuid import uuid4

import pytest
import trio

from novacron.units import GIB, KIB, MIB
from novacron.vm.storage import disk_scan
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.rbd.client import CephClient, Connection
from novacron.vm.storage.rbd.index import Entry
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools
from novacron.vm.storage.rbd.streams import REGION_BYTES, RbdReader
from tests.vm.disk_files import imported, raw_disk, ready_pools
from tests.vm.storage.rbd.pools import ceph_settings
from tests.vm.storage.volume_owner import BLOCK, Owner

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


@pytest.mark.slow
async def test_a_clone_loses_no_extent_whatever_the_state_of_the_object_maps(ceph, data_directory):
    def covered(extents):
        blocks = (range(at // BLOCK, (at + length) // BLOCK) for at, length, _ in extents)
        return set().union(*blocks)

    async def write(image, *commands):
        target = f"rbd:{ceph.pool}/{image}:conf={ceph.config}"
        options = [word for command in commands for word in ("-c", command)]
        await trio.run_process(["qemu-io", "-f", "raw", "-d", "unmap", *options, target])

    async def check():
        for since, known_mib in (("", {0, 256, 257, 384, 768}), ("old", {128, 257, 640, 768})):
            async with client.connected() as connection:
                exact = await connection.call("diff", child, "new", since, 0, size_bytes)
                reader = RbdReader(connection, Entry(image=child, snapshot="new"), since)
                found = covered(await reader.extents(0, size_bytes))
            assert found == covered(one for one in exact if one[2] or since)
            assert found >= {mib * MIB // BLOCK for mib in known_mib}

    size_bytes, (grandparent, parent, child) = 16 * REGION_BYTES, (uuid4().hex for _ in range(3))
    client = CephClient("fast", await ceph_settings(ceph))
    try:
        await client.call("create", grandparent, 8 * REGION_BYTES)
        await write(grandparent, *(f"write -q {64 * region}M 64k" for region in (0, 2, 4)))
        await client.call("snapshot", grandparent, "base")
        await client.call("clone", grandparent, "base", parent)
        await write(parent, "write -q 384M 64k")
        await client.call("snapshot", parent, "base")
        await client.call("clone", parent, "base", child)
        await client.call("resize", child, size_bytes)
        await write(child, "write -q 640M 64k")
        await client.call("snapshot", child, "old")
        await write(child, "discard -q 128M 4M", "discard -q 640M 4M", "write -q 257M 64k")
        await write(child, "write -q 768M 64k")
        await client.call("snapshot", child, "new")
        await check()
        for image in (parent, child):
            ceph.rbd("feature", "disable", image, "object-map")
            await check()
            ceph.rbd("feature", "enable", image, "object-map", "fast-diff")  # It is invalid now.
            await check()
        used_bytes = await client.call("used", child, "", "")
        await client.call("flatten", child)
        assert await client.call("used", child, "", "") > used_bytes
    finally:
        for image in (child, parent, grandparent):
            await client.call("remove", image)
        await client.close()
