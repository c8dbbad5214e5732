"""Generates the man page ``docs/reference/novacron.1``: ``python -m novacron.cli.man_page``."""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Iterator
from pathlib import Path

from novacron.cli.manual import (
    command_groups,
    epilog_sections,
    option_help_rows,
    own_actions,
    synopsis,
)
from novacron.cli.parser import build_parser
from novacron.cli.reference import COMMON_OPTIONS_NOTE, common_options, walk_parsers
from novacron.node.arguments import parser

_BOOT_COMMAND = "novacron boot"


def _escape_troff(text: str) -> str:
    escaped = " ".join(text.split()).replace("\\", r"\e").replace("-", r"\-").replace("`", r"\(ga")
    # troff treats a line that starts with . or ' as a request.
    return rf"\&{escaped}" if escaped[:1] in (".", "'") else escaped


def _troff_definition_list(
    rows: Iterable[tuple[str, str]], indent: int | None = None
) -> Iterator[str]:
    for name, meaning in rows:
        yield ".TP" if indent is None else f".TP {indent}"
        # Allow line breaks after each comma in a long list of choices.
        yield rf"\fB{_escape_troff(name)}\fR".replace(",", r",\:")
        yield _escape_troff(meaning) or r"\&"


def _troff_command_section(parser: argparse.ArgumentParser) -> Iterator[str]:
    yield f".SS {_escape_troff(parser.prog)}"
    yield rf"\fB{_escape_troff(synopsis(parser))}\fR"
    yield from (".PP", _escape_troff(parser.description or ""))
    yield from _troff_definition_list(option_help_rows(parser, own_actions(parser)))
    for title, rows in epilog_sections(parser).items():
        yield from (".PP", f"{title.capitalize()}:", *_troff_definition_list(rows))


def _boot_parser() -> argparse.ArgumentParser:
    """Return the node's own parser, to which ``novacron boot`` passes its options."""
    found = parser()
    found.prog, found.epilog = _BOOT_COMMAND, None
    return found


def man_page() -> str:
    """Render the man page: each command's synopsis, description, arguments and examples."""
    root = build_parser()
    commands = [
        _boot_parser() if page.prog == _BOOT_COMMAND else page
        for page in walk_parsers(root)
        if page is not root
    ]
    blocks = epilog_sections(root)
    lines = [
        r".\" Generated from the parsers by `python -m novacron.cli.man_page`; do not edit.",
        '.TH NOVACRON 1 "" "NovaCron" "NovaCron manual"',
        # No hyphenation or justification: readers copy commands from the page.
        ".nh",
        ".ad l",
        ".SH NAME",
        r"novacron \- run and manage NovaCron nodes and VMs",
        ".SH SYNOPSIS",
        r"\fBnovacron\fR [\fIOPTION\fR ...] \fICOMMAND\fR ...",
        ".SH DESCRIPTION",
        "NovaCron manages virtual machines across bare\\-metal hosts. This command starts a node, calls a running node's API, and maintains a node's stored data.",
        ".SH COMMANDS",
    ]
    for title, rows in command_groups(root).items():
        # Close together, and the names in a column wide enough for all.
        lines += [f".SS {title}", ".PD 0", *_troff_definition_list(rows, 14), ".PD"]
    lines += [".SH COMMON OPTIONS", _escape_troff(COMMON_OPTIONS_NOTE)]
    for title, rows in common_options().items():
        lines += [f".SS {title.capitalize()}", *_troff_definition_list(rows)]
    lines.append(".SH COMMANDS IN DETAIL")
    for page in commands:
        lines += _troff_command_section(page)
    for title, heading in (
        ("examples", "EXAMPLES"),
        ("files", "FILES"),
        ("environment", "ENVIRONMENT"),
        ("exit codes", "EXIT STATUS"),
    ):
        lines += [f".SH {heading}", *_troff_definition_list(blocks[title])]
    return "\n".join(lines) + "\n"


def path(root: Path) -> Path:
    """Return the man page's path in the repository at *root*."""
    return root / "docs" / "reference" / "novacron.1"


if __name__ == "__main__":
    path(Path(__file__).parents[2]).write_text(man_page(), encoding="utf-8")
