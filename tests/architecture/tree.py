"""The files of the checkout, as the architecture tests look at them."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@cache
def files() -> tuple[Path, ...]:
    """Every file that is tracked or about to be, relative to the checkout."""
    listing = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"],
        cwd=ROOT,
        check=True,
        capture_output=True,
        text=True,
        timeout=120,
    ).stdout
    names = sorted(set(listing.split("\0")), key=lambda name: name.split("/"))
    return tuple(Path(name) for name in names if os.path.isfile(f"{ROOT}/{name}"))


def python_files(*folders: str) -> list[Path]:
    """Python sources, below any of *folders* where some are given."""
    return [
        path
        for path in files()
        if path.suffix == ".py" and (not folders or path.parts[0] in folders)
    ]


@cache
def product_sources() -> dict[Path, str]:
    """The text of each module of the product."""
    return {path: (ROOT / path).read_text() for path in python_files("novacron")}


def mentions(text: str, words: Iterable[str]) -> bool:
    """A first sieve: many times faster than a pattern with alternatives, let alone the parser."""
    return any(word in text for word in words)


def sources_with(*words: str) -> dict[Path, str]:
    """The modules of the product that contain any of *words*."""
    return {path: text for path, text in product_sources().items() if mentions(text, words)}


def text_of(path: Path) -> str | None:
    """The file's text; None where it is not text."""
    try:
        return (ROOT / path).read_text(encoding="utf-8")
    except UnicodeDecodeError:
        return None
