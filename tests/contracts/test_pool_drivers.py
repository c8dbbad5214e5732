"""The pool driver contract on every driver."""

from __future__ import annotations

import pytest

from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools
from novacron.vm.storage.registry import DRIVERS
from tests.contracts.check_pool_driver import CASES
from tests.vm.disk_files import imported, raw_disk, ready_pools
from tests.vm.storage.blob_pools import blobs as blobs
from tests.vm.storage.lvm.pools import empty_pool
from tests.vm.storage.lvm.pools import lun as lun
from tests.vm.storage.rbd.pools import ceph_settings

by_case = pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)


def test_every_driver_has_its_test():
    assert all(f"test_the_{kind}_driver" in globals() for kind in DRIVERS)


@by_case
async def test_the_directory_driver(case, data_directory, tmp_path):
    pools = await ready_pools(data_directory)
    await case(driver_for(pools, "local"), await imported(pools, raw_disk(tmp_path / "a.img")))


@by_case
async def test_a_driver_that_the_product_does_not_know(case, blobs, data_directory, tmp_path):
    pools = await ready_pools(data_directory, pools={"fast": blobs})
    image = await imported(pools, raw_disk(tmp_path / "a.img"), "fast")
    await case(driver_for(pools, "fast"), image)


@pytest.mark.slow
@by_case
async def test_the_lvm_driver(case, lun, data_directory, tmp_path):
    async with empty_pool(lun, data_directory) as node:
        await case(node.driver, await imported(node.pools, raw_disk(tmp_path / "a.img"), "san"))


@pytest.mark.slow
@by_case
async def test_the_rbd_driver(case, ceph, data_directory, tmp_path):
    pools = await ready_pools(data_directory)
    saved = SavedRbdPools(data_directory, pools)
    await saved.save("fast", await ceph_settings(ceph))
    server = saved.servers["fast"]
    try:
        await case(
            driver_for(pools, "fast"), await imported(pools, raw_disk(tmp_path / "a.img"), "fast")
        )
    finally:
        # The cases kill their QEMU.
        images = [one.image for one in (await server.index.list("machines/")).values() if one.image]
        await server.call("blocklist", await server.call("watchers", images), 3600.0)
        for area in ("images/", "machines/"):
            await server.remove_all(area)
        left = await server.call("keys", "")
        await saved.close()
    assert (list(left), ceph.images()) == (["format/1"], set())
