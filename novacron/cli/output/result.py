"""Decides what a command prints under ``--json`` and ``--quiet``; nothing else reads the two."""

from __future__ import annotations

import json
import sys
from argparse import Namespace
from collections.abc import Callable, Iterable

from novacron.cli.losses import losses_of
from novacron.cli.output.tables import as_json

Text = str | Iterable[str] | Callable[[], str | Iterable[str]]
"""A text or its lines. A function or generator runs only if the text is printed."""


def prints_json(args: Namespace) -> bool:
    """Return whether standard output is reserved for JSON, where that changes a command's work."""
    return bool(getattr(args, "json", False))


def is_quiet(args: Namespace) -> bool:
    return bool(getattr(args, "quiet", False))


def is_silent(args: Namespace) -> bool:
    """Return whether progress and remarks for people are left out."""
    return prints_json(args) or is_quiet(args)


def print_result(
    args: Namespace, document: object, text: Text, *, despite_quiet: bool = False
) -> int:
    """Print *document* with ``--json``, nothing with ``--quiet``, else *text*; return 0."""
    if prints_json(args):
        print(as_json(document))
    print_note(args, text, despite_quiet=despite_quiet)
    return 0


def print_record(args: Namespace, document: object, text: Text) -> None:
    """Print one record of a stream: with ``--json``, as one line."""
    if prints_json(args):
        print(json.dumps(document))
    print_note(args, text)


def print_note(args: Namespace, text: Text, *, despite_quiet: bool = False) -> None:
    """Print *text* for people: not with ``--json`` or ``--quiet``."""
    if not prints_json(args) and (despite_quiet or not is_quiet(args)):
        for line in _lines(text):
            print(line)
            losses_of(args).note_printed(line)


def print_warning(args: Namespace, text: Text) -> None:
    """Print *text* to standard error, unless the JSON result says the same."""
    if not prints_json(args):
        for line in _lines(text):
            print(line, file=sys.stderr)


def can_ask(args: Namespace) -> bool:
    """Return whether a person is there to answer a question."""
    return not prints_json(args) and sys.stdin.isatty()


def confirmed(question: str) -> bool:
    """Ask *question* on the terminal, below what was printed, and return whether it got a yes."""
    sys.stdout.flush()
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _lines(text: Text) -> Iterable[str]:
    lines = text() if callable(text) else text
    return [lines] if isinstance(lines, str) else lines
