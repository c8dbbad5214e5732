"""The guides to people, settings and keys, on one host."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, one_host
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(
    one_host,
    [
        "teams.md",
        "projects.md",
        "move-between-projects.md",
        "access.md",
        "logins.md",
        "command-line.md",
        "configuration.md",
        "monitoring.md",
        "audit.md",
        "security.md",
        "database.md",
    ],
)


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
