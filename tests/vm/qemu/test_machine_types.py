"""Which machine type a VM gets among QEMUs of different versions."""

import pytest

from novacron.vm.qemu.installation import Qemu
from novacron.vm.qemu.machine_types import bootable_machine_type, common_machine_type


def types(*versions):
    return tuple(f"pc-i440fx-{version}" for version in versions)


QEMU = Qemu(
    "qemu", (10, 0), "10.0.2", *types("10.0"), types("10.0", "9.2", "7.2", "6.2", "5.1", "noble")
)


@pytest.mark.parametrize(
    ("others", "common"),
    [
        ([], "10.0"),
        ([types("11.1", "10.0", "9.2")], "10.0"),
        ([types("10.0", "9.2", "7.2", "6.2"), types("7.2", "6.2", "noble")], "7.2"),
        ([types("rhel7.6.0")], "10.0"),
    ],
)
def test_a_new_vm_gets_the_newest_type_that_all_have(others, common):
    assert common_machine_type(QEMU, others) == f"pc-i440fx-{common}"


@pytest.mark.parametrize(
    ("had", "gets"),
    [("5.1", "5.1"), ("11.1", "10.0"), ("7.1", "7.2"), ("2.12", "6.2"), ("rhel7.6.0", "10.0")],
)
def test_a_missing_type_gives_way_to_the_nearest(had, gets):
    assert bootable_machine_type(QEMU, f"pc-i440fx-{had}") == f"pc-i440fx-{gets}"
