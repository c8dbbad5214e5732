"""Writes one backup of a VM, incremental wherever a dirty bitmap names an earlier backup."""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from novacron.units import MIB
from novacron.vm.archive.members import image_origins, media_paths, portable_spec
from novacron.vm.backups.index import Backup, Index
from novacron.vm.backups.manifest import ClusterOutline, Manifest, MediaFile
from novacron.vm.backups.qcow2_stream import Qcow2Stream
from novacron.vm.backups.repository import Repository
from novacron.vm.backups.restic import Feed, Send
from novacron.vm.devices.registry import writable_disks
from novacron.vm.spec import Disk, Image, Vm
from novacron.vm.storage import nbd
from novacron.vm.storage.bitmaps import BACKUP_PREFIX
from novacron.vm.storage.block_nodes import RunningVm
from novacron.vm.storage.disk_scan import DiskView, idle_disk
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.checksum import sha256_of
from novacron.vm.storage.pools import Pools

MAX_CHAIN_FILES = 32
"""A restore applies every increment, and no file of a chain is freed before its last backup."""
READ_BYTES: Final = MIB

Progress = Callable[[str, int, int], None]  # a text, the bytes done, and the total


def bitmap_name(target: str, backup_id: str = "") -> str:
    """Return the name of the bitmap of the writes since a backup; without an id, its prefix."""
    return f"{BACKUP_PREFIX}{target}/{backup_id}"


class BackupWriter:
    """*index* lists the VM's earlier backups. With *full*, nothing of them is relied on."""

    def __init__(
        self, pools: Pools, repository: Repository, index: Index, progress: Progress, *, full: bool
    ) -> None:
        self._pools = pools
        self._repository = repository
        self._earlier = [one for one in reversed(index.backups) if not index.missing_files(one)]
        self._progress = progress
        self._full = full
        self._files: dict[str, int] = {}
        self._parents: list[Backup] = []
        self._media: dict[str, MediaFile] = {}
        self._stored_bytes = 0
        self.read_bytes = 0
        self.full_reads: dict[str, str] = {}
        """By disk name, why it was read in full."""

    def _bitmap_of(self, backup: Backup) -> str:
        return bitmap_name(self._repository.name, backup.id)

    def _find_parent(self, disk: Disk, bitmaps: Collection[str]) -> Backup | None:
        tracked = (one for one in self._earlier if self._bitmap_of(one) in bitmaps)
        return next((one for one in tracked if one.chain(disk)), None)

    async def prune_bitmaps(
        self, targets: Collection[str], vm: Vm, guest: RunningVm | None
    ) -> None:
        """Remove the bitmaps of older and failed backups, and those of none of *targets*."""
        others = tuple(bitmap_name(one) for one in targets if one != self._repository.name)
        for disk in writable_disks(vm):
            driver = driver_for(self._pools, disk.pool)
            names = await driver.bitmaps(disk.file, guest)
            if parent := self._find_parent(disk, names):
                names.remove(self._bitmap_of(parent))
            for name in names:
                if name.startswith(BACKUP_PREFIX) and not name.startswith(others):
                    await driver.remove_bitmap(disk.file, name, guest)

    async def store_files(
        self,
        backup: Backup,
        vm: Vm,
        images: Mapping[str, Image],
        views: Mapping[str, DiskView] | None = None,
    ) -> None:
        """Store the disks, ISOs, kernel and initrd. Only a disk with one of *views* may change."""
        sums = {image.file: image.sha256 for image in images.values()}
        paths = await media_paths(self._pools, portable_spec(vm), images, "back up")
        origins = image_origins(vm, images)
        for member, path in paths.items():
            sha256 = sums.get(path.name) or await sha256_of(path, None)
            file = await self._store_media(backup, member, path, sha256[:32])
            origin = dict(origins.get(member, ()))
            self._media[member] = MediaFile(file=file, sha256=sha256, **origin)
        for disk in writable_disks(vm):
            try:
                await self._store_disk(backup, disk, views[disk.id] if views else None)
            except (trio.BrokenResourceError, trio.TooSlowError) as exc:
                raise nbd.server_error(f"reading disk {disk.name} was interrupted") from exc

    async def commit(
        self,
        backup: Backup,
        vm: Vm,
        state: Mapping[str, bytes],
        networks: list[dict[str, Any]],
        cluster: ClusterOutline | None = None,
    ) -> Backup:
        """Store the manifest, and return the finished backup."""
        backup = backup._replace(files=self._files, stored_bytes=self._stored_bytes)
        manifest = Manifest(
            vm=portable_spec(vm),
            disks={disk.name: list(backup.chain(disk)) for disk in writable_disks(vm)},
            media=self._media,
            state={name: base64.b64encode(content).decode() for name, content in state.items()},
            networks=networks,
            cluster=cluster,
        )
        text = manifest.model_dump_json(indent=1)
        await self._repository.commit(backup, text.encode(), self._parents)
        return backup

    def _why_full(self, disk: Disk, parent: Backup | None) -> str:
        if self._full:
            return "a full backup was requested"
        if parent is not None:
            is_long = len(parent.chain(disk)) >= MAX_CHAIN_FILES
            return f"a new chain begins after {MAX_CHAIN_FILES} backups" if is_long else ""
        if any(one.chain(disk) for one in self._earlier):
            return "no dirty bitmap matches a backup, as after a crash or a restore"
        return "this is its first backup"

    async def _store_disk(self, backup: Backup, disk: Disk, view: DiskView | None) -> None:
        view = view or await idle_disk(driver_for(self._pools, disk.pool), disk.file)
        size_bytes, names, open_export = view.size_bytes, await view.bitmaps(), view.open_export
        parent = self._find_parent(disk, names)
        async with contextlib.AsyncExitStack() as stack:
            content = await stack.enter_async_context(open_export(""))
            changes, chain = None, {}
            if (why := self._why_full(disk, parent)) or parent is None:
                self.full_reads[disk.name] = why
            else:
                export = open_export(self._bitmap_of(parent))
                changes, chain = await stack.enter_async_context(export), parent.chain(disk)
                self._parents.append(parent)
                self._files |= chain
            stream = await Qcow2Stream.plan(content, size_bytes, changes, max(chain, default=""))
            feed = partial(stream.write, progress=partial(self._progress, f"storing {disk.name}"))
            await self._store(backup, backup.disk_file(disk, len(chain)), stream.file_bytes, feed)
            self.read_bytes += stream.data_bytes

    async def _store_media(self, backup: Backup, member: str, path: Path, digest: str) -> str:
        for parent in () if self._full else self._earlier[:1]:
            for name, size_bytes in parent.files.items():
                if name.startswith(digest):
                    self._parents.append(parent)
                    self._files[name] = size_bytes
                    return name
        name, size_bytes = f"{digest}.{backup.id}.raw", (await trio.Path(path).stat()).st_size

        async def feed(send: Send) -> None:
            async with await trio.open_file(path, "rb") as file:
                while data := await file.read(READ_BYTES):
                    await send(data)
                    self._progress(f"storing {member}", await file.tell(), size_bytes)

        await self._store(backup, name, size_bytes, feed)
        return name

    async def _store(self, backup: Backup, name: str, size_bytes: int, feed: Feed) -> None:
        added = await self._repository.store(name, size_bytes, feed, backup.file_tags())
        self._stored_bytes += added
        self._files[name] = size_bytes
