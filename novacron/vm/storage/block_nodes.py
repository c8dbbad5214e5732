"""The block nodes of a running QEMU.

After each live snapshot QEMU names the new node by a ``json:`` text of the whole chain below it, cut off at
4 KiB. ``query-block`` and ``query-named-block-nodes`` build these names anew for every node, which takes seconds
at 200 snapshots. ``query-blockstats`` builds none, so it is asked wherever it is enough.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, Protocol
from weakref import WeakKeyDictionary

DISK_TIMEOUT_SECONDS = 60.0
"""How long QEMU may do nothing during a command that waits for a disk."""
LOCKED_FILE_PREFIX = "locked-"
"""Begins the name of a file node that was added to give a running QEMU its image lock."""


class RunningVm(Protocol):
    """What a pool driver needs of a VM's QEMU."""

    @property
    def name(self) -> str: ...

    async def execute(
        self, command: str, arguments: Mapping[str, Any] | None = None, **options: Any
    ) -> Any: ...

    async def learn_disks(self) -> None: ...


_files: WeakKeyDictionary[RunningVm, dict[str, str]] = WeakKeyDictionary()
"""By QEMU, the file of each node that reads one; empty for other nodes. QEMU never reuses the names that it gives
to file nodes."""
_announced: WeakKeyDictionary[RunningVm, dict[str, str]] = WeakKeyDictionary()


async def node_names(guest: RunningVm) -> set[str]:
    return set(await children(guest))


def file_key(path: str | os.PathLike[str]) -> str:
    """QEMU's path of a backing file leads through the directory of each overlay above it."""
    return os.path.normpath(path)


def announce(guest: RunningVm, node: str, path: str) -> None:
    """Spare :func:`open_files` the slow query for a *node* that QEMU is about to open. Its name is unique."""
    _announced.setdefault(guest, {})[node] = path


async def open_files(guest: RunningVm) -> dict[str, str]:
    """The format node of each open file, by its :func:`file_key`."""
    below = await children(guest)
    leaves = {node: child for node, child in below.items() if child and not below.get(child)}
    files = _files.setdefault(guest, {})
    announced = _announced.get(guest, {})
    for node in announced.keys() & leaves.keys():
        files[leaves[node]] = announced.pop(node)
    if set(leaves.values()) - files.keys():
        for one in await guest.execute("query-named-block-nodes", {"flat": True}):
            files[one["node-name"]] = one["file"] if one["drv"] == "file" else ""
    return {file_key(files[child]): node for node, child in leaves.items() if files.get(child)}


async def close_unused_files(guest: RunningVm) -> None:
    """A file node that was added by name outlives its format node, and would keep a deleted file's space."""
    below = await children(guest)
    for node in below.keys() - below.values():
        if node.startswith(LOCKED_FILE_PREFIX):
            await guest.execute("blockdev-del", {"node-name": node}, within=DISK_TIMEOUT_SECONDS)


async def children(guest: RunningVm) -> dict[str, str]:
    """Each node with the one that stores its data, or an empty name."""
    return {
        one["node-name"]: one.get("parent", {}).get("node-name", "")
        for one in await guest.execute("query-blockstats", {"query-nodes": True})
    }
