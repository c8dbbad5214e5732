import pytest

from novacron.vm.storage.drivers import driver_for
from tests.vm.disk_files import ready_pools


@pytest.fixture
async def pools(data_directory):
    return await ready_pools(data_directory)


@pytest.fixture
def driver(pools):
    return driver_for(pools, "local")
