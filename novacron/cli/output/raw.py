"""Writes guest data to standard output without losing any."""

from __future__ import annotations

import os
import sys
from typing import BinaryIO

from novacron.cli.stored import ArgumentError


def check_output_is_open() -> None:
    """Raise ArgumentError if the command was started with standard output closed."""
    # open_missing() substitutes os.devnull; a redirection to /dev/null keeps the name "<stdout>".
    if getattr(sys.stdout, "name", "") == os.devnull:
        raise ArgumentError(
            "cannot write to standard output",
            why="the stream is closed",
            remedy="redirect standard output to a file or a pipe",
        )


def write_fully(file: BinaryIO, data: bytes) -> None:
    """Write all of *data*: with PYTHONUNBUFFERED, a write to a full disk can be partial."""
    left = memoryview(data)
    while left:
        left = left[file.write(left) :]
