"""The guides to backups and to apply files, on one host."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, one_host
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(
    one_host,
    [
        "backups.md",
        "backup-schedules.md",
        "restoring.md",
        "backup-files.md",
        "live-restore.md",
        "apply.md",
        "dry-runs.md",
    ],
)


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
