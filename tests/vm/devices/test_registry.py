"""The devices of a spec: as the previous release had them, and valid together."""

import json
import re
from pathlib import Path

import pytest

from novacron.vm.devices import firmware
from novacron.vm.devices.registry import required_images, validate_devices
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Vm
from tests.vm.devices.lines import line

RELEASED = json.loads(Path(__file__).with_name("released_line.json").read_text())
"""A VM with every type of device, and the command line that release ca96932b gave it."""
VM = Vm.model_validate(RELEASED["vm"])


def test_an_existing_vm_keeps_its_devices_their_order_and_their_addresses(monkeypatch):
    monkeypatch.setattr(firmware, "find_uefi_files", lambda **_: ("/code.fd", "/variables.fd"))
    validate_devices(VM)
    # The guest does not see the size of a table cache, or of the cache of translated code.
    cache_size = re.compile(r',"l2-cache-size":\d+|,tb-size=\d+')
    found = [cache_size.sub("", word) for word in line(VM, shared_ram=True)]
    # Nor whether a failed request pauses it.
    policy = re.compile(r',"[wr]error":"\w+"')
    assert [policy.sub("", word) for word in found] == [
        policy.sub("", word) for word in RELEASED["line"]
    ]
    assert required_images(VM) == {"k", "i", "c"}


@pytest.mark.parametrize(
    ("devices", "change"),
    [
        ("disks", {"slot": 10}),
        ("disks", {"slot": 7}),
        ("disks", {"name": "root"}),
        ("disks", {"name": "../x"}),
        ("nics", {"slot": 3}),
        ("nics", {"mac": "52:54:00:00:00:01,romfile=x"}),
    ],
)
def test_devices_that_cannot_work_are_refused(devices, change):
    *others, last = getattr(VM, devices)
    with pytest.raises(VmInvalidError):
        validate_devices(VM.model_copy(update={devices: (*others, last.model_copy(update=change))}))
