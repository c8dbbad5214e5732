"""Standard output where it carries a guest's data, none of which may get lost."""

from __future__ import annotations

import os
import sys
from typing import BinaryIO

from novacron.cli.stored import ArgumentError


def check_output_is_open() -> None:
    """Raises ArgumentError: the command was started with standard output closed."""
    # The name is that of the substitute; a redirection to /dev/null leaves it "<stdout>".
    if getattr(sys.stdout, "name", "") == os.devnull:
        raise ArgumentError(
            "cannot write to standard output",
            why="it is closed",
            remedy="redirect it to a file or a pipe",
        )


def write_fully(file: BinaryIO, data: bytes) -> None:
    """With PYTHONUNBUFFERED, one write to a disk that fills up takes a part and raises nothing."""
    left = memoryview(data)
    while left:
        left = left[file.write(left) :]
