"""The quick reference says what the registered components and the parser say."""

from __future__ import annotations

import re

from novacron.cli.parser import COMMANDS
from tools.generate import quick_reference


def test_the_page_is_current() -> None:
    assert quick_reference.PAGE.read_text() == quick_reference.rendered(), "run: make docs"


def test_the_page_names_every_command_and_no_other() -> None:
    named = re.findall(r"^\| `novacron ([a-z]+)`", quick_reference.PAGE.read_text(), re.MULTILINE)
    assert sorted(named) == sorted(COMMANDS)
