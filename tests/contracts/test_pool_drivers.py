"""The pool driver contract on every driver."""

from __future__ import annotations

import pytest

from novacron.vm.storage.drivers import DRIVERS, driver_for
from tests.contracts.check_pool_driver import CASES
from tests.vm.disk_files import imported, raw_disk, ready_pools

POOLS = {"directory": "local"}
"""A pool of each driver."""


@pytest.mark.parametrize("kind", DRIVERS)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
async def test_a_pool_driver(case, kind, data_directory, tmp_path):
    pools = await ready_pools(data_directory)
    image = await imported(pools, raw_disk(tmp_path / "a.img"), POOLS[kind])
    await case(driver_for(pools, POOLS[kind]), image)
