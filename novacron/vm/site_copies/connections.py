"""Bounds the SQLite files that a store keeps open, however many copies other sites send."""

from __future__ import annotations

import errno
import threading
from typing import Final, Protocol

MAX_IDLE: Final = 32
"""Each takes two file descriptors and up to 2 MiB of cache."""


class Connected(Protocol):
    def close(self) -> None: ...

    def close_if_idle(self) -> None:
        """Close the file unless it is in use or has unsaved changes. Never waits."""


class Connections:
    """Thread-safe; all methods block."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: dict[Connected, None] = {}  # the least recently used first
        self._is_closed = False

    def note_use(self, owner: Connected) -> None:
        """Call it before each use of a file, with the owner's lock. Raises OSError once closed."""
        with self._lock:
            if self._is_closed:
                raise OSError(errno.ESHUTDOWN, "the node is stopping")
            self._open.pop(owner, None)
            self._open[owner] = None
            surplus = list(self._open)[:-MAX_IDLE]
        for one in surplus:
            one.close_if_idle()

    def note_closed(self, owner: Connected) -> None:
        with self._lock:
            self._open.pop(owner, None)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            owners = list(self._open)
        for one in owners:
            one.close()
