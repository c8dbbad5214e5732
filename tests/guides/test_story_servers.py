"""The guides to Ceph and to an identity provider, beside real ones."""

import pytest

from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story, host_and_servers
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

STORY = Story(host_and_servers, ["ceph.md", "identity-provider.md"])


def test_the_commands_print_what_the_pages_show():
    assert_pages_hold(STORY)
