"""The storage below a restic repository, read-only. All methods raise OSError."""

from __future__ import annotations

import os
from typing import Final, Protocol

NETWORK_TIMEOUT_SECONDS: Final = 20.0


class Storage(Protocol):
    """Names are relative to the repository. A missing file raises FileNotFoundError."""

    def names(self, directory: str) -> list[str]: ...

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes: ...


class DirectoryStorage:
    def __init__(self, path: str) -> None:
        self._path = path

    def names(self, directory: str) -> list[str]:
        return os.listdir(f"{self._path}/{directory}")

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        with open(f"{self._path}/{name}", "rb") as file:
            file.seek(offset)
            return file.read(length)
