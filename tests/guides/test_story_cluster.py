"""The guides to a cluster, on three hosts."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, three_hosts
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(
    three_hosts,
    [
        "cluster.md",
        "shared-storage.md",
        "availability.md",
        "migration.md",
        "maintenance.md",
        "transfers.md",
        "shutdown.md",
    ],
)


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
