"""A replica or a backup has a disk in the PCI slot that a NIC has taken since."""

from types import SimpleNamespace

import pytest

from novacron.orchestration.availability.replication.replica_store import ReplicaStore
from novacron.orchestration.backups.disks import _with_writable_disks
from novacron.vm.devices.pci import DISK_SLOTS
from novacron.vm.devices.registry import validate_devices
from novacron.vm.errors import VmConflictError
from tests.vm.devices.places import nics
from tests.vm.devices.test_nic_places import changed, disk, vm_with

THEN = vm_with(disks=(disk(), disk("data", 27)), nics=nics(4))
NOW = changed(THEN, disks=THEN.disks[:1], nics=nics(5))


def test_the_vm_of_a_fail_over_has_one_device_in_each_slot():
    round = SimpleNamespace(machine=THEN, images=(), moment="", at=0.0)
    vm = ReplicaStore._spec_from_replica(None, NOW, round)
    validate_devices(vm)
    assert ([one.name for one in vm.disks], vm.nics) == (["root", "data"], NOW.nics)


def test_a_restore_in_place_moves_the_disk_or_names_the_nic_that_is_too_many():
    vm = _with_writable_disks(NOW, THEN.disks)
    assert ([one.slot for one in vm.disks], vm.nics) == ([10, 11], NOW.nics)
    with pytest.raises(VmConflictError, match="Remove net4"):
        _with_writable_disks(NOW, [disk(f"d{slot}", slot) for slot in DISK_SLOTS])
