"""The driver of pools in Ceph."""

from __future__ import annotations

import contextlib
import json
import os
import posixpath
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

import trio

from novacron.durable import write_atomically
from novacron.pacing import stalls
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage import block_nodes, qcow2, qemu_img
from novacron.vm.storage.bitmaps import Action
from novacron.vm.storage.block_nodes import DISK_TIMEOUT_SECONDS, RunningVm
from novacron.vm.storage.disk_faults import LOST_CACHE, MAX_REPEATS, DiskFault
from novacron.vm.storage.driver import PoolDriver, StagedVolume, VolumeInfo, VolumeOwner
from novacron.vm.storage.files import remove_old_files
from novacron.vm.storage.findings import Caveat, Finding
from novacron.vm.storage.images.file_streams import FileSource
from novacron.vm.storage.images.incoming import receive, writing
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.nbd import DiskReader
from novacron.vm.storage.pool import Pool, Space, pool_unavailable_error, publish
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.qemu_img import Progress
from novacron.vm.storage.rbd import snapshots
from novacron.vm.storage.rbd.blocklist import SHORT_ENTRY_HINT, Blocklist
from novacron.vm.storage.rbd.check import compare
from novacron.vm.storage.rbd.fencing import RbdWriters
from novacron.vm.storage.rbd.index import Entry
from novacron.vm.storage.rbd.server import base_of, server_of
from novacron.vm.storage.rbd.streams import CHUNK_BYTES, RbdFile, RbdReader
from novacron.vm.storage.rbd.trash import RbdTrash
from novacron.vm.storage.volumes import (
    EMPTY_VOLUME_BYTES,
    Volume,
    check_growth,
    clone_size,
    directory_of,
    round_disk_size,
)

DIRECTORY_MARKER: Final = ".directory"
USAGE_TIMEOUT_SECONDS: Final = 5.0
CACHE_SECONDS: Final = 3600.0  # how long an unused copy of an image stays on this host


def _is_seed(name: str) -> bool:
    """A seed follows from the VM's spec, so each node writes its own to the local directory."""
    return name.endswith("/seed.iso")


