"""Finds a small guest of NovaCron's own, which a Debian package installs or a clone builds."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio

from novacron.system import presence

FILES: Final = ("kernel", "initrd")
BUILD_DIRECTORY: Final = Path(__file__).resolve().parents[2] / ".guest"
"""That of a clone. It comes before a package's, because it fits the clone's code."""


async def find_directory(candidates: Sequence[Path]) -> trio.Path | None:
    """Return the first of the *candidates* that has :data:`FILES`."""
    for directory in map(trio.Path, candidates):
        if all(
            [await trio.to_thread.run_sync(presence.is_file, directory / name) for name in FILES]
        ):
            return directory
    return None
