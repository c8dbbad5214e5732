"""Lets other tasks wait for the end of work on a VM."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import trio


@contextlib.contextmanager
def mark_in_progress(in_progress: dict[str, trio.Event], id: str) -> Iterator[None]:
    """List the VM in *in_progress* during the block, and wake its waiters afterwards."""
    over = in_progress[id] = trio.Event()
    try:
        yield
    finally:
        del in_progress[id]
        over.set()
