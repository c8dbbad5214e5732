"""A file for a secret that a child process must read by name, and that must not reach a disk."""

from __future__ import annotations

import os
import weakref

from novacron.system.system_calls import memfd_create


class MemoryFile:
    """Lasts until it is closed or collected, or this process ends. Raises OSError.

    Only processes of the same user, outside any sandbox, can open :attr:`path`.
    """

    def __init__(self, text: str) -> None:
        descriptor = memfd_create("novacron")
        self._finalizer = weakref.finalize(self, os.close, descriptor)
        os.fchmod(descriptor, 0o600)
        with open(descriptor, "w", encoding="utf-8", closefd=False) as file:
            file.write(text)
        self.path = f"/proc/{os.getpid()}/fd/{descriptor}"

    def close(self) -> None:
        self._finalizer()
