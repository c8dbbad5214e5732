"""A network namespace for each test, in which it may create bridges and taps."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator

import pytest

from tests.prerequisites import require_root, unavailable

_CLONE_NEWNET = 0x40000000


@pytest.fixture
def own_network(own_trio_threads: None) -> Iterator[None]:
    """Moves this thread there, and so the threads and processes that it starts."""
    require_root("creates bridges and tap devices")
    if not os.path.exists("/dev/net/tun"):
        unavailable("there is no /dev/net/tun")
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as before:
        if libc.unshare(_CLONE_NEWNET) != 0:
            unavailable(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
        try:
            yield
        finally:
            assert libc.setns(before.fileno(), _CLONE_NEWNET) == 0
