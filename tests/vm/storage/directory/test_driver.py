"""What the directory driver promises beyond the contract."""

import trio

from novacron.units import MIB
from novacron.vm.storage.volumes import Volume, new_name
from tests.vm.disk_files import imported, qcow2_disk, write


async def test_a_cancelled_creation_leaves_nothing(pools, driver, tmp_path, no_leaks):
    image = await imported(pools, qcow2_disk(tmp_path / "a.qcow2"))
    for delay_seconds in (0, 0.002, 0.01, 0.03, 0.06):
        name = new_name("0a", "root")
        with trio.move_on_after(delay_seconds):
            await driver.create_disk_from_image(name, image)
        assert not list(driver.pool.incoming.iterdir())
        assert not await driver.exists(name) or (await driver.info(name)).backing


async def test_a_copy_shares_the_image(pools, driver, tmp_path):
    image = await imported(pools, qcow2_disk(tmp_path / "a.qcow2"))
    original, copy = new_name("0a", "root"), new_name("0b", "root")
    await driver.create_disk_from_image(original, image)
    write(driver.pool.path_of(original), 4 * MIB, 65536, 1)
    await driver.copy_disk_from(copy, Volume("local", original), image)
    assert await driver.used_bytes([copy]) < MIB
