"""Finds the pages of the manual that a message names, as files on this host."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

# parts/manual.js of the web page recognizes the same two forms.
MENTION = re.compile(
    r"\brunbook (?P<runbook>[a-z]+(?:-[a-z]+)+)"
    r"|(?<![\w/])docs/(?P<page>(?:guide|reference|runbook)/[\w-]+\.md)(?P<anchor>#[\w-]+)?"
)

FOLDERS = (
    Path(__file__).parents[3] / "docs",  # a checkout
    Path(sys.prefix, "share/doc/novacron/docs"),  # a wheel
    Path("/usr/share/doc/novacron/docs"),  # the Debian package
)


def page_name(mention: re.Match[str]) -> str:
    """Return the path below ``docs/`` of the page that a match of MENTION names."""
    return mention["page"] or f"runbook/{mention['runbook']}.md"


def see_lines(*texts: str, start: str = "  see: ") -> list[str]:
    """Return a line with the file of each page that *texts* name and this host has."""
    names = dict.fromkeys(page_name(one) for text in texts for one in MENTION.finditer(text))
    return [f"{start}{file}" for file in map(_find, names) if file]


def _find(name: str) -> Path | None:
    return next((folder / name for folder in FOLDERS if os.path.isfile(folder / name)), None)
