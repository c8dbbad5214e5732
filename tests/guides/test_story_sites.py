"""The guides to a second site, on two hosts."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, two_sites
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(
    two_sites, ["sites-pairing.md", "sites-protection.md", "sites-recovery.md", "sites-apply.md"]
)


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
