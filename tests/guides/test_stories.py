"""Each command of the guides prints what its page shows.

`python -m tests.guides PAGE` prints the real output, and with `--write` pastes it into the page.
"""

from __future__ import annotations

import warnings

import pytest

from tests.guides.reader import follow
from tests.guides.stories import STORIES
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow, pytest.mark.filterwarnings("default:only the second")]


def differences_in(name: str) -> str:
    differences = []
    for outcome in follow(STORIES[name]):
        print(outcome.real(), end="")
        if difference := outcome.difference():
            print(difference)  # A later preparation may fail because of it.
            differences.append(difference)
    return "\n\n".join(differences)


@pytest.mark.parametrize("name", STORIES)
def test_the_commands_print_what_the_pages_show(name: str) -> None:
    # A stale page differs every time, but a busy host only now and then prints something else.
    if first := differences_in(name):
        assert not (second := differences_in(name)), f"{first}\n\nThen:\n\n{second}"
        warnings.warn(f"only the second run matched:\n{first}", stacklevel=1)
