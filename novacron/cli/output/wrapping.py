"""Wraps a sentence beside its label."""

from __future__ import annotations

import textwrap


def wrap_with_hanging_indent(start: str, sentence: str, width: int | None) -> list[str]:
    """Return the lines of *sentence* after *start*; a single one without a *width*."""
    if width is None:
        return [start + sentence]
    return textwrap.wrap(
        sentence,
        max(width, len(start) + 20),
        initial_indent=start,
        subsequent_indent=" " * len(start),
        break_long_words=False,
        break_on_hyphens=False,
    )
