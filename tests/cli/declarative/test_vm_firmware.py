"""A declared firmware is changed only if the VM is stopped and could boot with it."""

import pytest

from novacron.cli.declarative import keys
from novacron.cli.declarative.changes import Change, Comparison
from novacron.cli.declarative.vm_firmware import take_firmware

BIOS = {"firmware": "bios", "secure_boot": False, "chipset": "i440fx"}
SECURE = {"firmware": "uefi", "secure_boot": True, "chipset": "q35"}


@pytest.mark.parametrize(
    ("wanted", "bus", "runs", "body"),
    [
        (SECURE, "virtio", False, SECURE),
        ({"firmware": "uefi"}, "virtio", False, BIOS | {"firmware": "uefi"}),
        ({"firmware": "uefi"}, "virtio", True, {}),
        ({"firmware": "uefi"}, "scsi", False, {}),
        ({"secure_boot": True}, "virtio", False, {}),
    ],
)
def test_a_change_of_firmware_is_requested_or_refused(wanted, bus, runs, body):
    change, current = Change("VM", "web"), BIOS | {"disks": {"root": {"bus": bus}}}
    settings = Comparison(change, keys.VM, wanted, current)
    assert take_firmware("web", settings, wanted, current, runs=runs) == body
    assert (bool(change.differences), bool(change.refused)) == (bool(body), not body)
