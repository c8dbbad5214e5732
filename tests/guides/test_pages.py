"""Every command of the guides is run or listed, and the command line accepts it."""

from __future__ import annotations

import argparse
import re
import shlex
from collections.abc import Iterator
from contextlib import redirect_stderr
from functools import cache
from io import StringIO
from pathlib import Path

import pytest

from novacron.cli.manual import subcommand_parsers
from novacron.cli.parser import build_parser, with_action
from novacron.node import arguments
from tests.guides.catalog import STORIES
from tests.guides.reader import GUIDES, is_run, names
from tests.guides.stories import NOT_RUN
from tests.host import manual

PAGES = sorted(page.name for page in GUIDES.glob("*.md"))
FOLLOWED = [page for story in STORIES for page in story.pages]
parser = cache(build_parser)


def commands(page: str) -> Iterator[tuple[manual.Block, str]]:
    for block in manual.blocks((GUIDES / page).read_text()):
        text = block.text if block.language else re.sub(r"\\\n *", "", block.text)
        plain = [] if block.language else manual.COMMAND.findall(text)
        for command in plain or [step.command for step in manual.steps(block)]:
            yield block, command


def refusal(line: str) -> str:
    """What the real parser says against a line that calls `novacron`."""
    found = re.match(r"(?:\w*\$ )?(?:sudo (?:-u \w+ )?)?novacron (.*)", line)
    if not found:
        return ""
    lexer = shlex.shlex(found[1], posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    words = [*iter(lambda: re.sub(r"^[|<>;&]+$", "", lexer.get_token() or ""), "")]
    with redirect_stderr(StringIO()) as said:
        try:
            if words[0] == "boot":
                arguments.parse(words[1:])
            elif words[0] != "help":
                parser().parse_args(with_action(words))
        except SystemExit as end:
            return said.getvalue() if end.code else ""
    return ""


def unknown_words(mention: str) -> list[str]:
    """The actions and options that a command in a sentence names, and that do not exist."""
    words = mention.partition(" | ")[0].partition(" -- ")[0].split()
    current = parser()
    while words and any(isinstance(one, argparse._SubParsersAction) for one in current._actions):
        if not re.fullmatch(r"[a-z][a-z-]*", words[0]):
            return []  # The default action, or a placeholder.
        if words[0] not in subcommand_parsers(current):
            return words[:1]
        current = subcommand_parsers(current)[words.pop(0)]
    if current.prog == "novacron boot":  # The node has its own parser.
        return []
    options = (word.partition("=")[0] for word in words if word.startswith("--"))
    return [option for option in options if option not in current._option_string_actions]


def test_each_command_is_run_or_listed_with_a_reason() -> None:
    assert not [
        f"{page}: {command}"
        for page in PAGES
        for block, command in commands(page)
        if is_run(page, block, command) and (page not in FOLLOWED or block.language != "console")
    ]


def test_nothing_is_listed_in_vain() -> None:
    assert [page for page in FOLLOWED if not [*commands(page)]] == []
    assert not [
        f"{page}: {key}"
        for page, listed in NOT_RUN.items()
        for key in filter(None, listed)
        if not any(names(key, block, command) for block, command in commands(page))
    ]


def test_the_command_line_accepts_each_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in "prod.token", "ca.pem":  # The parser looks for them.
        (tmp_path / name).touch()
    found = {f"{page}: {line}": refusal(line) for page in PAGES for _, line in commands(page)}
    assert not {line: why for line, why in found.items() if why}


def test_the_commands_in_sentences_exist() -> None:
    found = {
        f"{page}: {mention}": unknown_words(mention)
        for page in PAGES
        for mention in re.findall(r"`(?:sudo )?novacron ([^`]+)`", (GUIDES / page).read_text())
    }
    assert len(found) > 100
    assert not {mention: words for mention, words in found.items() if words}


@pytest.mark.parametrize(
    "line", ["vm create", "vm list --al1", "vm lst | cat", "vm create a --cpus x", "boot --quick"]
)
def test_a_wrong_command_is_noticed(line: str) -> None:
    assert refusal(f"sudo novacron {line}")


def test_a_wrong_mention_is_noticed() -> None:
    assert unknown_words("vm disk grow web") == ["grow"]
    assert unknown_words("vm edit web --protect --protekt") == ["--protekt"]
