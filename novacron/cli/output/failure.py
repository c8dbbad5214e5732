"""Formats and prints errors."""

from __future__ import annotations

import sys

from novacron.cli.manual import printable
from novacron.cli.output.manual_pages import see_lines
from novacron.config.errors import ConfigInvalidError
from novacron.errors import NovaCronError


def format_error(error: NovaCronError) -> str:
    """Format an error with one line each for what failed, on which node, why, the remedy and the key."""
    if isinstance(error, ConfigInvalidError):
        return f"novacron: {error}"
    lines = [f"novacron: {printable(error.what)}"]
    details = ("on", error.node), ("why", error.why), ("do", error.remedy), ("key", error.key)
    for label, text in details:
        if text:
            lines.append(f"  {label + ':':<5}" + printable(text).replace("\n", "\n       "))
    return "\n".join([*lines, *see_lines(error.what, error.why, error.remedy)])


def print_error(error: NovaCronError) -> None:
    print(format_error(error), file=sys.stderr)
