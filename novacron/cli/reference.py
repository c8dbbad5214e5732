"""Generates ``docs/reference/cli.md``: ``python -m novacron.cli.reference``."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from novacron.cli.manual import (
    COMMON_GROUPS,
    Rows,
    command_groups,
    epilog_sections,
    option_help_rows,
    own_actions,
    subcommand_parsers,
    synopsis,
)
from novacron.cli.options import CONNECTION
from novacron.cli.parser import build_parser
from novacron.config.options import PRECEDENCE, add_configuration_options

MIN_COMMANDS_FOR_COMMON = 10  # An identical option on this many commands is documented once.

COMMON_OPTIONS_NOTE = f"Most commands accept these options. --context and the configuration options may also precede the command. {PRECEDENCE}"


def walk_parsers(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    """Yield *parser* and all its subcommand parsers, parents first."""
    yield parser
    for child in subcommand_parsers(parser).values():
        yield from walk_parsers(child)


def common_options() -> dict[str, Rows]:
    """Return the connection and configuration options, by title."""
    parser = argparse.ArgumentParser()
    CONNECTION(parser)
    add_configuration_options(parser)
    groups = parser._action_groups[2:]
    return {f"{one.title} options": option_help_rows(parser, one._group_actions) for one in groups}


def _markdown_table(heading: str, rows: Rows) -> list[str]:
    lines = [
        f"| `{_escape_markdown_cell(name)}` | {_escape_markdown_cell(text)} |"
        for name, text in rows
    ]
    return ["", f"| {heading} | |", "|---|---|", *lines] if rows else []


def _markdown_command_section(parser: argparse.ArgumentParser, frequent: Rows) -> Iterator[str]:
    level = min(parser.prog.count(" ") + 2, 4)
    yield from ("", f"{'#' * level} {parser.prog}", "", f"    {synopsis(parser)}")
    yield from ("", parser.description or "")
    for title, rows in command_groups(parser).items():
        yield from _markdown_table(title, rows)
    rows = option_help_rows(parser, own_actions(parser))
    yield from _markdown_table("argument", [row for row in rows if row not in frequent])
    names = [f"`{name}`" for name, text in rows if (name, text) in frequent]
    names += [str(group.title) for group in parser._action_groups if group.title in COMMON_GROUPS]
    if names:
        yield from ("", f"[Common options](#common-options): {', '.join(names)}.")
    for title, rows in epilog_sections(parser).items():
        yield from ("", f"{title.capitalize()}:", "")
        yield from (f"- `{name}`: {text}".removesuffix(": ") for name, text in rows)


def _escape_markdown_cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def reference_markdown() -> str:
    """Render the command reference: each command's synopsis, arguments, examples and more."""
    lines = [
        "# The novacron command",
        "",
        "Generated from the parsers by `python -m novacron.cli.reference`; do not edit.",
        "Environment and exit codes are those of `novacron` unless a command says otherwise.",
    ]
    root = build_parser()
    pages = list(walk_parsers(root))
    counts = Counter(row for page in pages for row in option_help_rows(page, own_actions(page)))
    frequent = [
        row for row, n in counts.items() if n >= MIN_COMMANDS_FOR_COMMON and row[0][0] == "-"
    ]
    lines += ["", "## Common options", "", COMMON_OPTIONS_NOTE]
    for title, rows in (common_options() | {"where a command lists them": frequent}).items():
        lines += _markdown_table(title, rows)
    for page in pages:
        lines += _markdown_command_section(page, frequent)
    return "\n".join(lines) + "\n"


def path(root: Path) -> Path:
    """Return the command reference's path in the repository at *root*."""
    return root / "docs/reference/cli.md"


if __name__ == "__main__":
    path(Path(__file__).parents[2]).write_text(reference_markdown(), encoding="utf-8")
