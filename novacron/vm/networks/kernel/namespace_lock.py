"""Lets only one network service per network namespace have guest networks."""

from __future__ import annotations

import errno
import socket
from typing import Final

from novacron.vm.errors import VmConflictError

_ADDRESS: Final = "127.78.67.1"
_PORT: Final = 4  # unassigned
_IP_FREEBIND: Final = 15


class NamespaceLock:
    """A UDP port on loopback, which belongs to the namespace and ends with its process.

    Any user could take an abstract socket's name first; a port below 1024 needs a capability.
    """

    def __init__(self) -> None:
        self._socket: socket.socket | None = None

    def acquire(self) -> None:
        """Take the lock unless this object has it. Raises VmConflictError."""
        if self._socket is not None:
            return
        holder = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            holder.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)  # loopback may be down
            holder.bind((_ADDRESS, _PORT))
        except OSError as exc:
            holder.close()
            if exc.errno != errno.EADDRINUSE:
                raise
            raise VmConflictError(
                "this node cannot have guest networks",
                why="another node on this host has them, and both would use the same interfaces",
                remedy="run each node in a network namespace of its own; to find the other one: "
                f"ss -uap sport = {_PORT}",
            ) from exc
        self._socket = holder

    def check_available(self) -> None:
        """Raise VmConflictError if another service has the lock."""
        if self._socket is None:
            self.acquire()
            self.release()

    def release(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