class RbdDriver(PoolDriver):
    trash = RbdTrash
    status_hint = "run `ceph status`"

    def __init__(self, pools: Pools, pool: Pool) -> None:
        super().__init__(pools, pool)
        self._server = server_of(pool)
        self._index, self._call = self._server.index, self._server.call
        self._snapshots = snapshots.RbdSnapshots(self._server)

    async def probe(self) -> None:
        await self._server.probe()

    async def why_unreachable(self, *, writes: bool) -> str:
        return await self._server.why_unreachable(writes=writes)

    async def repair_guest(self, guest: RunningVm, fault: DiskFault) -> str:
        if why := await self.why_unreachable(writes=True):
            raise pool_unavailable_error(self.pool.name, why, self.status_hint)
        if fault.has_failed_write:
            # librbd reports a failed write-back once, so a repeated flush would succeed.
            for one in await guest.execute("query-named-block-nodes", {"flat": True}):
                if one["drv"] == "rbd" and not (one["ro"] or one["cache"]["direct"]):
                    return LOST_CACHE
        # Ceph waits out other faults. It never lets a blocklisted client in again.
        return "Ceph keeps refusing QEMU's connection" if fault.repeats >= MAX_REPEATS else ""

    def fails_only_to_connect(self) -> bool:
        return not self._server.has_hung

    async def drop_queued_requests(self) -> None:
        await self._server.close()

    async def space(self) -> Space:
        stored, free = await self._server.call_briefly("space")
        return Space(stored + free, free)

    async def require_not_full(self) -> None:
        await self._server.require_not_full()

    async def check(
        self, vms: Sequence[Vm], images: Sequence[Image], twins: Collection[str]
    ) -> list[Finding]:
        return await compare(vms, images, self.pool)

    async def self_test(self) -> Caveat | None:
        await self._server.initialize()
        if not (entries := await Blocklist(self._server).short_entries()):
            return None
        summary = "; ".join(one.summary() for one in entries)
        commands = [one.replace_command() for one in entries]
        return Caveat("pool.short_blocklist_entry", summary, SHORT_ENTRY_HINT, commands)

    def writers(self, vm_id: str) -> RbdWriters:
        return RbdWriters(self._server, vm_id)

    async def write_client_config(
        self, run_directory: Path, grant_access: Callable[[str], Awaitable[None]]
    ) -> None:
        config = run_directory / self.pool.client_config
        text = self._server.client.settings.config_text()
        await trio.to_thread.run_sync(write_atomically, config, text.encode())
        await grant_access(str(config))

    async def clean_up(self) -> None:
        await trio.to_thread.run_sync(remove_old_files, self.pool.images, CACHE_SECONDS)
        await self._index.sweep()

    async def publish(self, path: Path, name: str, *, written: bool, replace: bool = False) -> None:
        is_image = name.startswith("images/")
        if name.endswith(".qcow2"):
            size_bytes = (await trio.to_thread.run_sync(qcow2.read_header, path)).size_bytes
            await self._server.import_disk(
                base_of(name) if is_image else name, str(path), "qcow2", size_bytes
            )
        if is_image or not name.endswith(".qcow2"):
            # Also an image's original bytes: nodes that copy it verify its SHA-256.
            size_bytes = (await trio.Path(path).stat()).st_size
            # qemu-img copies whole sectors.
            async with self._server.new_volume(name, size_bytes + -size_bytes % 512) as entry:
                with self.copying():
                    await qemu_img.copy_into(
                        str(path), "raw", self._server.file_name(entry), "raw", sandbox=None
                    )
                await self._call("resize", entry.image, size_bytes)
        await trio.Path(path).unlink()

    async def fetch_image(self, name: str) -> None:
        await self._pools.check(self.pool)
        with contextlib.suppress(FileNotFoundError):
            await trio.to_thread.run_sync(os.utime, self.pool.path_of(name))
            return
        entry = await self._index.get(name)
        async with self._server.client.connected() as connection, writing(self.pool, name) as file:
            read = partial(connection.call, "read", entry.image, entry.snapshot)
            while data := await read(file.size, CHUNK_BYTES):
                await trio.to_thread.run_sync(file.write, data)
            await trio.to_thread.run_sync(file.finish)
            move = partial(publish, self.pool, file.path, name, written=False, replace=True)
            await trio.to_thread.run_sync(move)

    async def delete_image(self, id: str) -> None:
        await super().delete_image(id)
        await self._server.remove_all(f"images/{id}.")

    async def _require_present(self) -> None:
        await self._pools.require_present([self.pool.name])

    async def _get(self, name: str) -> Entry:
        await self._require_present()
        return await self._index.get(name)

    async def _entries_of(self, vm_id: str) -> dict[str, Entry]:
        await self._require_present()
        return await self._index.list(f"{directory_of(vm_id)}/")

    async def _check_new(self, name: str, what: str, size_bytes: int = EMPTY_VOLUME_BYTES) -> None:
        await self._pools.require_space(self.pool, size_bytes, what, staged=False)
        await self._index.check_unused(name)

    async def create(
        self, name: str, size_bytes: int, first_bytes: bytes = b"", *, exact: bool = False
    ) -> int:
        size_bytes = size_bytes if exact else round_disk_size(size_bytes, "create an empty disk")
        await self._check_new(name, "an empty disk")
        await self._write_volume(name, size_bytes, first_bytes)
        return size_bytes

    async def _write_volume(self, name: str, size_bytes: int, content: bytes) -> None:
        async with self._server.new_volume(name, size_bytes) as entry:
            if content:
                async with self._server.client.connected() as connection:
                    await connection.call("write", entry.image, 0, data=content)
                    await connection.call("resize", entry.image, size_bytes)

    async def create_disk_from_image(
        self,
        name: str,
        image: Image,
        size_bytes: int | None = None,
        progress: Progress | None = None,
    ) -> int:
        size, file = clone_size(image, size_bytes), image_file(image)
        if image.pool == self.pool.name:
            await self._check_new(name, "a new disk")
            base = await self._index.get(base_of(file))
            await self._snapshots.clone(name, base, size, backing=file)
            return size
        path = await self._pools.local_file(image.pool, file)
        needed = (await trio.Path(path).stat()).st_blocks * 512
        await self._check_new(name, f"a copy of image {image.name}", needed)
        await self._server.import_disk(name, str(path), image.format, size, progress)
        return size

    async def create_overlay(self, name: str, backing: str, size_bytes: int = 0) -> None:
        await self._check_new(name, "a snapshot")
        await self._snapshots.create_overlay(name, backing)
        if size_bytes:
            await self.resize(name, size_bytes)

    async def copy_disk_from(
        self,
        name: str,
        source: Volume,
        image: Image | None = None,
        progress: Progress | None = None,
    ) -> None:
        assert source.pool == self.pool.name
        await self._check_new(name, "a copy of a disk")
        await self._snapshots.copy(name, source.name)

    def copying(self) -> contextlib.AbstractContextManager[None]:
        return self._server.copying()

    async def resize(self, name: str, size_bytes: int, guest: RunningVm | None = None) -> int:
        size_bytes = round_disk_size(size_bytes, "resize the disk")
        check_growth((await self.info(name)).size_bytes, size_bytes)
        if guest is None:
            await self._call(
                "resize", (await self._snapshots.make_writable(name)).image, size_bytes
            )
        else:
            arguments = {"node-name": await self.require_node(guest, name), "size": size_bytes}
            await guest.execute("block_resize", arguments, within=DISK_TIMEOUT_SECONDS)
        return size_bytes

    async def merge_unneeded_overlays(
        self,
        vm_id: str,
        owner: VolumeOwner,
        discarded: Collection[str] = (),
        progress: Progress | None = None,
        *,
        delete_only: bool = False,
    ) -> None:
        await self._require_present()
        await self._snapshots.prune(f"{directory_of(vm_id)}/", owner.needed(), discarded)
        if not delete_only:
            await self._snapshots.forget_lost_bitmaps(f"{directory_of(vm_id)}/")
            await self._snapshots.flatten(f"{directory_of(vm_id)}/")

    async def reconcile(self, vm_id: str, owner: VolumeOwner, written: Collection[str]) -> None:
        entries = await self._entries_of(vm_id)
        for name in entries.keys() & written:
            lower = snapshots.backing_of(name, entries[name])
            unsealed = lower in entries and not entries[lower].snapshot
            if unsealed and entries[lower].image == entries[name].image:
                await self._undo_overlay(owner, name, lower)

    async def _undo_overlay(self, owner: VolumeOwner, name: str, lower: str) -> None:
        if owner.guest is not None and lower not in owner.needed():
            await owner.rename(name, lower)
            await self._index.commit({name: None})

    async def has_unmerged_overlays(self, vm_id: str, needed: Collection[str]) -> bool:
        entries = await self._entries_of(vm_id)
        obsolete = snapshots.obsolete_snapshots(snapshots.tree_of(entries), needed)
        return bool(obsolete or await self._snapshots.plan_flattening(entries))

    async def exists(self, name: str) -> bool:
        await self._require_present()
        return await self._index.find(name) is not None

    async def info(self, name: str) -> VolumeInfo:
        entry = await self._get(name)
        backing = snapshots.backing_of(name, entry)
        lower = await self._index.find(backing) if backing else None
        since = lower.snapshot if lower and lower.image == entry.image else ""
        if since and since not in await self._call("snapshots", entry.image):
            since = ""
        size = await self._call("size", entry.image, entry.snapshot)
        used = await self._call("used", entry.image, entry.snapshot, since)
        return VolumeInfo(used, size, size, backing)

    async def chain_bytes(self, name: str) -> int:
        try:
            return await super().chain_bytes(name)
        except VmNotFoundError:
            # A snapshot below it was removed in Ceph, which keeps the blocks that this one needs.
            entry = await self._get(name)
            return int(await self._call("used", entry.image, entry.snapshot, "", True))

    async def used_bytes(self, names: Iterable[str]) -> int:
        total = 0
        for name in names:
            # `vm show` must work while Ceph does not.
            with contextlib.suppress(VmError), stalls.move_on_after(USAGE_TIMEOUT_SECONDS):
                total += (await self.info(name)).used_bytes
        return total

    async def data_bytes(self, name: str) -> int:
        return await self.used_bytes([name])

    async def delete(self, name: str) -> None:
        await self._require_present()
        await (super().delete(name) if _is_seed(name) else self._index.commit({name: None}))

    async def rename_file(self, name: str, target: str) -> None:
        await self._require_present()
        if name != target and (entry := await self._index.find(name)):
            await self._index.commit({name: None, target: entry})

    async def list_vm_volumes(self, vm_id: str) -> dict[str, str]:
        return snapshots.tree_of(await self._entries_of(vm_id))

    async def vms_using_image(self, name: str) -> list[str]:
        await self._require_present()
        entries = await self._index.list("machines/") | await self._index.list("trash/")
        return sorted({key.split("/")[1] for key, one in entries.items() if one.backing == name})

    async def create_vm(self, vm_id: str) -> None:
        await self._require_present()
        await self._index.commit({f"{directory_of(vm_id)}/{DIRECTORY_MARKER}": Entry()})

    async def has_vm_directory(self, vm_id: str) -> bool:
        return bool(await self._entries_of(vm_id))

    async def delete_vm(self, vm_id: str) -> None:
        await super().delete_vm(vm_id)
        await self._server.remove_all(f"{directory_of(vm_id)}/")
        await self._remove_keys(f"writers/{vm_id}/")

    async def delete_empty_vm_directory(self, vm_id: str) -> None:
        if not any(entry.image for entry in (await self._entries_of(vm_id)).values()):
            await self.delete_vm(vm_id)

    async def _remove_keys(self, prefix: str) -> None:
        if keys := await self._call("keys", prefix):
            await self._call("update", dict.fromkeys(keys))

    async def read_records(self, vm_id: str) -> dict[str, bytes]:
        await self._require_present()
        found = await self._server.call_briefly("keys", f"records/{vm_id}/")
        return {posixpath.basename(key): text.encode() for key, text in found.items()}

    async def write_record(self, vm_id: str, node: str, content: bytes) -> None:
        await self._require_present()
        await self._server.call_briefly("update", {f"records/{vm_id}/{node}": content.decode()})

    async def delete_records(self, vm_id: str, node: str | None = None) -> None:
        if nodes := [one for one in await self.read_records(vm_id) if node in (None, one)]:
            keys = (f"records/{vm_id}/{one}" for one in nodes)
            await self._server.call_briefly("update", dict.fromkeys(keys))

    async def prepare(self, name: str, guest: RunningVm | None = None) -> None:
        if not _is_seed(name):
            await self._get(name)

    prepare_raw = prepare

    async def prepare_writing(self, name: str) -> None:
        await self._require_present()
        await self._snapshots.make_writable(name)

    async def is_volume_locked(self, name: str) -> bool:
        entry = await self._get(name)
        return not entry.snapshot and bool(await self._call("watchers", [entry.image]))

    async def acquire_qemu_image_locks(self, guest: RunningVm, nodes: Collection[str]) -> bool:
        return True  # RBD's lock only makes writers take turns; the blocklist keeps them out.

    def blockdev(self, name: str, format: str = "qcow2") -> dict[str, Any]:
        if _is_seed(name):
            return super().blockdev(name, format)
        return self._server.blockdev(self._index.cached[name])

    def vm_blockdev(self, name: str, format: str) -> dict[str, Any]:
        node = self.blockdev(name, format)
        if not _is_seed(name):
            node["file"]["conf"] = self.pool.client_config
        return node

    def volume_file_paths(self, name: str) -> list[str]:
        return []

    async def node_name(self, guest: RunningVm, name: str) -> str | None:
        if (entry := await self._get(name)).snapshot:
            return None
        parents = {child: node for node, child in (await block_nodes.children(guest)).items()}
        for one in await guest.execute("query-named-block-nodes", {"flat": True}):
            if one["drv"] == "rbd" and json.dumps(entry.image) in one["file"]:
                return parents.get(one["node-name"])
        return None

    async def switch_actions(self, guest: RunningVm, current: str, overlay: str) -> list[Action]:
        await self._snapshots.seal(overlay, opened=True)
        return []

    async def bitmaps(self, name: str, guest: RunningVm | None = None) -> set[str]:
        return await self._snapshots.usable_bitmaps(await self._get(name))

    async def list_vm_bitmaps(self, vm_id: str) -> dict[str, set[str]]:
        return {name: set(one.bitmaps) for name, one in (await self._entries_of(vm_id)).items()}

    async def add_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        await self._snapshots.add_bitmap(name, bitmap)

    async def remove_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        await self._snapshots.remove_bitmap(name, bitmap)

    async def copy_bitmaps(self, current: str, overlay: str) -> None:
        await self._snapshots.seal(overlay)

    @contextlib.asynccontextmanager
    async def open_export(self, name: str, bitmap: str = "") -> AsyncIterator[DiskReader]:
        entry = await self._get(name)
        if bitmap and not entry.bitmaps.get(bitmap):
            raise VmConflictError(f"cannot read the changes of {name}", why=f"{bitmap} was removed")
        since = entry.bitmaps.get(bitmap, "")
        ancestors = await self._call("ancestors", entry.image, entry.snapshot)
        async with self._server.client.connected() as connection:
            yield RbdReader(connection, entry, since)
        # The reader has no watch, so a snapshot or a parent that is removed under it reads as zeros.
        await self._snapshots.require_existing(entry.image, entry.snapshot, since)
        if await self._call("ancestors", entry.image, entry.snapshot) != ancestors:
            raise VmConflictError(
                f"cannot read {name} in pool {self.pool.name}",
                why=f"RBD image {entry.image} or a parent of it was flattened while it was read",
                remedy="try again",
            )

    async def export_basis(self, name: str) -> tuple[str, ...]:
        entry = await self._get(name)
        await self._snapshots.require_existing(entry.image, entry.snapshot)
        return tuple(await self._call("ancestors", entry.image, entry.snapshot))

    async def stage(
        self,
        name: str,
        source: FileSource,
        stored_bytes: int,
        *,
        backing: str = "",
        image: Image | None = None,
    ) -> StagedVolume:
        """The stored bytes of an RBD volume are its whole content, so it needs no *backing*."""
        path = (await receive(self._pools, self.pool, source, name, size=stored_bytes)).path
        return StagedVolume(
            partial(self._server.import_disk, name, str(path), "raw", stored_bytes),
            partial(trio.Path(path).unlink, missing_ok=True),
        )

    async def open_file(self, name: str, *, create: bool = False) -> BinaryIO:
        if name.startswith("images/"):
            # The transport sends images from a file descriptor.
            await self._pools.local_file(self.pool.name, name)
            return await super().open_file(name)
        if create:
            await self._check_new(name, "a state file")
            await self._write_volume(name, 0, b"")
        entry = await self._get(name)
        return cast(BinaryIO, RbdFile(await self._server.client.connect(), entry))

    async def read_file(self, name: str) -> bytes:
        entry = await self._get(name)
        size_bytes = await self._call("size", entry.image, entry.snapshot)
        return bytes(await self._call("read", entry.image, entry.snapshot, 0, size_bytes))

    async def read_range(self, name: str, offset: int, length: int) -> bytes:
        entry = await self._get(name)
        return bytes(await self._call("read", entry.image, entry.snapshot, offset, length))

    async def read_settled_file(self, name: str) -> bytes:
        """A state file is one RADOS object, which is read whole."""
        return await self.read_file(name)

    async def write_file(self, name: str, content: bytes) -> None:
        await self._require_present()
        await self._write_volume(name, len(content), content)
