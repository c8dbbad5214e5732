"""Locks with a deadline, since their holder may be waiting for an array."""

from __future__ import annotations

import contextlib
import fcntl
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from novacron.pacing import clock
from novacron.vm.errors import VmUnresponsiveError

WAIT_SECONDS = 20.0
_POLL_SECONDS = 0.01


@contextlib.contextmanager
def held(lock: threading.Lock, work: str) -> Iterator[None]:
    if not lock.acquire(timeout=WAIT_SECONDS):
        raise _stuck_error(work)
    try:
        yield
    finally:
        lock.release()


@contextlib.contextmanager
def file_held(path: Path, work: str) -> Iterator[int]:
    """Lock a file, and yield its descriptor. The lock lasts while any process has that open."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        deadline = clock.monotonic() + WAIT_SECONDS
        while not _try_lock(descriptor, fcntl.LOCK_EX):
            if clock.monotonic() >= deadline:
                raise _stuck_error(work)
            time.sleep(_POLL_SECONDS)
        yield descriptor
    finally:
        os.close(descriptor)


def is_file_held(path: Path) -> bool:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        return not _try_lock(descriptor, fcntl.LOCK_SH)
    finally:
        os.close(descriptor)


def _try_lock(descriptor: int, mode: int) -> bool:
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _stuck_error(work: str) -> VmUnresponsiveError:
    return VmUnresponsiveError(
        "the volume group is not responding",
        why=f"an earlier {work} has not ended within {WAIT_SECONDS:g} s",
        remedy="check the array and its paths with multipath -ll",
    )
