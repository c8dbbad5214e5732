"""The guides to a cluster, on three hosts."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, three_hosts
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(
    three_hosts,
    [
        "first-vm.md",
        "cluster.md",
        "shared-storage.md",
        "guest-networks.md",
        "availability.md",
        "many-vms.md",
        "undelete.md",
        "replicas.md",
        "ca-rotation.md",
        "removing-hosts.md",
        "own-ca.md",
        "migration.md",
        "maintenance.md",
        "transfers.md",
        "shutdown.md",
    ],
)


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
