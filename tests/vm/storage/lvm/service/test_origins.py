"""Which device counts as the LUN on which a mapping was loaded."""

import shutil

import pytest

from novacron.vm.storage.lvm.service.devices import Device
from novacron.vm.storage.lvm.service.origins import Origin, Origins


@pytest.fixture
def add_device(tmp_path):
    def add(name, attributes=()):
        number = f"8:{sum(name.encode())}"
        for attribute, value in ({"dev": number, "size": "8"} | dict(attributes)).items():
            (file := tmp_path / name / attribute).parent.mkdir(parents=True, exist_ok=True)
            file.write_text(value)
        return Device(tmp_path / name)

    return add


def test_a_lun_is_known_by_its_wwid_also_under_multipath_and_below_a_partition(add_device):
    origin = Origin.of(add_device("sdb", {"device/wwid": "naa.1"}))
    assert origin.is_same_lun(add_device("sdc", {"device/wwid": "naa.1"}))
    assert origin.is_same_lun(add_device("dm-0", {"dm/uuid": "mpath-31", "slaves/sdc": ""}))
    assert not origin.is_same_lun(add_device("sdd", {"device/wwid": "naa.2"}))
    assert not origin.is_same_lun(add_device("vda"))
    first, again, copy = (add_device(f"sd{x}/sd{x}1", {"partition": "1"}) for x in "bcd")
    assert [Origin.of(first).is_same_lun(one) for one in (again, copy)] == [True, False]


def test_a_device_without_a_wwid_replaces_only_one_that_is_gone(add_device):
    first, second = add_device("vda"), add_device("vdb")
    origin = Origin.of(first)
    assert (origin.is_same_lun(first), origin.is_same_lun(second)) == (True, False)
    shutil.rmtree(first.sysfs)
    assert origin.is_same_lun(second)


def test_an_origin_outlasts_the_service_but_not_its_mapping(add_device, tmp_path):
    device, directory = add_device("sdb", {"device/wwid": "naa.1"}), tmp_path / "origins"
    Origins(directory).save("volume", device)
    restarted = Origins(directory)
    assert restarted.get("volume") == Origin.of(device)
    restarted.forget("volume")
    assert restarted.get("volume") is Origins(directory).get("volume") is None
