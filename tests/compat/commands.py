"""What the command line takes: of ``novacron``, and of the node itself."""

from __future__ import annotations

import argparse
import re
import shlex
from collections.abc import Iterator
from typing import Any
from unittest import mock

from novacron import cli
from novacron.cli import parser as cli_parser
from novacron.node import arguments as boot_arguments

NODE = "python -m novacron.boot"
_EXITS = re.compile(r"^exit (?:codes|status):\n((?:  .*\n?)+)", re.MULTILINE)
_EXAMPLE = re.compile(rf"^  ((?:novacron|{re.escape(NODE)}).*)$", re.MULTILINE)

_NO_PARTS = (argparse._SubParsersAction, argparse._HelpAction)


def commands() -> dict[str, Any]:
    """By name, such as ``novacron config show``."""
    pages = [*_pages(cli_parser.build_parser()), boot_arguments.parser()]
    return {page.prog: _described(page) for page in pages}


def examples() -> list[str]:
    """Every command line that the help shows."""
    pages = [*_pages(cli_parser.build_parser()), boot_arguments.parser()]
    return [line for page in pages for line in _EXAMPLE.findall(page.epilog or "")]


def _pages(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    yield parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for child in action.choices.values():
                yield from _pages(child)


def _described(parser: argparse.ArgumentParser) -> dict[str, Any]:
    options: dict[str, Any] = {}
    arguments: dict[str, Any] = {}
    needs = []
    for action in parser._actions:
        if action.help == argparse.SUPPRESS or isinstance(action, _NO_PARTS):
            continue
        if not action.option_strings:
            # By place and not by name: that is all a caller knows of it.
            arguments[str(len(arguments) + 1)] = _values(action)
            continue
        for name in action.option_strings:
            options[name] = _values(action)
        if action.required:
            needs.append(action.option_strings[-1])
    needs += [f"argument {place}" for place, of in arguments.items() if "optional" not in of]
    epilog = parser.epilog or ""
    exits = _EXITS.search(epilog)
    return {
        "option": options,
        "argument": arguments,
        "needs": needs,
        "exit code": [line.split()[0] for line in exits[1].splitlines()] if exits else [],
    }


def _values(action: argparse.Action) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if action.option_strings:
        found["taken alone"] = action.nargs in (0, "?", "*")
        found["taken with a value"] = action.nargs != 0
    elif action.nargs in ("?", "*", argparse.REMAINDER):
        found["optional"] = True
    if action.nargs in ("*", "+", argparse.REMAINDER):
        found["repeatable"] = True
    if isinstance(action, argparse._AppendAction):
        found["repeatable"] = True
    if action.choices is not None:
        found["choice"] = [str(choice) for choice in action.choices]
    return {name: value for name, value in found.items() if value}


def parses(example: str) -> bool:
    """Whether the command line *example* is taken; pipes and redirections are the shell's."""
    example = re.sub(r"\$\([^)]*\)", "printed", example)
    lexer = shlex.shlex(example, posix=True, punctuation_chars="|<>")
    lexer.whitespace_split = True
    words = list(iter(lexer.get_token, None))
    words = words[: next((i for i, word in enumerate(words) if word[0] in "|<>"), len(words))]
    if example.startswith(NODE) or words[1:2] == ["boot"]:
        try:
            boot_arguments.parse(words[3 if example.startswith(NODE) else 2 :])
        except SystemExit:
            return False
        return True
    real = cli_parser.build_parser

    def idle(arguments: list[str]) -> argparse.ArgumentParser:
        """The parser, with commands that do nothing."""
        parser = real(arguments)
        for page in _pages(parser):
            page.set_defaults(run=lambda args: 0)
        return parser

    with mock.patch.object(cli_parser, "build_parser", idle):
        return cli.main(words[1:]) == 0
