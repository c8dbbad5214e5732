"""The driver of pools that are LVM volume groups: disks, their overlays and their bitmaps."""

from __future__ import annotations

import contextlib
import posixpath
import secrets
from collections.abc import AsyncIterator, Collection
from functools import partial
from pathlib import Path
from typing import Any

import trio

from novacron.errors import NovaCronError
from novacron.pacing import stalls
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Image
from novacron.vm.storage import (
    bitmaps,
    block_jobs,
    block_nodes,
    device_chains,
    direct_io,
    files,
    nbd,
    qcow2,
    qemu_img,
)
from novacron.vm.storage.backup_chains import UNCOPIED
from novacron.vm.storage.bitmaps import Action
from novacron.vm.storage.block_nodes import DISK_TIMEOUT_SECONDS, RunningVm
from novacron.vm.storage.directory import stored_bitmaps
from novacron.vm.storage.directory.merging import marked_overlays, plan_merges
from novacron.vm.storage.directory.stored_bitmaps import run_on_devices
from novacron.vm.storage.disk_faults import DiskFault
from novacron.vm.storage.driver import BackingFile, StagedVolume, VolumeInfo, VolumeOwner
from novacron.vm.storage.images.file_streams import FileSource
from novacron.vm.storage.images.formats import SECTOR_BYTES
from novacron.vm.storage.images.incoming import receive
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.lvm import allocation, chains, disks, remapping, reuse, sizes, stored_files
from novacron.vm.storage.lvm.allocation import Unfinished
from novacron.vm.storage.lvm.disks import Source
from novacron.vm.storage.lvm.group import Device
from novacron.vm.storage.lvm.index import Layout, is_disk
from novacron.vm.storage.lvm.merging import LvMerger, marker_pool
from novacron.vm.storage.lvm.service.messages import Volume as Lv
from novacron.vm.storage.lvm.storage import LvmStorage, is_on_host
from novacron.vm.storage.pool import pool_unavailable_error, publish, sync
from novacron.vm.storage.qemu_img import Progress, Sandbox
from novacron.vm.storage.reuse import ReuseCost, ReusesVolumes
from novacron.vm.storage.table_cache import table_cache_options
from novacron.vm.storage.volumes import (
    Volume,
    check_growth,
    clone_size,
    directory_of,
    round_disk_size,
)

GROW_SECONDS = 8.0


def _is_disk_name(name: str) -> bool:
    return name.endswith(".qcow2") and not name.startswith("images/")


