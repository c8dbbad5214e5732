"""Gives a paused QEMU new descriptors for its files, as it needs after NFS has lost their locks.

docs/internals/disk-errors.md explains the method, and when it is safe.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.storage import block_nodes
from novacron.vm.storage.block_nodes import DISK_TIMEOUT_SECONDS, RunningVm
from novacron.vm.storage.disk_faults import LOST_CACHE, MAX_REPEATS, DiskFault
from novacron.vm.storage.pool import Pool

Node = dict[str, Any]

VARIABLES_SUFFIX: Final = ".fd"


async def repair(
    guest: RunningVm, pool: Pool, fault: DiskFault, is_locked: Callable[[Path], Awaitable[bool]]
) -> str:
    """Implements ``PoolDriver.repair_guest`` for a *pool* that works."""
    nodes, passed = await _file_nodes(guest, pool)
    written = [one for one in nodes if not one["ro"]]
    disks = [one for one in written + passed if not one["file"].endswith(VARIABLES_SUFFIX)]
    is_cached = any(not one["cache"]["direct"] for one in disks)
    if fault.sizes_bytes and is_cached and (pool.shared or fault.has_failed_write):
        return LOST_CACHE
    if fault.sizes_bytes and passed and pool.shared:
        return "QEMU cannot reopen a disk that came into this pool while the VM ran"
    if is_cached or passed:
        # What has failed was a read of a local disk, of an ISO or of a seed.
        return await _reopen_all(guest, [one for one in nodes if one["ro"]])
    if len(disks) < len(written) and fault.has_lost_variables:
        return "a change of the UEFI variables was lost"
    for path in {one["file"] for one in written} & await _active_files(guest):
        # This host remembers QEMU's locks even if the server does not. Where they are missing, the
        # path may lead to another file than the one whose tables QEMU has in its memory.
        if not await is_locked(Path(path)):
            is_final = fault.repeats >= MAX_REPEATS
            return "QEMU's open files keep failing, although the pool works" if is_final else ""
    if any(job["type"] == "stream" for job in await guest.execute("query-block-jobs")):
        # Such a job holds the permission with which _why_contested makes QEMU look.
        raise VmConflictError(f"cannot reopen the disks of {guest.name}", why="a merge is running")
    if disks and pool.shared:
        # An interrupted repair may have left the UEFI variables without the disks' direct I/O.
        nodes = [one if one["ro"] else one | {"cache": {"direct": True}} for one in nodes]
    return (
        await _why_contested(guest, written)
        or await _reopen_all(guest, nodes)
        or await _why_contested(guest, written)
    )


async def _file_nodes(guest: RunningVm, pool: Pool) -> tuple[list[Node], list[Node]]:
    """Return the nodes of the pool's files that QEMU has opened, and the writable ones it was passed."""
    paths = await block_nodes.passed_paths(guest)
    opened, passed = [], []
    nodes = await guest.execute("query-named-block-nodes", {"flat": True})
    # A file that was reopened once calls itself writable. The node above it still knows.
    below = await block_nodes.children(guest)
    read_only = {below.get(one["node-name"]) for one in nodes if one["ro"]}
    for one in nodes:
        path = block_nodes.file_key(paths.get(one["file"], one["file"]))
        if one["drv"] != "file" or not Path(path).is_relative_to(block_nodes.file_key(pool.path)):
            continue
        if one["file"] not in paths:
            opened.append(one | {"file": path, "ro": one["ro"] or one["node-name"] in read_only})
        elif not one["ro"]:  # A file that is passed for reading has no lock to lose.
            passed.append(one | {"file": path})
    return opened, passed


async def _active_files(guest: RunningVm) -> set[str]:
    attached = await block_nodes.query_attached_nodes(guest)
    return {
        path for path, node in (await block_nodes.open_files(guest)).items() if node in attached
    }


async def _why_contested(guest: RunningVm, nodes: list[Node]) -> str:
    """Return why QEMU is not the only writer of these files, if so.

    The node cannot ask for itself, since its host would name QEMU's own locks. QEMU asks whenever a
    file gets a further permission, and this filter needs one that nothing else holds.
    """
    for one in nodes:
        name = {"node-name": f"lock-check-{secrets.token_hex(8)}"}
        try:
            await guest.execute(
                "blockdev-add",
                {"driver": "copy-on-read", "file": one["node-name"], **name},
                followed_by={"execute": "blockdev-del", "arguments": name},
                within=DISK_TIMEOUT_SECONDS,
            )
        except VmUnresponsiveError:
            raise
        except VmError as exc:
            return f"another process may have written to its disks (QEMU: {exc.why})"
    return ""


async def _reopen_all(guest: RunningVm, nodes: list[Node]) -> str:
    """Return why QEMU could not open all of these files anew and lock them, if so."""
    for one in nodes:
        is_direct = one["cache"]["direct"]
        # Together, so that no stop of this node leaves the file in the wrong mode.
        back = {"execute": "human-monitor-command", "arguments": _reopen(one, direct=is_direct)}
        if error := await guest.execute(
            "human-monitor-command",
            _reopen(one, direct=not is_direct),
            followed_by=back,
            within=DISK_TIMEOUT_SECONDS,
        ):
            return f"QEMU cannot reopen its files ({error.strip()})"
    if not nodes:
        return ""
    now = await guest.execute(
        "query-named-block-nodes", {"flat": True}, within=DISK_TIMEOUT_SECONDS
    )
    modes = {one["node-name"]: one["cache"]["direct"] for one in nodes}
    if any(modes.get(one["node-name"]) is (not one["cache"]["direct"]) for one in now):
        return "QEMU cannot reopen its files in their former cache mode"
    return ""


def _reopen(node: Node, *, direct: bool) -> dict[str, str]:
    """QEMU opens the path anew only for other flags. QMP cannot reopen a node that QEMU has named."""
    options = f"cache.direct={'on' if direct else 'off'}"
    if node["ro"]:
        # qemu-io would pin it read-only, and then no overlay could be committed into it.
        options += ",read-only=off,auto-read-only=on"
    return {"command-line": f'qemu-io {node["node-name"]} "reopen -o {options}"'}
