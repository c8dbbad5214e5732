"""Which paused guests are a pool's to resume."""

from types import SimpleNamespace as Fields
from unittest.mock import Mock

import pytest

from novacron.orchestration.vms.stalled_guests import StalledGuests


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize(("disk", "is_found"), [("root", True), ("a disk", True), ("data", False)])
def test_a_guest_is_left_alone_only_for_a_disk_in_another_pool(disk, is_found, is_full):
    vm = Fields(disks=[Fields(name="root", pool="san"), Fields(name="data", pool="local")])
    errors = Fields(failed={} if is_full else {disk: True})
    full_disk = disk if is_full else None
    guest = Fields(id="db", has_disk_error=True, full_disk=full_disk, disk_errors=errors)
    host = Mock()
    host.inventory.vms, host.power.all_guests.return_value = {"db": vm}, [guest]
    host.pools.all.return_value = [Fields(name="san", capabilities=Fields(block_devices=True))]
    assert bool(StalledGuests(host, Mock()).of_pool("san").find()) == is_found
