"""Generates ``docs/reference/cli.md`` from the argument parsers.

Run ``python -m novacron.cli.reference`` to rewrite it. It reads the parsers' data rather than their
help text, whose layout differs between Python releases.
"""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from novacron.cli.parser import build_parser

MIN_COMMANDS_FOR_COMMON = 10
"""An identical option on at least this many commands is documented once."""
GROUPS = {"configuration": "configuration", "node": "connection"}
"""Option groups that are documented as a whole: parser title to title on the page."""


def walk_parsers(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    """Yield *parser* and all its subcommand parsers, parents first."""
    yield parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for child in action.choices.values():
                yield from walk_parsers(child)


def shown_actions(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """Return the arguments and options of *parser* that appear in its help."""
    return [
        action
        for action in parser._actions
        if action.help != argparse.SUPPRESS and not isinstance(action, argparse._HelpAction)
    ]


def _metavar(action: argparse.Action) -> str:
    if action.choices is not None and action.metavar is None:
        return "{" + ",".join(map(str, action.choices)) + "}"
    return str(action.metavar or action.dest.upper())


def format_argument(action: argparse.Action) -> str:
    """Format an option with its value, or a positional argument, as in a usage line."""
    if not action.option_strings:
        return _metavar(action)
    value = "" if action.nargs == 0 else f" {_metavar(action)}"
    return ", ".join(f"{option}{value}" for option in action.option_strings)


def synopsis(parser: argparse.ArgumentParser) -> str:
    """Return a command's one-line usage synopsis."""
    parts = [parser.prog]
    actions = shown_actions(parser)
    parts += [
        f"{action.option_strings[-1]} {_metavar(action)}"
        for action in actions
        if action.option_strings and action.required
    ]
    if any(action.option_strings and not action.required for action in actions):
        parts.append("[OPTION …]")
    for action in actions:
        if action.option_strings:
            continue
        name = _metavar(action)
        several = {"*": f"[{name} …]", "?": f"[{name}]", "+": f"{name} …"}
        several[argparse.REMAINDER] = f"[{name} …]"
        several[argparse.PARSER] = f"{name} …"
        parts.append(several.get(str(action.nargs), name))
    return " ".join(parts)


def _option_row(parser: argparse.ArgumentParser, action: argparse.Action) -> str:
    text = parser._get_formatter()._expand_help(action) if action.help else ""
    return f"| `{_escape_cell(format_argument(action))}` | {_escape_cell(text)} |"


def _option_sets(parser: argparse.ArgumentParser) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the name and table rows of each option, or of each group in :data:`GROUPS`."""
    shown = [action for action in shown_actions(parser) if action.option_strings]
    for group in parser._action_groups:
        actions = [action for action in group._group_actions if action in shown]
        if group.title in GROUPS:
            yield GROUPS[group.title], tuple(_option_row(parser, action) for action in actions)
        else:
            yield from (
                (f"`{one.option_strings[-1]}`", (_option_row(parser, one),)) for one in actions
            )


def _common_options(root: argparse.ArgumentParser) -> dict[str, tuple[str, ...]]:
    """Return the table rows of common options by name, using each name's most frequent form."""
    counts = Counter(options for page in walk_parsers(root) for options in _option_sets(page))
    return dict(
        options for options, count in counts.most_common()[::-1] if count >= MIN_COMMANDS_FOR_COMMON
    )


def _argument_tables(
    parser: argparse.ArgumentParser, common: dict[str, tuple[str, ...]]
) -> Iterator[str]:
    actions = shown_actions(parser)
    commands = [a for a in actions if isinstance(a, argparse._SubParsersAction)]
    for command in commands:
        yield ""
        yield f"| {_metavar(command)} | |"
        yield "|---|---|"
        for choice in command._choices_actions:
            yield f"| `{choice.dest}` | {_escape_cell(choice.help or '')} |"
    rows = [_option_row(parser, action) for action in actions if action not in commands]
    names = [name for name, options in common.items() if set(options) <= set(rows)]
    if own := [row for row in rows if not any(row in common[name] for name in names)]:
        yield from ("", "| argument | meaning |", "|---|---|", *own)
    if names:
        yield from ("", f"[Common options](#common-options): {', '.join(names)}.")


def _epilog_markdown(epilog: str, shared: list[str]) -> Iterator[str]:
    """Render a help epilog as Markdown, omitting the *shared* blocks."""
    for block in epilog.split("\n\n"):
        if not block or block in shared:
            continue
        title, *rows = block.splitlines()
        yield ""
        yield title.capitalize()
        yield ""
        if title == "examples:":
            for command, meaning in zip(rows[::2], rows[1::2], strict=True):
                yield f"- `{command.strip()}`: {meaning.strip()}"
        else:
            for row in rows:
                name, _, meaning = row.strip().partition("  ")
                if title != "exit codes:" or row not in "\n".join(shared).splitlines():
                    yield f"- `{name}`: {meaning.strip()}"


def _escape_cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def reference_markdown() -> str:
    """Render the command reference: each command's synopsis, arguments, examples and more."""
    lines = [
        "# The novacron command",
        "",
        "Generated from the parsers by `python -m novacron.cli.reference`; do not edit.",
        "Every command also has `--help`. Environment and exit codes are those of `novacron` unless a",
        "command says otherwise.",
    ]
    root = build_parser()
    common = _common_options(root)
    lines += [
        "",
        "## Common options",
        "",
        "Each command lists the options and groups that it takes.",
    ]
    lines += ["", "| option | meaning | group |", "|---|---|---|"]
    for name, rows in common.items():
        lines += [f"{row} {name if name in GROUPS.values() else ''} |" for row in rows]
    shared = (root.epilog or "").split("\n\n")
    for page in walk_parsers(root):
        level = min(page.prog.count(" ") + 2, 4)
        lines += ["", f"{'#' * level} {page.prog}", "", f"    {synopsis(page)}"]
        if page.description:
            lines += ["", page.description]
        lines += _argument_tables(page, common)
        lines += _epilog_markdown(page.epilog or "", shared if page.prog != "novacron" else [])
    return "\n".join(lines) + "\n"


def path(root: Path) -> Path:
    """Return the command reference's path in the repository at *root*."""
    return root / "docs" / "reference" / "cli.md"


if __name__ == "__main__":
    path(Path(__file__).parents[2]).write_text(reference_markdown(), encoding="utf-8")
