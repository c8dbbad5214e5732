"""The commands that the manual names are ones that the command line accepts."""

from __future__ import annotations

import argparse
import re
import shlex
from functools import cache
from pathlib import Path

import pytest

from novacron.cli.manual import subcommand_parsers
from novacron.cli.parser import build_parser, with_action
from tests.architecture.test_documents import DOCUMENTS, hand_written

QUOTED_COMMAND = re.compile(r"`(?:sudo )?novacron\s([^`]+)`")
INDENTED_COMMAND = re.compile(r"^ {3,}(?:\w*\$ )?(?:sudo )?novacron ([a-z][^#\n]*)", re.MULTILINE)
WHOLE_COMMANDS = ("concepts.md", "from-proxmox.md", "from-vmware.md")
"""Guides that no test runs, and whose commands have all their arguments."""

parser = cache(build_parser)


def commands_in(text: str) -> list[str]:
    return QUOTED_COMMAND.findall(text) + INDENTED_COMMAND.findall(text)


def unknown_words(command: str) -> list[str]:
    """The action and options of *command* that do not exist. Its arguments may be left out."""
    words = re.split(r" (?:--|\||&&) ", re.sub(r"'[^']*'|\"[^\"]*\"", "X", command))[0].split()
    if words[0] in ("boot", "help") or not words[0][0].islower():
        return []
    current: argparse.ArgumentParser = parser()
    words = with_action(words) if len(words) > 1 else words
    while words and (actions := subcommand_parsers(current)) and words[0][0].islower():
        if words[0] not in actions:
            return words[:1]
        current = actions[words.pop(0)]
    options = [word.partition("=")[0] for word in words if word.startswith("--")]
    return [option for option in options if option not in current._option_string_actions]


@pytest.mark.parametrize("name", WHOLE_COMMANDS)
def test_the_commands_of_the_introductions_parse(name: str) -> None:
    commands = commands_in(hand_written(Path("docs/guide", name)))
    assert commands
    for command in commands:
        parser().parse_args(with_action(shlex.split(command)))


def test_every_action_and_option_that_a_page_names_exists() -> None:
    unknown = [
        f"{page}: novacron {command}: {words}"
        for page in DOCUMENTS
        for command in commands_in(hand_written(page))
        if (words := unknown_words(command))
    ]
    assert not unknown, "\n".join(unknown)


def test_an_unknown_action_or_option_is_noticed() -> None:
    text = (
        "`novacron vm halt`, `sudo novacron vm stop --force`\n\n    novacron pool --wide  # --x\n"
    )
    assert list(map(unknown_words, commands_in(text))) == [["halt"], [], ["--wide"]]
