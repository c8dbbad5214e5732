"""Notices that multipathd has added a path, whose writes the array refuses until it is registered."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

BLOCK_DEVICES: Final = Path("/sys/block")
POLL_SECONDS: Final = 0.25


class PathWatch:
    """Reads only sysfs, so it neither waits for the array nor needs the service."""

    def __init__(self) -> None:
        self._paths: dict[str, str] = {}

    def has_changed(self, multipath: str) -> bool:
        """Return whether a multipath device has other paths or sessions than at the last call."""
        before, directory = self._paths, BLOCK_DEVICES / multipath / "slaves"
        try:
            self._paths = {name: os.readlink(directory / name) for name in os.listdir(directory)}
        except OSError:
            self._paths = {}
        return self._paths != before
