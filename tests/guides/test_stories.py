"""Each command of the guides prints what its page shows.

`python -m tests.guides PAGE` prints the real output, and with `--write` pastes it into the page.
"""

from __future__ import annotations

import pytest

from tests.guides.reader import follow
from tests.guides.stories import STORIES
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]


@pytest.mark.parametrize("name", STORIES)
def test_the_commands_print_what_the_pages_show(name: str) -> None:
    differences = []
    for outcome in follow(STORIES[name]):
        print(outcome.real(), end="")
        if difference := outcome.difference():
            print(difference)  # A later preparation may fail because of it.
            differences.append(difference)
    assert not differences, "\n\n".join(differences)
