"""Formats and prints errors."""

from __future__ import annotations

import sys

from novacron.cli.manual import printable
from novacron.errors import NovaCronError


def format_error(error: NovaCronError) -> str:
    """Format an error with one line each for what failed, why, the remedy and the key."""
    from novacron.config.errors import ConfigInvalidError

    if isinstance(error, ConfigInvalidError):
        return f"novacron: {error}"
    lines = [f"novacron: {printable(error.what)}"]
    for label, text in (("why", error.why), ("do", error.remedy), ("key", error.key)):
        if text:
            lines.append(f"  {label + ':':<5}" + printable(text).replace("\n", "\n       "))
    return "\n".join(lines)


def print_error(error: NovaCronError) -> None:
    print(format_error(error), file=sys.stderr)
