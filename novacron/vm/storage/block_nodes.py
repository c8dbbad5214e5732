"""The block nodes of a running QEMU.

After each live snapshot QEMU names the new node by a ``json:`` text of its whole backing chain,
truncated at 4 KiB. ``query-block`` and ``query-named-block-nodes`` rebuild these names for every
node, which takes seconds at 200 snapshots, so ``query-blockstats`` is used where it suffices.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Any, Protocol
from weakref import WeakKeyDictionary, WeakSet

from novacron.vm.errors import VmError, VmUnresponsiveError

DISK_TIMEOUT_SECONDS = 60.0  # without progress, during a QEMU command that waits for a disk
TARGET_IS_ZERO_VERSION = (10, 1, 0)
"""From this QEMU on, a mirror job that scans skips zeroing what it takes for zero already."""
FDSET_PREFIX = "/dev/fdset/"
DEVICE_DRIVER = "host_device"
LOCKED_FILE_PREFIX = "locked-"  # of file nodes added to give a running QEMU its image lock
UNLOCKED_LAYER_PREFIX = "unlocked-"  # of backing nodes that were opened without their image lock


class RunningVm(Protocol):
    """What a pool driver needs of a VM's QEMU."""

    @property
    def id(self) -> str:
        """The VM's id."""

    @property
    def name(self) -> str:
        """The VM's name."""

    @property
    def directory(self) -> Path:
        """The VM's run directory, in which QEMU creates its sockets."""

    async def execute(
        self, command: str, arguments: Mapping[str, Any] | None = None, **options: Any
    ) -> Any:
        """Run a QMP command on the VM's QEMU and return its result."""

    async def refresh_disks(self) -> None:
        """Reload the mapping from QEMU's block nodes to disk names."""

    async def file_options(self, path: str) -> dict[str, Any]:
        """Return the options with which QEMU is to open the disk file *path*, once."""

    async def device_options(self, path: str) -> dict[str, Any]:
        """Pass the block device *path* for writing; return the whole node that opens it, once."""


_files: WeakKeyDictionary[RunningVm, dict[str, str]] = WeakKeyDictionary()
"""Per QEMU, each file node's path; empty for other nodes. QEMU never reuses file node names."""
_announced: WeakKeyDictionary[RunningVm, dict[str, str]] = WeakKeyDictionary()
_lingering: WeakSet[RunningVm] = WeakSet()
"""The QEMUs that have kept a removed descriptor, as those before 9.1 do while the guest is paused."""


async def execute_if_possible(guest: RunningVm, command: str, arguments: Mapping[str, Any]) -> bool:
    """Run a QMP command that QEMU may refuse, and return whether it has succeeded."""
    try:
        await guest.execute(command, arguments, within=DISK_TIMEOUT_SECONDS)
    except VmUnresponsiveError:
        raise
    except VmError:
        return False
    return True


async def query_block_node_names(guest: RunningVm) -> set[str]:
    return set(await children(guest))


async def query_attached_nodes(guest: RunningVm) -> set[str]:
    """Return the block nodes to which the guest's devices send their requests."""
    devices = await guest.execute("query-blockstats")
    return {one["node-name"] for one in devices if one.get("qdev") and "node-name" in one}


def file_key(path: str | os.PathLike[str]) -> str:
    """Normalise a path: QEMU's path to a backing file goes through each overlay's directory."""
    return os.path.normpath(path)


def register_node(guest: RunningVm, node: str, path: str) -> None:
    """Record the path of a new, uniquely named *node*, to spare :func:`open_files` a slow query."""
    _announced.setdefault(guest, {})[node] = path


