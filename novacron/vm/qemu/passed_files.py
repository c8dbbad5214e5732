"""Gives a running QEMU files outside its sandbox, which is fixed at its start, as descriptors."""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

import trio

from novacron.durable import write_atomically
from novacron.files.hung_mounts import closing_in_thread, open_in_thread
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu import run_records

LIST_FILE: Final = "passed-directories.json"


class PassedFiles:
    def __init__(self, run_directory: Path, execute: Callable[..., Awaitable[Any]]) -> None:
        self._list = run_records.path_of(run_directory, LIST_FILE)
        self._execute = execute

    async def _directories(self) -> list[str]:
        try:
            return list(json.loads(await trio.Path(self._list).read_bytes()))
        except FileNotFoundError:
            return []

    async def allow(self, directory: str) -> None:
        """Pass the files of *directory* until this QEMU exits."""
        text = json.dumps(sorted({directory, *await self._directories()}))
        await trio.to_thread.run_sync(write_atomically, self._list, text.encode())

    async def passes(self, path: str) -> bool:
        return os.path.dirname(path) in await self._directories()

    async def read_only_options(self, path: str) -> dict[str, Any]:
        """Pass *path*, which never changes, and return the options with which QEMU reads it."""
        try:
            file = await open_in_thread(partial(_open, path, os.O_RDONLY))
        except OSError as exc:
            raise _open_error(path, exc) from exc
        async with closing_in_thread(file):
            added = await self._execute("add-fd", {"opaque": path}, descriptor=file.fileno())
        # The cache mode of the descriptor, and not the one inherited from an overlay.
        cached = {"locking": "off", "cache": {"direct": False}}
        return {"filename": f"/dev/fdset/{added['fdset-id']}", **cached}

    async def options(self, path: str) -> dict[str, Any]:
        """Pass *path* if necessary, and return the options with which one file node opens it."""
        if not await self.passes(path):
            return {}
        fdset: dict[str, int] = {}
        # From 9.1 on, QEMU takes only a descriptor with the cache mode that it wants.
        for direct in (0, os.O_DIRECT):
            flags = os.O_RDWR | os.O_NOFOLLOW | direct
            try:
                file = await open_in_thread(partial(_open, path, flags))
            except OSError as exc:
                if direct and exc.errno == errno.EINVAL:
                    break
                raise _open_error(path, exc) from exc
            async with closing_in_thread(file):
                added = await self._execute(
                    "add-fd", {"opaque": path, **fdset}, descriptor=file.fileno()
                )
            fdset = {"fdset-id": added["fdset-id"]}
        # Reopened read-only, the file would keep its write lock through the descriptor in the set.
        writable = {"read-only": False, "auto-read-only": False}
        return {"filename": f"/dev/fdset/{fdset['fdset-id']}", **writable}


def _open(path: str, flags: int) -> BinaryIO:
    return open(path, "rb", buffering=0, opener=lambda name, _: os.open(name, flags))


def _open_error(path: str, error: OSError) -> VmUnavailableError:
    return VmUnavailableError(
        f"cannot open {path}", why=str(error.strerror), remedy="run `novacron pool check`"
    )
