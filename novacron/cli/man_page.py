"""Generates the man page ``docs/reference/novacron.1`` from the argument parsers.

Run ``python -m novacron.cli.man_page`` to rewrite it. Packages install it in ``share/man/man1``.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Iterator
from pathlib import Path

from novacron.cli.parser import build_parser
from novacron.cli.reference import format_argument, shown_actions, synopsis, walk_parsers

_SHARED_GROUPS = ("configuration", "node")
"""Option groups that most commands have; they are documented once."""

_BOOT_COMMAND = "novacron boot"


def _escape_troff(text: str) -> str:
    escaped = " ".join(text.split()).replace("\\", r"\e").replace("-", r"\-").replace("`", r"\(ga")
    # troff treats a line that starts with . or ' as a request.
    return rf"\&{escaped}" if escaped[:1] in (".", "'") else escaped


def _troff_entries(rows: Iterable[tuple[str, str]], indent: int | None = None) -> Iterator[str]:
    for name, meaning in rows:
        yield ".TP" if indent is None else f".TP {indent}"
        # Allow line breaks after each comma in a long list of choices.
        yield rf"\fB{_escape_troff(name)}\fR".replace(",", r",\:")
        yield _escape_troff(meaning) or r"\&"


def _option_rows(
    parser: argparse.ArgumentParser, actions: Iterable[argparse.Action]
) -> Iterator[tuple[str, str]]:
    formatter = parser._get_formatter()
    for action in actions:
        yield format_argument(action), formatter._expand_help(action) if action.help else ""


def _shared_options(parser: argparse.ArgumentParser) -> dict[str, list[argparse.Action]]:
    return {
        str(group.title): [
            each for each in group._group_actions if "--json" not in each.option_strings
        ]
        for group in parser._action_groups
        if group.title in _SHARED_GROUPS
    }


def _parse_epilog(epilog: str) -> Iterator[tuple[str, list[tuple[str, str]]]]:
    """Split the output of :func:`novacron.cli.manual.manual` into titles and entries."""
    for block in epilog.split("\n\n"):
        title, *rows = block.splitlines() or [""]
        if title == "examples:":
            found = list(zip(rows[::2], rows[1::2], strict=True))
        else:
            found = [
                (name, meaning) for name, _, meaning in (r.strip().partition("  ") for r in rows)
            ]
        yield title.rstrip(":"), [(name.strip(), meaning.strip()) for name, meaning in found]


def _command_section(parser: argparse.ArgumentParser, shared: Iterable[str]) -> Iterator[str]:
    yield f".SS {_escape_troff(parser.prog)}"
    yield rf"\fB{_escape_troff(synopsis(parser))}\fR"
    if parser.description:
        yield ".PP"
        yield _escape_troff(parser.description)
    common = [action for actions in _shared_options(parser).values() for action in actions]
    own = [
        action
        for action in shown_actions(parser)
        if action not in common and not isinstance(action, argparse._SubParsersAction)
    ]
    yield from _troff_entries(_option_rows(parser, own))
    for title, rows in _parse_epilog(parser.epilog or ""):
        rows = [row for row in rows if "  ".join(row) not in shared]
        if rows:
            yield ".PP"
            yield f"{_escape_troff(title.capitalize())}:"
            yield from _troff_entries(rows)


def _boot_parser() -> argparse.ArgumentParser:
    """Return the node's own parser, to which ``novacron boot`` passes its options."""
    from novacron.node.arguments import parser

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
    blocks = dict(_parse_epilog(root.epilog or ""))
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
    for action in shown_actions(root):
        if isinstance(action, argparse._SubParsersAction):
            rows = [(each.dest, each.help or "") for each in action._choices_actions]
            # Close together, and the names in a column wide enough for all.
            lines += [".PD 0", *_troff_entries(rows, 14), ".PD"]
    lines += [".SH COMMON OPTIONS", "Most commands accept these options."]
    groups: dict[str, tuple[argparse.ArgumentParser, list[argparse.Action]]] = {}
    for page in commands:
        for title, actions in _shared_options(page).items():
            groups.setdefault(title, (page, actions))
    for title in _SHARED_GROUPS:
        page, actions = groups[title]
        lines += [f".SS {title.capitalize()} options", *_troff_entries(_option_rows(page, actions))]
    lines.append(".SH COMMANDS IN DETAIL")
    common = ["  ".join(row) for title in ("environment", "exit codes") for row in blocks[title]]
    for page in commands:
        lines += _command_section(page, common)
    for title, heading in (
        ("examples", "EXAMPLES"),
        ("files", "FILES"),
        ("environment", "ENVIRONMENT"),
        ("exit codes", "EXIT STATUS"),
    ):
        lines += [f".SH {heading}", *_troff_entries(blocks[title])]
    return "\n".join(lines) + "\n"


def path(root: Path) -> Path:
    """Return the man page's path in the repository at *root*."""
    return root / "docs" / "reference" / "novacron.1"


if __name__ == "__main__":
    path(Path(__file__).parents[2]).write_text(man_page(), encoding="utf-8")