async def open_files(guest: RunningVm) -> dict[str, str]:
    """Return the format node of each file that QEMU has open, by :func:`file_key`."""
    below = await children(guest)
    leaves = {node: child for node, child in below.items() if child and not below.get(child)}
    files = _files.setdefault(guest, {})
    announced = _announced.get(guest, {})
    for node in announced.keys() & leaves.keys():
        files[leaves[node]] = announced.pop(node)
    if set(leaves.values()) - files.keys():
        passed = await passed_paths(guest)
        for one in await guest.execute("query-named-block-nodes", {"flat": True}):
            is_file = one["drv"] in ("file", DEVICE_DRIVER)
            files[one["node-name"]] = passed.get(one["file"], one["file"]) if is_file else ""
    return {file_key(files[child]): node for node, child in leaves.items() if files.get(child)}


async def passed_paths(guest: RunningVm) -> dict[str, str]:
    """Map QEMU's name of each file that it got as a descriptor to the file's path."""
    return {
        f"{FDSET_PREFIX}{one['fdset-id']}": descriptor["opaque"]
        for one in await guest.execute("query-fdsets")
        for descriptor in one["fds"]
        if descriptor.get("opaque", "").startswith("/")
    }


async def close_unused_files(guest: RunningVm) -> None:
    """Delete orphaned named file nodes, which would pin a deleted file's space."""
    below = await children(guest)
    for node in below.keys() - below.values():
        if node.startswith(LOCKED_FILE_PREFIX):
            await guest.execute("blockdev-del", {"node-name": node}, within=DISK_TIMEOUT_SECONDS)
    if passed := await passed_paths(guest):
        nodes = await guest.execute("query-named-block-nodes", {"flat": True})
        unused = passed.keys() - {one["file"] for one in nodes}
        for name in unused:
            await guest.execute("remove-fd", {"fdset-id": int(name.removeprefix(FDSET_PREFIX))})
        if unused and unused & (await passed_paths(guest)).keys():
            _lingering.add(guest)


@contextlib.asynccontextmanager
async def closing_unused_on_error(guest: RunningVm) -> AsyncIterator[None]:
    """Enclose the passing of descriptors and the command that opens them."""
    try:
        yield
    except VmUnresponsiveError:
        raise  # QEMU may still open them.
    except VmError:
        with contextlib.suppress(VmError):
            await close_unused_files(guest)
        raise


async def close_lingering_files(guest: RunningVm) -> None:
    """Call this once the guest runs again. After a failure, the next closing catches up."""
    if guest in _lingering:
        _lingering.discard(guest)
        with contextlib.suppress(VmError):
            await close_unused_files(guest)


async def children(guest: RunningVm) -> dict[str, str]:
    """Map each block node to the node that stores its data, or to an empty name."""
    return {
        one["node-name"]: one.get("parent", {}).get("node-name", "")
        for one in await guest.execute("query-blockstats", {"query-nodes": True})
    }


async def backing_nodes(guest: RunningVm) -> dict[str, str]:
    """Ask QEMU for its block nodes; map each node's name to that of its backing node."""
    found: dict[str, str] = {}
    pending = [*await guest.execute("query-blockstats")]
    while pending:
        one = pending.pop()
        if "backing" in one:
            found[one["node-name"]] = one["backing"]["node-name"]
        pending += [one[child] for child in ("parent", "backing") if child in one]
    return found


def misses_early_writes(version: tuple[int, int, int]) -> bool:
    """Return whether this QEMU may lose writes while a new mirror job scans the disk for data.

    QEMU's commit 0f51f9c3420b, "mirror: Fix missed dirty bitmap writes during startup", ends that.
    Some stable releases have it too, but a version number does not prove a backport.
    """
    return (8, 0, 0) <= version < (11, 0, 0)


async def query_version(guest: RunningVm) -> tuple[int, int, int]:
    version = (await guest.execute("query-version"))["qemu"]
    return version["major"], version["minor"], version["micro"]


async def has_lossy_mirror_start(guest: RunningVm) -> bool:
    return misses_early_writes(await query_version(guest))


def disk_name(block: Mapping[str, Any]) -> str:
    """Return a block entry's disk name, from its path ``/machine/peripheral/device-NAME``."""
    found = re.search(r"device-([^/]+)", block.get("qdev", ""))
    return found[1] if found else "a disk"
