"""Point-in-time views of a VM's disks, readable while the guest keeps running.

Before the guest overwrites a block, QEMU saves the old one in a scratch file beside the disk
("fleecing"), so the guest never waits for the reader. A persistent dirty bitmap named after the
checkpoint tracks later writes. A VM with a disk in a pool without ``thin_overlays`` gets
``bounded_views`` instead.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import AsyncIterator, Collection, Sequence
from functools import partial
from typing import Any, Final

import trio

from novacron.files.hung_mounts import run_or_abandon
from novacron.record import Record
from novacron.system.unix_sockets import connect
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import bounded_views, mirroring, scratch
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS, POLL_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import bitmaps, block_nodes, files, nbd, qemu_img, volumes
from novacron.vm.storage.disk_scan import HoleFinder
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.nbd import DiskReader
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.table_cache import CLUSTER_BYTES

NODE_PREFIX: Final = "past-"  # also the prefix of jobs and exports
CHANGED_BITMAP: Final = "changed"
ACTION: Final = "take a point-in-time view of a disk"


class DiskView(Record):
    """A point-in-time NBD export of one disk."""

    export: DiskReader
    size_bytes: int
    tracked: bool
    """Whether the extents of *export* show changed blocks; otherwise they show allocation."""
    holes: HoleFinder | None = None  # if it is tracked


def data_disks(vm: Vm) -> list[Disk]:
    """Return the VM's disks except ISOs and the cloud-init seed."""
    return writable_disks(vm)


def has_bounded_views(pools: Pools, vm: Vm) -> bool:
    """Never raises, so that a view is released also after one of its pools was given up."""
    known = pools.configured()
    used = (known[disk.pool] for disk in data_disks(vm) if disk.pool in known)
    return not all(pool.capabilities.thin_overlays for pool in used)


async def fingerprint(pools: Pools, vm: Vm, epoch: str = "") -> str:
    """Return the checkpoint of a stopped VM, which changes on any write.

    Its disks are not locked, so no bitmap can be added. The checkpoint names an earlier one instead.
    Only a file shows that it was written: for other volumes, the caller's *epoch* must change.
    """
    found: list[tuple[str | int, ...]] = []
    names: set[str] = set()
    for disk in data_disks(vm):
        if epoch:
            found.append((disk.id, disk.file, epoch))
        else:
            status = await run_or_abandon(pools.get(disk.pool).path_of(disk.file).stat)
            found.append((disk.id, disk.file, status.st_ino, status.st_size, status.st_ctime_ns))
        names |= await driver_for(pools, disk.pool).bitmaps(disk.file)
    digest = hashlib.sha256(repr(found).encode()).hexdigest()[:32]
    name = min((one for one in names if one.startswith(bitmaps.REPLICA_PREFIX)), default="")
    return f"{name.removeprefix(bitmaps.REPLICA_PREFIX)}+{digest}" if name else digest


def _bitmap_name(checkpoint: str) -> str:
    return bitmaps.REPLICA_PREFIX + checkpoint.partition("+")[0]


@contextlib.asynccontextmanager
async def open_stopped(
    pools: Pools, vm: Vm, earlier: str, known: Collection[str]
) -> AsyncIterator[Sequence[DiskView]]:
    """Open read-only views of a stopped VM's disks; the arguments are as for :func:`open_running`.

    Takes no lock, so the VM can start at any time: the data is valid only if :func:`fingerprint` is
    unchanged afterwards.
    """
    async with contextlib.AsyncExitStack() as stack:
        views = []
        for disk in data_disks(vm):
            driver, bitmap = driver_for(pools, disk.pool), _bitmap_name(earlier)
            await driver.prepare(disk.file)
            tracked = disk.id in known and bitmap in await driver.bitmaps(disk.file)
            opened = driver.open_export(disk.file, bitmap if tracked else "")
            export = await stack.enter_async_context(opened)
            holes = HoleFinder(stack, partial(driver.open_export, disk.file)) if tracked else None
            views.append(DiskView(export, disk.size_bytes, tracked, holes))
        yield views


