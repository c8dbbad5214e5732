"""The quick start, in a checkout."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, checkout
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(checkout, ["quick-start.md"])


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
