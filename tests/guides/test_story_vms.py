"""The guides to VMs, their disks and their networks, on one host."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, one_host
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(
    one_host,
    [
        "images.md",
        "virtual-machines.md",
        "snapshots.md",
        "clones.md",
        "templates.md",
        "pools.md",
        "importing.md",
        "hardware.md",
        "secure-boot.md",
        "growing.md",
        "private-networks.md",
        "vlan-trunks.md",
        "firewalls.md",
        "checking-vms.md",
    ],
)


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
