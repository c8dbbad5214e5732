"""A VM that Proxmox was told not to freeze is known as such."""

import pytest

from novacron.vm.foreign.descriptor import read_descriptor


@pytest.mark.parametrize(
    ("agent", "freezes"),
    [
        ("1", True),
        ("enabled=1,type=virtio", True),
        ("1,freeze-fs-on-backup=0", False),
        ("enabled=1,freeze-fs=0", False),
        ("1, Freeze-FS=Off", False),
        ("1,freeze-fs=1,freeze-fs-on-backup=0", True),
        ("1,freeze-fs-on-backup=1", True),
    ],
)
def test_the_agents_option_is_read_under_both_its_names(agent, freezes):
    vm = read_descriptor(f"agent: {agent}\nvirtio0: local:root.raw\n")
    assert (vm.freezes, vm.omitted) == (freezes, ())
