"""Copies a VM's volumes to another pool of the same host, and switches its QEMU to the copies.

``docs/internals/merges.md`` explains the steps of a running VM's move.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import trio

from novacron.pacing import stalls
from novacron.vm import device_volumes
from novacron.vm.cloud_init.seed import write_seed
from novacron.vm.devices import registry
from novacron.vm.devices.device import StateFile, state_file_protocol
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import disk_setup, hot_plug, memory_file, overlays
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import (
    block_jobs,
    block_nodes,
    files,
    job_exports,
    missed_writes,
    qemu_img,
)
from novacron.vm.storage.direct_support import why_not_direct
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.qemu_img import Progress

CHECK_INTERVAL_SECONDS = 2.0
CANCEL_TIMEOUT_SECONDS = 20.0
MIRROR_NODE, SHARING_NODE = "move-mirror", "move-sharing"
DIRECT_MIRROR = {"sync": "full", "target-is-zero": True}
DIRECT_MIRROR_VERSION = (11, 0, 0)
"""From this QEMU on, one job can copy a disk without zeroing the target or missing a write."""


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _node_of(new: Disk) -> str:
    return hot_plug.moved_node_prefix(new) + _digest(new.file)


async def copy_stopped(pools: Pools, old: Disk, new: Disk, progress: Progress) -> None:
    source, target = driver_for(pools, old.pool), driver_for(pools, new.pool)
    async with source.mapped(old.file), target.filling(new.file) as (theirs, path, cache):
        ours = await source.copy_source_node(old.file)
        # A copy to or from Ceph needs the network. No QEMU runs that could change the checked chain.
        sandbox = await source.sandbox(old.file, path) if path else None
        with source.copying(), target.copying():
            await qemu_img.copy_into(
                f"json:{json.dumps(ours)}",
                ours["driver"],
                f"json:{json.dumps(theirs)}",
                theirs["driver"],
                progress,
                cache,
                sandbox=sandbox,
            )


async def check_pools(pools: Pools, old: Disk, new: Disk) -> None:
    """Raise VmError if a copy would hang: Ceph makes QEMU wait where a file system fails."""
    await pools.require_present([old.pool, new.pool])
    for pool in (old.pool, new.pool):
        await driver_for(pools, pool).require_not_full()
    # Give up at the reserve, since a full Ceph pool also stops the guests that are in it.
    await driver_for(pools, new.pool).require_room_to_fill(f"disk {old.name}")


@contextlib.asynccontextmanager
async def _checking(check: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """End the block with the first error of *check*, which is polled."""
    error = None

    async def keep_checking() -> None:
        nonlocal error
        try:
            while True:
                await trio.sleep(CHECK_INTERVAL_SECONDS)
                await check()
        except VmError as exc:
            error = exc
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_checking)
        try:
            yield
        except VmError as exc:
            error = exc
        nursery.cancel_scope.cancel()
    if error is not None:
        raise error


async def mirror(
    hypervisor: Hypervisor,
    pools: Pools,
    guest: Guest,
    vm: Vm,
    new: Disk,
    progress: Progress,
    check: Callable[[], Awaitable[None]],
    record: Callable[[], Awaitable[object]],
) -> None:
    """Mirror a disk to the volume of *new*, and switch. *record* runs while both are equal.

    *check* is polled until then. Whatever happens, call :func:`settle` and
    :func:`close_spare_volume` afterwards.
    """
    source, target = (await disk_setup.block_backend(guest, new))["node-name"], _node_of(new)
    await disk_setup.open_disk(hypervisor, guest, vm, new, target)
    driver = driver_for(pools, new.pool)
    try:
        is_direct = await block_nodes.query_version(guest) >= DIRECT_MIRROR_VERSION
        async with _checking(check):
            if is_direct:
                await _start_mirror(guest, source, {"target": target, **DIRECT_MIRROR}, progress)
            else:
                await _copy_beside_mirror(guest, source, target, driver, progress)
        await check()  # To pause, all of QEMU waits for the requests that a full pool holds.
        with trio.CancelScope(shield=True):
            async with contextlib.AsyncExitStack() as pause:
                async with _checking(check):
                    await pause.enter_async_context(overlays.paused(guest))
                    if is_direct:
                        await block_jobs.complete(guest)
                    else:
                        await _complete_by_second_mirror(guest, new, source, target)
                await record()
                await block_jobs.finalize(guest)
    except VmError as exc:
        what = f"cannot move disk {new.name} of {vm.name}"
        kind = VmError if isinstance(exc, QmpError) else type(exc)
        raise kind(what, why=exc.why or exc.what, remedy=exc.remedy) from exc


async def _start_mirror(
    guest: Guest, source: str, options: dict[str, Any], progress: Progress | None = None
) -> None:
    """Start a mirror job, by default of new writes only, and wait until it is ready."""
    job = {"device": source, "sync": "none", "copy-mode": "write-blocking"}
    await block_jobs.start(guest, "blockdev-mirror", job | options)
    await block_jobs.wait_copied(guest, progress)


async def _copy_beside_mirror(
    guest: Guest, source: str, target: str, driver: PoolDriver, progress: Progress
) -> None:
    """Bring *target* in sync, and leave a job that keeps it so but cannot switch the guest."""
    await _add_sharing_nodes(guest, target)
    await missed_writes.start_recording(guest, source)
    await _copy_data(guest, source, target, driver, progress)
    await _start_mirror(guest, source, {"target": MIRROR_NODE, "auto-finalize": True})
    await missed_writes.stop_recording(guest, source)
    await missed_writes.copy(guest, source, target)


async def _complete_by_second_mirror(guest: Guest, disk: Disk, source: str, target: str) -> None:
    """Replace the job of a paused guest with one that switches to *target*, and complete that."""
    writes = await _count_writes(guest, disk)
    await block_jobs.end_mirror(guest)
    await _start_mirror(guest, source, {"target": target})
    await block_jobs.complete(guest)
    if await _count_writes(guest, disk) != writes:
        raise VmConflictError(
            "cannot switch to the copy",
            why="the guest was resumed while the node switched it to the copy",
            remedy="move the disk again",
        )


async def _copy_data(
    guest: Guest, source: str, target: str, driver: PoolDriver, progress: Progress
) -> None:
    """Copy the data of a block node and its backing files, regardless of the guest's writes.

    A mirror job would first zero the whole target, which is a volume of *driver*.
    """
    await job_exports.start(guest, source, target)
    async with (
        await job_exports.connect_to_server(guest) as ours,
        await job_exports.connect_to_server(guest) as theirs,
    ):
        await driver.fill_export(
            (ours.socket.fileno(), job_exports.SOURCE),
            (theirs.socket.fileno(), job_exports.TARGET),
            progress,
        )
    await job_exports.stop(guest)


async def _add_sharing_nodes(guest: Guest, target: str) -> None:
    """Put nodes above *target* through which a mirror job writes without locking the node out.

    The job's claim to be the only writer ends at a node with ``force-share``, which QEMU opens
    only read-only. Both nodes just pass requests on, so the file has a single cache and its locks.
    """
    # A reopen fails unless force-share was given as text, which only the human monitor does.
    options = f"driver=raw,node-name={SHARING_NODE},file={target},force-share=on,read-only=on"
    line = {"command-line": f"drive_add -n unused {options}"}
    if why := await guest.execute(
        "human-monitor-command", line, within=overlays.IO_TIMEOUT_SECONDS
    ):
        raise VmError("cannot prepare the mirror of a disk", why=why.strip())
    node = {"driver": "raw", "discard": "unmap", "read-only": False}
    sharing = node | {"node-name": SHARING_NODE, "file": target, "force-share": True}
    for command, arguments in (
        ("blockdev-reopen", {"options": [sharing]}),
        ("blockdev-add", node | {"node-name": MIRROR_NODE, "file": SHARING_NODE}),
    ):
        await guest.execute(command, arguments, within=overlays.IO_TIMEOUT_SECONDS)


async def _count_writes(guest: Guest, disk: Disk) -> tuple[int, int]:
    counts = (await disk_setup.block_backend(guest, disk))["stats"]
    return counts["wr_operations"], counts["unmap_operations"]


async def settle(guest: Guest, new: Disk) -> bool:
    """End the mirror, and return whether the guest has switched to *new*."""
    with stalls.move_on_after(CANCEL_TIMEOUT_SECONDS) as waiting:
        await job_exports.stop(guest)
        await block_jobs.cancel(guest)
    if waiting.cancelled_caught:
        # The rollback is retried, and meanwhile takes no slot from other VMs' tasks.
        raise VmUnresponsiveError(
            f"cannot end the move of disk {new.name} of {guest.name}",
            why="QEMU is waiting for a pool that is full or unreachable",
            remedy="see `novacron pool`",
        )
    written = (await disk_setup.block_backend(guest, new))["node-name"]
    await missed_writes.forget(guest, written)
    await guest.refresh_disks()
    return bool(written == _node_of(new))


async def close_spare_volume(
    pools: Pools, guest: Guest, old: Disk, new: Disk, *, moved: bool
) -> None:
    """Close the volume that the guest does not use. Raises VmError while its Ceph pool is full."""
    # To close an image there, all of QEMU would wait for space, and the guest with it.
    await driver_for(pools, old.pool if moved else new.pool).require_not_full()
    for node in (MIRROR_NODE, SHARING_NODE):
        await hot_plug.delete_block_node(guest, node)
    if moved:
        await hot_plug.delete_blockdevs(guest, new, but=_node_of(new))
    else:
        await hot_plug.delete_block_node(guest, _node_of(new))


async def copy_idle_files(pools: Pools, vm: Vm, pool: str) -> None:
    """Give *pool* the VM's seed, and its snapshots' memory and state files."""
    source, target = driver_for(pools, vm.pool), driver_for(pools, pool)
    needed = sum(snapshot.memory_bytes for snapshot in vm.snapshots)
    await pools.require_space(target.pool, needed, f"the snapshots of {vm.name}", staged=False)
    await target.create_vm(vm.id)
    with files.translate_pool_os_errors(target.pool):
        if any(disk.kind == "seed" for disk in vm.disks):
            await write_seed(target.pool, vm)
        for name in {name for snapshot in vm.snapshots for name in snapshot.saved_files()}:
            with (
                await source.open_file(name) as old,
                await target.open_file(name, create=True) as new,
            ):
                await trio.to_thread.run_sync(memory_file.copy_file, old, new)


def _state_node(file: StateFile, move: str) -> str:
    return block_nodes.LOCKED_FILE_PREFIX + _digest(move + file.name)


async def open_state_files(
    hypervisor: Hypervisor, pools: Pools, guest: Guest, vm: Vm, move: str
) -> None:
    """Open the state files in the new pool of *vm*, unless the move *move* has done so."""
    nodes = await block_nodes.query_block_node_names(guest)
    for file in registry.state_files(vm):
        if file.node in nodes and _state_node(file, move) not in nodes:
            await driver_for(pools, file.pool).prepare_raw(file.file)
            pool = pools.get(file.pool)
            was_direct = (await guest.disk_io()).is_direct and pool.shared
            was_direct = was_direct and not await why_not_direct(pools, pool)
            node = {
                "node-name": _state_node(file, move),
                "cache": {"direct": vm.on_node_loss == "restart" or was_direct},
            }
            async with device_volumes.mapped(pools, [file]):
                node |= state_file_protocol(pools, file)
                await disk_setup.add_node(hypervisor, guest, vm, file.pool, node)


async def switch_state_files(guest: Guest, vm: Vm, move: str) -> None:
    """Swap the files below the state files' nodes, whose names a migration relies on."""
    nodes = await block_nodes.query_block_node_names(guest)
    if options := [
        {"driver": "raw", "node-name": file.node, "file": _state_node(file, move)}
        for file in registry.state_files(vm)
        if file.node in nodes
    ]:
        await guest.execute(
            "blockdev-reopen", {"options": options}, within=overlays.IO_TIMEOUT_SECONDS
        )