@contextlib.asynccontextmanager
async def open_running(
    pools: Pools,
    hypervisor: Hypervisor,
    vm: Vm,
    guest: Guest,
    checkpoint: str,
    earlier: str,
    known: Collection[str],
    *,
    freeze: bool,
) -> AsyncIterator[Sequence[DiskView]]:
    """Open point-in-time views of a running VM's disks.

    Always call :func:`release` afterwards, before any other disk operation.

    Args:
      checkpoint: A new name for this point in time.
      earlier: A previous checkpoint, from which the reader has the disks with the ids *known*.
      freeze: Whether to freeze the file systems through the guest agent, if there is one.
    """
    disks = data_disks(vm)
    if has_bounded_views(pools, vm):
        async with _open_bounded(pools, guest, disks, checkpoint, earlier, known, freeze) as opened:
            yield opened
        return
    # Before any scratch file is open: looking a node up is slow while QEMU has a new file.
    nodes = [await driver_for(pools, disk.pool).node_name(guest, disk.file) for disk in disks]
    actions, tracked = [], set()
    for disk, node in zip(disks, nodes, strict=True):
        if node is None:
            raise VmConflictError(
                f"cannot {ACTION}",
                why=f"the QEMU of {vm.name} does not have {disk.name} open",
                remedy=f"novacron vm restart {vm.name}",
            )
        if await _prune_bitmaps(guest, node, but=earlier) and disk.id in known:
            tracked.add(disk.id)
        await _add_scratch_file(pools, hypervisor, guest, disk, node)
        actions += _backup_actions(disk, node, earlier if disk.id in tracked else "")
    async with guest.frozen(is_wanted=freeze):
        for node in filter(None, nodes):
            await bitmaps.add(guest, node, _bitmap_name(checkpoint))
        await guest.execute("transaction", {"actions": actions}, within=IO_TIMEOUT_SECONDS)
    await guest.refresh_disks()
    if disks:
        await mirroring.export(guest, {})
    async with contextlib.AsyncExitStack() as stack:
        views = []
        for disk in disks:
            name, changes = _scratch_node_name(disk), disk.id in tracked
            one = {
                "type": "nbd",
                "id": name,
                "node-name": name,
                "bitmaps": [CHANGED_BITMAP] * changes,
            }
            await guest.execute("block-export-add", one, within=IO_TIMEOUT_SECONDS)
            context = nbd.BITMAP + CHANGED_BITMAP if changes else nbd.ALLOCATION
            export = await stack.enter_async_context(_connected(guest, name, context))
            content = partial(_connected, guest, name, nbd.ALLOCATION)
            holes = HoleFinder(stack, content) if changes else None
            views.append(DiskView(export, disk.size_bytes, changes, holes))
        yield views


@contextlib.asynccontextmanager
async def _open_bounded(
    pools: Pools,
    guest: Guest,
    disks: Sequence[Disk],
    checkpoint: str,
    earlier: str,
    known: Collection[str],
    freeze: bool,
) -> AsyncIterator[Sequence[DiskView]]:
    bounded = await bounded_views.prepare(pools, guest, "replica", disks)
    usable = [await _prune_bitmaps(guest, view.node, but=earlier) for view in bounded]
    async with (
        guest.frozen(is_wanted=freeze),
        bounded_views.one_instant(guest, bounded),
    ):
        for view in bounded:
            await bitmaps.add(guest, view.node, _bitmap_name(checkpoint))
            await bounded_views.begin(view)
    await guest.refresh_disks()
    async with contextlib.AsyncExitStack() as stack:
        views = []
        for view, has_bitmap in zip(bounded, usable, strict=True):
            tracked = has_bitmap and view.disk.id in known
            opened = view.connected(_bitmap_name(earlier) if tracked else "")
            export = await stack.enter_async_context(opened)
            holes = HoleFinder(stack, view.open_export) if tracked else None
            views.append(DiskView(export, view.disk.size_bytes, tracked, holes))
        try:
            yield views
        except Exception:
            for view in bounded:
                await view.check_scratch(pools)
            raise


@contextlib.asynccontextmanager
async def _connected(guest: Guest, name: str, context: str) -> AsyncIterator[nbd.Export]:
    async with await connect(guest.directory / mirroring.SOCKET) as stream:
        yield await nbd.Export.open(stream, name, context)


