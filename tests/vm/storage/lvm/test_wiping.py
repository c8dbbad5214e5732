"""Wipes through the real service, on a LUN that cannot unmap."""

from __future__ import annotations

import os

import pytest
import trio

from novacron.units import GIB, MIB
from novacron.vm.storage.lvm import allocation, wiping
from novacron.vm.storage.lvm.service import blanking
from novacron.vm.storage.lvm.service.devices import Device
from novacron.vm.storage.volumes import new_name
from tests.vm.storage.lvm.pools import Lun, empty_pool
from tests.vm.storage.lvm.service.hosts import open_san
from tests.vm.storage.volume_owner import VM

pytestmark = pytest.mark.slow

SECRET = b"a guest's secret".ljust(4096, b"!")


def install(host) -> None:
    """Runs in the service."""
    Device.zeroes_by_unmapping = Device.has_discard = False


def install_false_unmapping(host) -> None:
    """Runs in the service. The LUN reports ranges as zeroed, and keeps their data."""
    Device.zeroes_by_unmapping, Device.has_discard = True, False
    blanking.punch_hole = lambda *arguments: None


@pytest.fixture(scope="module")
def lun(tmp_path_factory):
    with open_san(tmp_path_factory.mktemp("lun"), 4 * GIB) as san:
        add_host = san.add_host
        san.add_host = lambda: add_host(f"{__name__}:install")
        yield Lun(san)


@pytest.fixture
async def node(lun, data_directory):
    async with empty_pool(lun, data_directory, reserved_disk_bytes=0) as made:
        yield made


async def hide_secret(node, name):
    """Write to the volume's last block, of which its header knows nothing."""
    lv = await node.group.get(name)
    async with node.group.opened([lv]) as [path]:
        with path.open("r+b", 0) as device:
            os.pwrite(device.fileno(), SECRET, lv.size_bytes - len(SECRET))
            os.fsync(device.fileno())
    return lv


def allocated_bytes(lun):
    return sum(file.stat().st_blocks * 512 for file in lun.san.extents.iterdir())


async def test_data_beyond_any_header_is_wiped_despite_a_kill_and_takes_no_space(node, lun):
    await node.driver.create(disk := new_name(VM, "root"), 512 * MIB)
    await node.driver.write_file(state := f"machines/{VM}/state.bin", SECRET)
    lv = await hide_secret(node, disk)
    await hide_secret(node, state)
    before = allocated_bytes(lun)
    await node.driver.delete_vm(VM)
    assert await node.group.client.wipe(lun.uuid, lv.name, "a")
    lun.hosts["a"].kill()
    lun.hosts["a"].start()
    assert lun.san.holds(SECRET)
    await wiping.wipe(node.group)
    assert not (await node.group.index()).freed
    assert not lun.san.holds(SECRET)
    assert allocated_bytes(lun) < before + MIB


async def test_a_lun_that_once_kept_its_data_is_never_believed_again(tmp_path, data_directory):
    with open_san(tmp_path, 4 * GIB) as san:
        add_host = san.add_host
        san.add_host = lambda: add_host(f"{__name__}:install_false_unmapping")
        lun = Lun(san)
        async with empty_pool(lun, data_directory, reserved_disk_bytes=0) as node:
            # Only the first of its chunks begins with data, and it takes several steps.
            await node.driver.create(disk := new_name(VM, "root"), 512 * MIB)
            lv = await hide_secret(node, disk)
            await node.driver.delete_vm(VM)
            assert await node.group.client.wipe(lun.uuid, lv.name, "a")
            lun.hosts["a"].kill()
            lun.hosts["a"].start()
            await wiping.wipe(node.group)
            assert not (await node.group.index()).freed
            assert not san.holds(SECRET)


async def test_a_wipe_waits_for_its_load_and_lets_a_smaller_volume_pass(node, monkeypatch):
    group, waits, sleep_until = node.group, [], trio.sleep_until
    large = await allocation.ensure(group, "images/large.raw", 512 * MIB, "file")
    small = await allocation.ensure(group, "images/small.raw", 4 * MIB, "file")
    await hide_secret(node, "images/small.raw")
    await allocation.free_named(group, ["images/large.raw"])

    async def note_wait(deadline):
        if (seconds := deadline - trio.current_time()) < 2**15:  # Somebody else's.
            await sleep_until(deadline)
            return
        waits.append((seconds, {lv.name for lv in (await group.index()).freed}))
        await allocation.free_named(group, ["images/small.raw"])

    group.wipe_bytes_per_second = 1
    monkeypatch.setattr(wiping, "SLICE_SECONDS", 0)
    monkeypatch.setattr(trio, "sleep_until", note_wait)
    await wiping.wipe(group)
    group.wipe_bytes_per_second = 0
    load_bytes = (large.size_bytes + small.size_bytes) // 4 + 64 * 1024
    assert sum(seconds for seconds, _ in waits) == pytest.approx(load_bytes, abs=1000)
    assert [freed for _, freed in waits[1:3]] == [{large.name, small.name}, {large.name}]
