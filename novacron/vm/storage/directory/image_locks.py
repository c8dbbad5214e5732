"""Acquires image locks for a running QEMU that opened its files without them.

``locking`` cannot be changed on an open file. So QEMU opens the file a second time, and
``blockdev-reopen`` swaps the nodes atomically, or fails if another process has a lock.
"""

from __future__ import annotations

import math
import secrets
import threading
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path
from typing import Any

from novacron.pacing import stalls
from novacron.vm.storage import block_nodes, qcow2
from novacron.vm.storage.block_nodes import (
    DISK_TIMEOUT_SECONDS,
    LOCKED_FILE_PREFIX,
    UNLOCKED_LAYER_PREFIX,
    RunningVm,
)
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.table_cache import CLUSTER_BYTES, table_cache_options

RECALL_TIMEOUT_SECONDS = 5.0
"""A live host returns an NFS delegation at once, and a dead one's lasts until its lease ends."""

_overdue: set[Path] = set()
"""The files for which a thread still waits, so that repeated questions take no further one."""


async def is_locked(pools: Pools, pool: Pool, path: Path) -> bool:
    """Return whether a QEMU holds *path*, or an unreachable host may. Raises PoolUnavailableError."""
    is_waiting, turn = False, threading.Lock()

    def ask(pool: Pool) -> bool:
        nonlocal is_waiting
        is_waiting = True
        try:
            return qcow2.is_in_use(path)
        finally:
            with turn:
                is_waiting = False
                _overdue.discard(path)

    if path not in _overdue:
        with stalls.move_on_after(RECALL_TIMEOUT_SECONDS if pool.shared else math.inf):
            return await pools.in_thread(pool, ask, on_volumes=True)
        with turn:
            if is_waiting:
                _overdue.add(path)
    await pools.require_present([pool.name])
    return True


async def acquire(
    guest: RunningVm,
    pool: Pool,
    nodes: Collection[str],
    is_in_use: Callable[[Path], Awaitable[bool]],
) -> bool:
    """Lock the files of these format *nodes*; return False if another process holds one.

    That includes the backing files in *pool* that QEMU has opened without locks.
    """
    await block_nodes.close_unused_files(guest)
    children = await block_nodes.children(guest)
    if layers := [node for node in children if node.startswith(UNLOCKED_LAYER_PREFIX)]:
        opened, root = await block_nodes.open_files(guest), block_nodes.file_key(pool.vms)
        layers = [
            x for path, x in opened.items() if x in layers and Path(path).is_relative_to(root)
        ]
    # A node that was merged away is gone, and QEMU locks the overlays that it opens itself.
    unlocked = [
        node
        for node in (*nodes, *layers)
        if node in children and not children[node].startswith(LOCKED_FILE_PREFIX)
    ]
    if not unlocked:
        return True
    files = {node: file for file, node in (await block_nodes.open_files(guest)).items()}
    for node in unlocked:
        # QEMU would refuse too, but only after it has drained the guest's requests.
        if await is_in_use(Path(files[node])):
            return False
    details = await guest.execute("query-named-block-nodes", {"flat": True})
    backing = await block_nodes.backing_nodes(guest)
    for one in details:
        if (node := one["node-name"]) in unlocked:
            await _reopen_with_file_lock(guest, one, files[node], backing.get(node))
    return True


async def _reopen_with_file_lock(
    guest: RunningVm, node: dict[str, Any], path: str, backing: str | None
) -> None:
    """Make a running QEMU reopen a disk file, this time with its image lock."""
    # A commit can make a backing file the active one.
    unmaps = node["detect_zeroes"] == "unmap" or node["node-name"].startswith(UNLOCKED_LAYER_PREFIX)
    # An option that is left out returns to its default.
    inherited = {
        "cache": {"direct": node["cache"]["direct"]},
        "discard": "unmap" if unmaps else "ignore",
    }
    name = LOCKED_FILE_PREFIX + secrets.token_hex(8)
    # Writable also below an overlay, so that the overlay can be committed into it.
    file = {"driver": "file", "node-name": name, "filename": path, "locking": "on"}
    file_options = file | inherited | await guest.file_options(path)
    await guest.execute("blockdev-add", file_options, within=DISK_TIMEOUT_SECONDS)
    options = inherited | {
        "driver": node["drv"],
        "node-name": node["node-name"],
        "file": name,
        "read-only": node["ro"],
        "detect-zeroes": node["detect_zeroes"],
    }
    if node["drv"] == "qcow2":
        options |= table_cache_options(own_clusters=node["image"]["cluster-size"] == CLUSTER_BYTES)
    # Never null: that would detach the backing file, whereas QEMU rejects a missing option.
    if backing is not None:
        options["backing"] = backing
    await guest.execute("blockdev-reopen", {"options": [options]}, within=DISK_TIMEOUT_SECONDS)
