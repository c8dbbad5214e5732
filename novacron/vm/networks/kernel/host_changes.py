"""The record of what gateways changed on the host, from which a later process can undo it."""

from __future__ import annotations

import contextlib
import json
import socket
from pathlib import Path
from typing import Final

from novacron.durable import make_directory, write_atomically

_SO_NETNS_COOKIE: Final = 71


class HostChanges:
    """Lists of names by topic. A reboot, like another network namespace, starts with none."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._topics: dict[str, list[str]] | None = None

    def get(self, topic: str) -> list[str]:
        return list(self._load().get(topic, ()))

    def set(self, topic: str, names: list[str]) -> None:
        """Call it before making a change, and after undoing one. Raises OSError."""
        if names != self.get(topic):
            topics = {**self._load(), topic: names}
            make_directory(self._path.parent)
            write_atomically(self._path, json.dumps([_kernel_identity(), topics]).encode())
            self._topics = topics

    def _load(self) -> dict[str, list[str]]:
        if self._topics is None:
            self._topics = {}
            with contextlib.suppress(FileNotFoundError, ValueError):
                identity, topics = json.loads(self._path.read_bytes())
                if identity == _kernel_identity():
                    self._topics = topics
        return self._topics


def _kernel_identity() -> str:
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    with socket.socket(socket.AF_UNIX) as probe, contextlib.suppress(OSError):  # Linux 5.14
        return f"{boot} {probe.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8).hex()}"
    return boot
