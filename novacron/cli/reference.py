"""``docs/reference/cli.md``, generated from the parsers.

``python -m novacron.cli.reference`` writes it anew. Made from what the parsers hold and not from
their help: Python's releases lay that out differently, and the page must not change with them.
"""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from novacron.cli.parser import build_parser

COMMON_FROM = 10
"""An option that this many commands share, word for word, is explained once."""
GROUPS = {"configuration": "configuration", "node": "connection"}
"""Option groups that the page names as a whole: their titles in the parsers, and on the page."""


def pages(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    """*parser* and those of its commands, each before its own."""
    yield parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for child in action.choices.values():
                yield from pages(child)


def shown_actions(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """The arguments and options of *parser* that its help tells."""
    return [
        action
        for action in parser._actions
        if action.help != argparse.SUPPRESS and not isinstance(action, argparse._HelpAction)
    ]


def _metavar(action: argparse.Action) -> str:
    if action.choices is not None and action.metavar is None:
        return "{" + ",".join(map(str, action.choices)) + "}"
    return str(action.metavar or action.dest.upper())


def words(action: argparse.Action) -> str:
    """An option with its value, or an argument."""
    if not action.option_strings:
        return _metavar(action)
    value = "" if action.nargs == 0 else f" {_metavar(action)}"
    return ", ".join(f"{option}{value}" for option in action.option_strings)


def synopsis(parser: argparse.ArgumentParser) -> str:
    """How the command is called, on one line."""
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


def _row(parser: argparse.ArgumentParser, action: argparse.Action) -> str:
    text = parser._get_formatter()._expand_help(action) if action.help else ""
    return f"| `{_cell(words(action))}` | {_cell(text)} |"


def _option_sets(parser: argparse.ArgumentParser) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Names and table rows of the options: each of :data:`GROUPS` together, the others alone."""
    shown = [action for action in shown_actions(parser) if action.option_strings]
    for group in parser._action_groups:
        actions = [action for action in group._group_actions if action in shown]
        if group.title in GROUPS:
            yield GROUPS[group.title], tuple(_row(parser, action) for action in actions)
        else:
            yield from ((f"`{one.option_strings[-1]}`", (_row(parser, one),)) for one in actions)


def _common(root: argparse.ArgumentParser) -> dict[str, tuple[str, ...]]:
    """The rows of the common options, by name. A name stands for its most frequent meaning."""
    counts = Counter(options for page in pages(root) for options in _option_sets(page))
    return dict(options for options, count in counts.most_common()[::-1] if count >= COMMON_FROM)


def _rows(parser: argparse.ArgumentParser, common: dict[str, tuple[str, ...]]) -> Iterator[str]:
    actions = shown_actions(parser)
    commands = [a for a in actions if isinstance(a, argparse._SubParsersAction)]
    for command in commands:
        yield ""
        yield f"| {_metavar(command)} | |"
        yield "|---|---|"
        for choice in command._choices_actions:
            yield f"| `{choice.dest}` | {_cell(choice.help or '')} |"
    rows = [_row(parser, action) for action in actions if action not in commands]
    names = [name for name, options in common.items() if set(options) <= set(rows)]
    if own := [row for row in rows if not any(row in common[name] for name in names)]:
        yield from ("", "| argument | meaning |", "|---|---|", *own)
    if names:
        yield from ("", f"[Common options](#common-options): {', '.join(names)}.")


def _manual(epilog: str, shared: list[str]) -> Iterator[str]:
    """The blocks of :func:`novacron.cli.manual.manual`, except the *shared* ones."""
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


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def reference_markdown() -> str:
    """Every command: synopsis, what it does, arguments, examples, files, exit codes."""
    lines = [
        "# The novacron command",
        "",
        "Generated from the parsers by `python -m novacron.cli.reference`; do not edit.",
        "Every command also has `--help`. Environment and exit codes are those of `novacron` unless a",
        "command says otherwise.",
    ]
    root = build_parser()
    common = _common(root)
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
    for page in pages(root):
        level = min(page.prog.count(" ") + 2, 4)
        lines += ["", f"{'#' * level} {page.prog}", "", f"    {synopsis(page)}"]
        if page.description:
            lines += ["", page.description]
        lines += _rows(page, common)
        lines += _manual(page.epilog or "", shared if page.prog != "novacron" else [])
    return "\n".join(lines) + "\n"


def path(root: Path) -> Path:
    """Where it lies in the repository at *root*."""
    return root / "docs" / "reference" / "cli.md"


if __name__ == "__main__":
    path(Path(__file__).parents[2]).write_text(reference_markdown(), encoding="utf-8")
