"""The pool driver contract on every driver."""

from __future__ import annotations

import inspect

import pytest
import trio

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


async def run_case(case, pools, pool, folder):
    """An import costs as much as many a case, so only a case that needs one gets an image."""
    image, body = None, inspect.getsource(case).partition("):")[2]
    if "image" in body or "new_temp_path" in body:  # The first import also makes incoming/.
        image = await imported(pools, raw_disk(folder / "a.img"), pool)
    await case(driver_for(pools, pool), image)


@pytest.fixture(scope="module")
def rbd_settings(ceph):
    return trio.run(ceph_settings, ceph)


def test_every_driver_has_its_test():
    assert all(f"test_the_{kind}_driver" in globals() for kind in DRIVERS)


@by_case
async def test_the_directory_driver(case, data_directory, tmp_path):
    await run_case(case, await ready_pools(data_directory), "local", tmp_path)


@by_case
async def test_a_driver_that_the_product_does_not_know(case, blobs, data_directory, tmp_path):
    await run_case(case, await ready_pools(data_directory, pools={"fast": blobs}), "fast", tmp_path)


@pytest.mark.slow
@by_case
async def test_the_lvm_driver(case, lun, data_directory, tmp_path):
    async with empty_pool(lun, data_directory) as node:
        await run_case(case, node.pools, "san", tmp_path)


@pytest.mark.slow
@by_case
async def test_the_rbd_driver(case, ceph, rbd_settings, data_directory, tmp_path):
    pools = await ready_pools(data_directory)
    saved = SavedRbdPools(data_directory, pools)
    await saved.save("fast", rbd_settings)
    server = saved.servers["fast"]
    try:
        await run_case(case, pools, "fast", tmp_path)
    finally:
        # The cases kill their QEMU.
        images = [one.image for one in (await server.index.list("machines/")).values() if one.image]
        await server.call("blocklist", await server.call("watchers", images), 3600.0)
        for area in ("images/", "machines/"):
            await server.remove_all(area)
        left = await server.call("keys", "")
        await saved.close()
    assert (list(left), ceph.images()) == (["format/1"], set())
