"""Reads the manual's navigation from its index, so that the two cannot differ."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

INDEX = "README.md"
_LINK = re.compile(r"\]\(([^)#:]+\.md)\)")
"""A link to a whole page. One with an anchor is a cross-reference."""


def _listed(docs: Path, index: str, text: str) -> Iterator[str]:
    """Yield the pages in the lists of *text*. The index of a folder is followed by its own."""
    for item in re.findall(r"^(?:-|\d+\.) .*(?:\n +\S.*)*", text, re.MULTILINE):
        for name in _LINK.findall(item):
            page = os.path.normpath(Path(index).parent / name)
            yield page
            if Path(page).name == INDEX and not page.startswith(".."):
                yield from _listed(docs, page, (docs / page).read_text("utf-8"))


def sections(docs: Path) -> dict[str, list[str]]:
    """Return the pages under each heading of the index, as paths from *docs*."""
    _, *parts = re.split(r"^## (.*)$", (docs / INDEX).read_text("utf-8"), flags=re.MULTILINE)
    return {
        heading: list(dict.fromkeys(_listed(docs, INDEX, text)))
        for heading, text in zip(parts[::2], parts[1::2], strict=True)
    }