async def release(pools: Pools, vm: Vm, guest: Guest | None) -> None:
    """Remove the jobs, nodes and scratch files of :func:`open_running`, even after a crash."""
    if guest is not None:
        if has_bounded_views(pools, vm):
            await bounded_views.release(guest, "replica")
        nodes = await block_nodes.query_block_node_names(guest)
        if names := [node for node in nodes if node.startswith(NODE_PREFIX)]:
            await mirroring.close_exports(guest)
            while jobs := {job["id"] for job in await guest.execute("query-jobs")} & set(names):
                for job in jobs:
                    with contextlib.suppress(QmpError):
                        await guest.execute("job-cancel", {"id": job}, within=IO_TIMEOUT_SECONDS)
                await trio.sleep(POLL_SECONDS / 10)
            for name in names:
                await guest.execute("blockdev-del", {"node-name": name}, within=IO_TIMEOUT_SECONDS)
            await block_nodes.close_unused_files(guest)
            await guest.refresh_disks()
    for disk in data_disks(vm):
        await trio.Path(pools.get(disk.pool).path_of(_scratch_file_path(disk))).unlink(
            missing_ok=True
        )


def _scratch_node_name(disk: Disk) -> str:
    """Return the QEMU block node name of a disk's copy-before-write scratch file."""
    return f"{NODE_PREFIX}{disk.slot}"


def _scratch_file_path(disk: Disk) -> str:
    """Return the path of the file that saves a disk's old blocks during a backup."""
    return f"{disk.file}.scratch"


async def _prune_bitmaps(guest: Guest, node: str, but: str) -> bool:
    """Remove the dirty bitmaps of all checkpoints except *but*; return whether that one is usable."""
    names = await bitmaps.usable(guest, node)
    for name in names - {_bitmap_name(but)}:
        if name.startswith(bitmaps.REPLICA_PREFIX):
            await bitmaps.remove(guest, node, name)
    return _bitmap_name(but) in names


async def require_scratch_space(pools: Pools, vm: Vm) -> None:
    """Raise VmCapacityError if a pool has no room for the scratch files of a running VM."""
    names = {disk.pool for disk in data_disks(vm)}
    for name in (
        [scratch.scratch_pool(pools).name] if has_bounded_views(pools, vm) else sorted(names)
    ):
        what = f"the copy-before-write scratch file of {vm.name}"
        await pools.require_space(pools.get(name), volumes.EMPTY_VOLUME_BYTES, what)


async def _add_scratch_file(
    pools: Pools, hypervisor: Hypervisor, guest: Guest, disk: Disk, node: str
) -> None:
    """Create the file that saves *disk*'s old blocks before the guest overwrites them; attach it."""
    pool = pools.get(disk.pool)
    async with files.creating(pool, _scratch_file_path(disk), replace=True) as new:
        await qemu_img.create(new, disk.size_bytes, what=ACTION)
    path = str(pool.path_of(_scratch_file_path(disk)))
    await hypervisor.grant_access(path)
    scratch = {
        "driver": "qcow2",
        "node-name": _scratch_node_name(disk),
        "backing": node,
        "cache": {"no-flush": True},
        # With slices of its tables, a pass over a large disk takes sixteen times the lookups.
        "l2-cache-entry-size": CLUSTER_BYTES,
        "file": {"driver": "file", "filename": path, **await guest.passed_files.options(path)},
    }
    await guest.execute("blockdev-add", scratch, within=IO_TIMEOUT_SECONDS)


def _backup_actions(disk: Disk, node: str, earlier: str) -> list[dict[str, Any]]:
    """Return the QMP transaction actions that start copy-before-write."""
    name = _scratch_node_name(disk)
    backup = {"job-id": name, "device": node, "target": name, "sync": "none"}
    # The backup comes first: from there on the disk takes no writes until the transaction ends.
    actions: list[tuple[str, dict[str, Any]]] = [
        ("blockdev-backup", backup | {"filter-node-name": f"saving-{disk.slot}"}),
    ]
    if earlier:
        # Export a copy: the earlier bitmap keeps tracking in case the reader fails.
        source = {"node": node, "name": _bitmap_name(earlier)}
        actions += [
            ("block-dirty-bitmap-add", {"node": name, "name": CHANGED_BITMAP, "disabled": True}),
            (
                "block-dirty-bitmap-merge",
                {"node": name, "target": CHANGED_BITMAP, "bitmaps": [source]},
            ),
        ]
    return [{"type": kind, "data": data} for kind, data in actions]