class LvmDriver(LvmStorage):
    def allocated_bytes(self, size_bytes: int) -> int:
        return sizes.lv_bytes(size_bytes)

    async def _create_disk(self, name: str, size_bytes: int, noun: str, **content: Any) -> None:
        """*noun* is what needs the space; *content* is for :func:`disks.fill`."""
        await self._require_room(sizes.lv_bytes(size_bytes), noun)
        async with self._changing(), disks.creating(self._group, name, size_bytes) as lv:
            await disks.fill(self._group, lv, size_bytes, what=f"create {noun}", **content)

    async def create(
        self, name: str, size_bytes: int, first_bytes: bytes = b"", *, exact: bool = False
    ) -> int:
        size_bytes = size_bytes if exact else round_disk_size(size_bytes, "create an empty disk")
        if not first_bytes:
            await self._create_disk(name, size_bytes, "an empty disk")
            return size_bytes
        path = self.pool.new_temp_path()
        try:
            async with self._changing():
                length = direct_io.round_up(len(first_bytes), SECTOR_BYTES)
                await trio.Path(path).write_bytes(first_bytes.ljust(length, b"\0"))
            source = await disks.file_source(path, "raw")
            await self._create_disk(name, size_bytes, "an empty disk", source=source)
        finally:
            await _remove_staged_file(path)
        return size_bytes

    async def create_disk_from_image(
        self,
        name: str,
        image: Image,
        size_bytes: int | None = None,
        progress: Progress | None = None,
    ) -> int:
        size = clone_size(image, size_bytes)
        async with self._reading_image(image) as source:
            noun = f"a disk from image {image.name}"
            await self._create_disk(name, size, noun, source=source, progress=progress)
        return size

    @contextlib.asynccontextmanager
    async def _reading_image(self, image: Image) -> AsyncIterator[Source]:
        file = image_file(image)
        if image.pool == self.pool.name:
            async with self._opened(file) as [device]:
                yield Source(stored_files.node_of(device, image.format), [device.path])
        else:
            path = await self._pools.local_file(image.pool, file)
            yield await disks.file_source(path, image.format)

    async def create_overlay(self, name: str, backing: str, size_bytes: int = 0) -> None:
        backing_bytes = await self._check_overlay(name, backing)
        await self._create_disk(name, size_bytes or backing_bytes, "a new overlay", backing=backing)

    async def _check_overlay(self, name: str, backing: str) -> int:
        """Raise VmError unless *backing* can have this overlay; return the size of its disk."""
        await self._require_present()
        chain, what = await chains.read_chain(self._group, backing), f"an overlay of {backing}"
        if posixpath.dirname(name) != posixpath.dirname(backing):
            raise VmInvalidError(f"cannot create {what}", why=f"{name} belongs to another VM")
        if len(chain) >= (limit := self.max_chain_length):
            raise VmConflictError(
                f"cannot create another overlay of {backing}",
                why=f"the backing chain has {len(chain)} volumes; the limit is {limit}",
                remedy="delete snapshots of the VM, or purge its entries in `novacron trash list`",
            )
        return chains.header_of(chain[0]).size_bytes

    def reuse(self) -> ReusesVolumes:
        return self

    async def cost_of_reuse(self, old: str, size_bytes: int) -> ReuseCost:
        lacking_bytes = sizes.lv_bytes(size_bytes) - (await self._get(old)).size_bytes
        return ReuseCost(reuse.SMALL_BYTES, max(0, lacking_bytes))

    async def create_small_overlay(self, name: str, backing: str, old: str) -> None:
        size_bytes = await self._check_overlay(name, backing)
        async with self._changing():
            await reuse.create_small_overlay(self._group, name, backing, size_bytes, old)

    async def require_idle(self, name: str, what: str) -> None:
        await self._check_idle(await self._get(name), what)

    async def move_overlay(self, name: str, old: str) -> None:
        async with self._changing():
            await reuse.move_overlay(self._group, name, old)

    async def copy_disk_from(
        self,
        name: str,
        source: Volume,
        image: Image | None = None,
        progress: Progress | None = None,
    ) -> None:
        await self.prepare(source.name)
        async with self.mapped(source.name):
            size_bytes = (await self.info(source.name)).size_bytes
            paths = [*(await self.sandbox(source.name)).readable]
            node = chains.tool_node(chains.last_chain(self._group, source.name))
            await self._create_disk(
                name, size_bytes, "a copy of a disk", source=Source(node, paths), progress=progress
            )

    async def publish(self, path: Path, name: str, *, written: bool, replace: bool = False) -> None:
        if is_on_host(name):
            move = partial(publish, self.pool, path, name, written=written, replace=replace)
            await trio.to_thread.run_sync(move)
            return
        if not replace:
            allocation.check_unused(self._group, await self._index(), name)
        unfinished = await self._store(path, name)
        try:
            await self._finish(unfinished, name, replace=replace)
        finally:
            await unfinished.discard()
        await trio.Path(path).unlink()

    async def _finish(self, unfinished: Unfinished, name: str, *, replace: bool = False) -> None:
        lv = await unfinished.publish(name, replace=replace)
        await (chains if is_disk(lv) else stored_files).read_device(self._group, lv)

    async def _store(self, path: Path, name: str, base: Source | None = None) -> Unfinished:
        """Copy a file of this host to a new LV. A disk takes in what it reads from *base*."""
        group, noun = self._group, posixpath.basename(name)
        what, file_bytes = f"store {noun}", (await trio.Path(path).stat()).st_size
        if not _is_disk_name(name):
            lv_bytes = stored_files.DATA_OFFSET + file_bytes
            fill = partial(stored_files.fill, group, path=path)
        elif (header := await disks.read_file_header(path, what)).backing and base is None:
            if header.backing != UNCOPIED and not chains.backing_of(name, header):
                raise VmInvalidError(
                    f"cannot {what}", why=f"it is an overlay of {header.backing!r}"
                )
            lv_bytes = disks.overlay_lv_bytes(header.size_bytes, file_bytes)
            fill = partial(disks.copy_overlay, group, path=path, what=what)
        else:
            # Converted, since other clusters or compressed ones could need more than a full LV.
            source = await disks.file_source(path, "qcow2")
            if base is not None:
                source = Source(source.node | {"backing": base.node}, [path, *base.paths])
            lv_bytes, size_bytes = sizes.lv_bytes(header.size_bytes), header.size_bytes
            fill = partial(disks.fill, group, size_bytes=size_bytes, source=source, what=what)
        await self._require_room(lv_bytes, noun)
        layout: Layout = "qcow2" if _is_disk_name(name) else "file"
        unfinished = await Unfinished.create(group, lv_bytes, layout)
        try:
            await fill(unfinished.lv)
        except BaseException:
            await unfinished.discard()
            raise
        return unfinished

    async def stage(
        self,
        name: str,
        source: FileSource,
        stored_bytes: int,
        *,
        backing: str = "",
        image: Image | None = None,
    ) -> StagedVolume:
        noun, what = posixpath.basename(name), "receive a snapshot's overlay"
        path = (await receive(self._pools, self.pool, source, noun, size=stored_bytes)).path
        try:
            async with contextlib.AsyncExitStack() as stack:
                base = None
                if _is_disk_name(name):
                    await disks.read_file_header(path, what)
                    reference, sandbox = posixpath.basename(backing), Sandbox([], [path])
                    await qemu_img.rebase(
                        path, reference, format="qcow2", what=what, sandbox=sandbox
                    )
                    if image is not None and not backing:
                        base = await stack.enter_async_context(self._reading_image(image))
                unfinished = await self._store(path, name, base)
        finally:
            await _remove_staged_file(path)
        return StagedVolume(partial(self._finish, unfinished, name), unfinished.discard)

    async def resize(self, name: str, size_bytes: int, guest: RunningVm | None = None) -> int:
        what, group = "resize the disk", self._group
        size_bytes = round_disk_size(size_bytes, what)
        async with self._changing(), chains.opened(group, name) as chain:
            top, lv_bytes = chain[0], sizes.lv_bytes(size_bytes)
            # QEMU writes a new size to the header at once, and block_resize would shrink without asking.
            check_growth(chains.header_of(top).size_bytes, size_bytes)
            if guest is None:
                await self._check_idle(top.lv, what)
            if lv_bytes > top.lv.size_bytes:
                await self._require_room(lv_bytes - top.lv.size_bytes, "a larger disk")
                await allocation.grow(group, top.lv, lv_bytes)
            if guest is not None:
                arguments = {"node-name": await self.require_node(guest, name), "size": size_bytes}
                await self.bitmaps(name, guest)  # drops inconsistent ones
                await guest.execute("block_resize", arguments, within=DISK_TIMEOUT_SECONDS)
            else:
                await stored_bitmaps.remove_unusable(run_on_devices, top.path)
                sandbox = Sandbox(chains.paths_of(chain), [top.path])
                await qemu_img.resize_disk_file(
                    chains.tool_name(chain), size_bytes, format="qcow2", what=what, sandbox=sandbox
                )
            await group.in_thread(partial(sync, top.path))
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
        merger = LvMerger(self._pools, self.pool, directory_of(vm_id), owner, progress)
        async with self._changing():
            await merger.run(discarded, delete_only=delete_only)

    async def reconcile(self, vm_id: str, owner: VolumeOwner, written: Collection[str]) -> None:
        """Cancel a leftover merge job, and update the VM's record to the volumes QEMU writes to."""
        if (guest := owner.guest) is None:
            return
        await block_jobs.cancel(guest)
        merger = LvMerger(self._pools, self.pool, directory_of(vm_id), owner, None)
        async with self._changing():
            await merger.reconcile(guest, written)

    async def has_unmerged_overlays(self, vm_id: str, needed: Collection[str]) -> bool:
        if await self.committed_overlays(vm_id):
            return True
        # Mostly all are needed, which is known without mapping any.
        if (await self.vm_volume_names(vm_id)) <= set(needed):
            return False
        return bool(plan_merges(await self.list_vm_volumes(vm_id), needed))

    async def committed_overlays(self, vm_id: str) -> set[str]:
        pool = marker_pool(self.pool)
        return await trio.to_thread.run_sync(marked_overlays, pool, directory_of(vm_id))

    async def info(self, name: str) -> VolumeInfo:
        if is_on_host(name):
            try:
                size_bytes = (await trio.Path(self.pool.path_of(name)).stat()).st_size
            except FileNotFoundError:
                raise files.missing_volume_error(self.pool.name, name) from None
            return VolumeInfo(size_bytes, size_bytes, size_bytes)
        if not is_disk(lv := await self._get(name)):
            _, length = (await stored_files.read_device(self._group, lv)).extent
            return VolumeInfo(length, length, length)
        header = chains.header_of(await chains.read_device(self._group, lv))
        used = await chains.inspect(self._group, lv, qcow2.used_bytes)
        return VolumeInfo(used, used, header.size_bytes, chains.backing_of(name, header))

    async def data_bytes(self, name: str) -> int:
        try:
            return (await self.info(name)).stored_bytes
        except VmNotFoundError:
            return 0

    async def vm_volume_names(self, vm_id: str) -> set[str]:
        return set((await self._index()).disks(directory_of(vm_id)))

    async def list_vm_volumes(self, vm_id: str) -> dict[str, str]:
        await self._require_present()
        return chains.tree_of(await chains.read_devices(self._group, directory_of(vm_id)))

    @contextlib.asynccontextmanager
    async def _opened(self, name: str, *, restoring: bool = False) -> AsyncIterator[list[Device]]:
        """Yield the devices of any volume, and of its backing volumes."""
        if is_disk(lv := await self._get(name)):
            async with chains.opened(self._group, name, restoring=restoring) as chain:
                yield chain
        else:
            async with self._group.opened([lv]):
                yield [await stored_files.read_device(self._group, lv)]

    @contextlib.asynccontextmanager
    async def mapped(self, name: str) -> AsyncIterator[Path]:
        if is_on_host(name):
            yield self.pool.path_of(name)
            return
        async with self._opened(name, restoring=True) as devices:
            yield devices[0].path

    async def prepare(self, name: str, guest: RunningVm | None = None) -> None:
        """Check and claim a volume's chain. It stays mapped for a minute even if nothing opens it."""
        if not is_on_host(name):
            async with self._opened(name):
                pass

    prepare_raw = prepare

    async def is_volume_locked(self, name: str) -> bool:
        lv = (await self._index()).volumes.get(name)
        return lv is not None and await chains.is_locked(self._group, lv)

    @contextlib.asynccontextmanager
    async def _changing_idle(self, name: str, what: str) -> AsyncIterator[Path]:
        """Yield the device of a disk that qemu-img may write to. Its locks miss other hosts."""
        async with self._changing(), self.mapped(name) as path:
            await self._check_idle(await self._group.get(name), what)
            yield path

    async def _check_idle(self, lv: Lv, what: str) -> None:
        if await chains.is_locked(self._group, lv, waiting=True):
            why = "the disk is in use by a running VM"
            raise VmConflictError(f"cannot {what}", why=why, remedy="stop the VM first")

    async def repair_guest(self, guest: RunningVm, fault: DiskFault) -> str:
        """All I/O is direct, and QEMU's descriptors outlast even a new device of the LUN."""
        if why := await self._group.why_locked_out():
            raise pool_unavailable_error(self.pool.name, why, self.status_hint)
        await remapping.reload(self._group, guest.id)
        # A later attempt tries again. If the array is what was full, the guest needs none of this.
        with stalls.move_on_after(GROW_SECONDS), contextlib.suppress(NovaCronError):
            for name, size_bytes in fault.sizes_bytes.items() if fault.is_full else ():
                await disks.make_room(self._group, name, size_bytes)
        return ""

    async def acquire_qemu_image_locks(self, guest: RunningVm, nodes: Collection[str]) -> bool:
        return True  # No other host could see them, or could have held them.

    def blockdev(self, name: str, format: str = "qcow2") -> dict[str, Any]:
        if is_on_host(name):
            return super().blockdev(name, format)
        if (device := self._group.devices.get(name)) is not None and device.header is None:
            return stored_files.node_of(device, format)
        return chains.node_of(chains.last_chain(self._group, name))

    def volume_file_paths(self, name: str) -> list[str]:
        return [str(self.pool.path_of(name))] if is_on_host(name) else []

    async def backing_files(self, name: str) -> list[BackingFile]:
        async with self._opened(name) as chain:
            return [BackingFile(str(device.path), "qcow2", False) for device in chain[1:]]

    async def node_name(self, guest: RunningVm, name: str) -> str | None:
        if is_on_host(name):
            path = self.pool.path_of(name)
        elif (lv := (await self._index()).volumes.get(name)) is None:
            return None
        else:
            path = await chains.inspect(self._group, lv, lambda path: path)
        return (await block_nodes.open_files(guest)).get(block_nodes.file_key(path))

    async def switch_actions(self, guest: RunningVm, current: str, overlay: str) -> list[Action]:
        # QEMU's own node names begin with a character that it refuses from others.
        node, below = f"layer-{secrets.token_hex(8)}", await self.require_node(guest, current)
        async with self._group.opened([await self._group.get(overlay)]) as [path]:
            file = await guest.device_options(str(path))
        options = {"file": file, **device_chains.OPTIONS, **table_cache_options(own_clusters=True)}
        data = {
            "node-name": below,
            "snapshot-file": device_chains.json_name(options),
            "snapshot-node-name": node,
            "format": "qcow2",
            "mode": "existing",
        }
        block_nodes.register_node(guest, node, str(path))
        copies = await bitmaps.overlay_actions(guest, below, node)
        return [{"type": "blockdev-snapshot-sync", "data": data}, *copies]

    async def bitmaps(self, name: str, guest: RunningVm | None = None) -> set[str]:
        if guest is not None:
            return await bitmaps.usable(guest, await self.require_node(guest, name))
        async with self._group.opened([await self._get(name)], claim=False) as [path]:
            with files.translate_pool_os_errors(self.pool):
                return await stored_bitmaps.usable(path)

    async def add_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        if guest is not None:
            await bitmaps.add(guest, await self.require_node(guest, name), bitmap)
            return
        async with self._changing_idle(name, stored_bitmaps.ACTION) as path:
            await stored_bitmaps.add(run_on_devices, path, bitmap)

    async def remove_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        if guest is not None:
            await bitmaps.remove(guest, await self.require_node(guest, name), bitmap)
            return
        async with self._changing_idle(name, stored_bitmaps.ACTION) as path:
            await stored_bitmaps.remove(run_on_devices, path, bitmap)

    async def copy_bitmaps(self, current: str, overlay: str) -> None:
        if not await chains.inspect(self._group, await self._get(current), qcow2.stored_bitmaps):
            return
        async with (
            self._changing_idle(current, stored_bitmaps.ACTION) as source,
            self.mapped(overlay) as target,
        ):
            await stored_bitmaps.remove_unusable(run_on_devices, source)
            await stored_bitmaps.copy(run_on_devices, source, target)

    @contextlib.asynccontextmanager
    async def open_export(self, name: str, bitmap: str = "") -> AsyncIterator[nbd.Export]:
        async with self._opened(name) as chain:
            # A merge would take a lock for a QEMU's. What it frees is not wiped during this block.
            file = device_chains.json_name(device_chains.unlocked(chains.tool_node(chain)))
            sandbox = Sandbox(chains.paths_of(chain), [])
            async with nbd.open_qcow2(
                file, "--read-only", bitmap=bitmap, what="read a disk", sandbox=sandbox
            ) as export:
                yield export


async def _remove_staged_file(path: Path) -> None:
    with trio.CancelScope(shield=True), contextlib.suppress(OSError):
        await trio.Path(path).unlink()
