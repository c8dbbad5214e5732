"""The driver of pools that are directories. A volume's name is its file's path below the pool."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import secrets
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import trio

from novacron.durable import fsync_directory
from novacron.files.hung_mounts import run_or_abandon
from novacron.system import presence
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.spec import Disk, Image, Vm
from novacron.vm.storage import (
    bitmaps,
    block_jobs,
    block_nodes,
    files,
    nbd,
    qcow2,
    qemu_img,
    whole_tables,
)
from novacron.vm.storage.bitmaps import Action
from novacron.vm.storage.block_nodes import DISK_TIMEOUT_SECONDS, RunningVm
from novacron.vm.storage.directory import (
    chains,
    image_locks,
    late_writes,
    merging,
    reachability,
    rebasing,
    records,
    reopening,
    stored_bitmaps,
)
from novacron.vm.storage.directory.check import compare
from novacron.vm.storage.directory.fence import DirectoryFence
from novacron.vm.storage.directory.trash import DirectoryTrash
from novacron.vm.storage.disk_faults import DiskFault
from novacron.vm.storage.driver import (
    BackingFile,
    CopyTarget,
    StagedVolume,
    VolumeInfo,
    VolumeOwner,
)
from novacron.vm.storage.findings import Finding
from novacron.vm.storage.images import extents
from novacron.vm.storage.images.file_streams import FileSource
from novacron.vm.storage.images.incoming import receive
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import DIRECTORY_MODE, pool_unavailable_error, publish, sync
from novacron.vm.storage.pools import FileSystemStorage
from novacron.vm.storage.qcow2_driver import Qcow2Driver
from novacron.vm.storage.qemu_img import Progress, Sandbox
from novacron.vm.storage.table_cache import table_cache_options
from novacron.vm.storage.volumes import (
    EMPTY_VOLUME_BYTES,
    Volume,
    check_growth,
    clone_size,
    directory_of,
    round_disk_size,
)


class DirectoryDriver(FileSystemStorage, Qcow2Driver):
    trash = DirectoryTrash
    max_chain_length = 300  # QEMU's memory, open files and replies all grow with the chain.

    async def check(
        self, vms: Sequence[Vm], images: Sequence[Image], twins: Collection[str]
    ) -> list[Finding]:
        return await self._pools.in_thread(self.pool, partial(compare, vms, images, twins=twins))

    async def why_unreachable(self, *, writes: bool) -> str:
        ask = partial(reachability.why_unreachable, self.pool, writes=writes)
        # A thread that hangs must not use up those of the node.
        own_thread = trio.CapacityLimiter(1)
        with files.translate_pool_os_errors(self.pool):
            return await trio.to_thread.run_sync(ask, abandon_on_cancel=True, limiter=own_thread)

    async def repair_guest(self, guest: RunningVm, fault: DiskFault) -> str:
        await self._pools.require_present([self.pool.name])
        why = await self.why_unreachable(writes=True)
        for name in fault.sizes_bytes:
            why = why or await run_or_abandon(reachability.why_unusable, self.pool.path_of(name))
        if why:
            raise pool_unavailable_error(self.pool.name, why, self.status_hint)
        is_locked = partial(image_locks.is_locked, self._pools, self.pool)
        return await reopening.repair(guest, self.pool, fault, is_locked)

    def host_fence(self) -> DirectoryFence:
        return DirectoryFence(self._pools, self.pool)

    async def save_state(
        self, vm_id: str, name: str, content: bytes, confirm: Callable[[], None]
    ) -> None:
        async with self._changing():
            await late_writes.replace_content(self.pool, vm_id, name, content, confirm)

    async def prepare_home(self, vm: Vm, write_seed: Callable[[], Awaitable[object]]) -> None:
        """The VM's directory is in the pool, and has had its seed since it was created."""

    async def write_client_config(
        self, run_directory: Path, grant_access: Callable[[str], Awaitable[None]]
    ) -> None:
        """QEMU needs no key, and its exit leaves nothing to release."""

    async def publish(self, path: Path, name: str, *, written: bool, replace: bool = False) -> None:
        move = partial(publish, self.pool, path, name, written=written, replace=replace)
        await trio.to_thread.run_sync(move)

    @contextlib.asynccontextmanager
    async def _creating_volume_file(
        self, name: str, size_bytes: int, what: str
    ) -> AsyncIterator[Path]:
        """Check for space, and yield a temporary path that becomes the volume on success."""
        await self._pools.require_space(self.pool, size_bytes, what)
        async with self._changing(), files.creating(self.pool, name) as path:
            yield path

    def scratch(self, size_bytes: int) -> contextlib.AbstractAsyncContextManager[Path]:
        return files.scratch(self._pools, self.pool, size_bytes)

    async def create(
        self, name: str, size_bytes: int, first_bytes: bytes = b"", *, exact: bool = False
    ) -> int:
        what = "create an empty disk"
        size_bytes = size_bytes if exact else round_disk_size(size_bytes, what)
        async with self._creating_volume_file(name, EMPTY_VOLUME_BYTES, "an empty disk") as path:
            if first_bytes:
                raw = path.with_suffix(".raw")
                async with await trio.open_file(raw, "wb") as file:
                    await file.write(first_bytes)
                    await file.truncate(size_bytes)
                sandbox = Sandbox.around(self.pool, path)
                await qemu_img.convert(raw, path, format="raw", what=what, sandbox=sandbox)
            else:
                await qemu_img.create(path, size_bytes, what=what)
        return size_bytes

    async def create_disk_from_image(
        self,
        name: str,
        image: Image,
        size_bytes: int | None = None,
        progress: Progress | None = None,
    ) -> int:
        what = f"create a disk from image {image.name}"
        size = clone_size(image, size_bytes)
        if image.pool == self.pool.name:
            backing = chains.backing_reference(name, image_file(image))
            async with self._creating_volume_file(name, EMPTY_VOLUME_BYTES, "a new disk") as path:
                await qemu_img.create(path, size, backing=backing, format=image.format, what=what)
            return size
        # A file must not depend on another pool, which may be unavailable.
        source = await self._image_file_path(image)
        needed = await run_or_abandon(extents.data_bytes, source)
        async with self._creating_volume_file(
            name, needed, f"a copy of image {image.name}"
        ) as path:
            sandbox = Sandbox([source], [path.parent])
            await qemu_img.convert(
                source, path, format=image.format, what=what, progress=progress, sandbox=sandbox
            )
            if size > image.size_bytes:
                await qemu_img.resize_disk_file(
                    path, size, format="qcow2", what=what, sandbox=sandbox
                )
        return size

    async def _image_file_path(self, image: Image) -> Path:
        return await self._pools.local_file(image.pool, image_file(image))

    async def create_overlay(self, name: str, backing: str, size_bytes: int = 0) -> None:
        async with self._creating_volume_file(name, EMPTY_VOLUME_BYTES, "a new overlay") as path:
            links = await run_or_abandon(chains.read_chain, self.pool, backing)
            if len(links) >= (limit := self.max_chain_length):
                raise VmConflictError(
                    f"cannot create another overlay of {backing}",
                    why=f"the backing chain has {len(links)} files; the limit is {limit}",
                    remedy="delete snapshots of the VM, or purge its entries in `novacron trash list`",
                )
            await qemu_img.create(
                path,
                size_bytes or links[0].header.size_bytes,
                backing=chains.backing_reference(name, backing),
                format="qcow2",
                what="create an overlay",
            )

    async def copy_disk_from(
        self,
        name: str,
        source: Volume,
        image: Image | None = None,
        progress: Progress | None = None,
    ) -> None:
        """Copy a disk volume from any pool to the new volume *name* in this pool."""
        what, origin = "copy a disk", self._pools.get(source.pool)
        await self._pools.require_present([origin.name])
        links = await merging.prepare_chain(origin, source.name)
        names = [link.name for link in links]
        base = chains.resolve_backing(names[-1], links[-1].header.backing)
        if image and source.pool == self.pool.name == image.pool and base == image_file(image):
            size = await files.used_bytes(origin, names)
            async with self._creating_volume_file(name, size, "a copy of a disk") as path:
                size, backing = links[0].header.size_bytes, f"../../{source.name}"
                await qemu_img.create(path, size, backing=backing, format="qcow2", what=what)
                await rebasing.drop_backing_files(
                    path,
                    len(links),
                    f"../../{base}",
                    format=image.format,
                    what=what,
                    progress=progress,
                    sandbox=Sandbox.of_volume(origin, source.name, path.parent),
                )
            return
        size = await files.used_bytes(origin, [*names, base] if base else names)
        async with self._creating_volume_file(name, size, "a copy of a disk") as path:
            await qemu_img.convert(
                origin.path_of(source.name),
                path,
                format="qcow2",
                what=what,
                progress=progress,
                sandbox=Sandbox.of_volume(origin, source.name, path.parent),
            )

    async def sandbox(self, name: str, *written: Path) -> Sandbox:
        return Sandbox.of_volume(self.pool, name, *written)

    async def copy_source_node(self, name: str) -> dict[str, Any]:
        node = self.blockdev(name) | await whole_tables.options_of(self.pool.path_of(name))
        _spell_out_chain(node, await self.backing_files(name))
        return node

    @contextlib.asynccontextmanager
    async def filling(self, name: str) -> AsyncIterator[CopyTarget]:
        path = self.pool.path_of(name)
        node = self.blockdev(name) | await whole_tables.options_of(path)
        # QEMU would flush three times for each new table of a file that a crash discards anyway.
        async with files.synced_after(self.pool, name):
            yield CopyTarget(node, path, "unsafe")

    async def _copy_source(self, name: str) -> tuple[str, int]:
        links = await merging.prepare_chain(self.pool, name)
        names = [link.name for link in links]
        base = chains.resolve_backing(names[-1], links[-1].header.backing)
        size = await files.used_bytes(self.pool, [*names, base] if base else names)
        return await whole_tables.name_of(self.pool.path_of(name)), size

    async def resize(self, name: str, size_bytes: int, guest: RunningVm | None = None) -> int:
        what, path = "resize the disk", self.pool.path_of(name)
        size_bytes = round_disk_size(size_bytes, what)
        async with self._changing():
            # QEMU writes a new size to the header at once, and block_resize would shrink without asking.
            check_growth((await self.info(name)).size_bytes, size_bytes)
            if guest is not None:
                arguments = {
                    "node-name": await self.require_node(guest, name),
                    "size": size_bytes,
                }
                await self.bitmaps(name, guest)  # drops inconsistent ones
                await guest.execute("block_resize", arguments, within=DISK_TIMEOUT_SECONDS)
            else:
                await merging.prepare_chain(self.pool, name)
                await stored_bitmaps.remove_unusable(self._run_qemu_img, path)
                sandbox = Sandbox.around(self.pool, path)
                await qemu_img.resize_disk_file(
                    path, size_bytes, format="qcow2", what=what, sandbox=sandbox
                )
            await trio.to_thread.run_sync(sync, path)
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
        merger = merging.OverlayMerger(self._pools, self.pool, directory_of(vm_id), owner, progress)
        async with self._changing():
            await merger.run(discarded, delete_only=delete_only)

    async def reconcile(self, vm_id: str, owner: VolumeOwner, written: Collection[str]) -> None:
        """Cancel a leftover merge job, and update the VM's record to the files QEMU writes to."""
        if (guest := owner.guest) is None:
            return
        await block_jobs.cancel(guest)
        merger = merging.OverlayMerger(self._pools, self.pool, directory_of(vm_id), owner, None)
        async with self._changing():
            await merger.reconcile(guest, written)

    async def has_unmerged_overlays(self, vm_id: str, needed: Collection[str]) -> bool:
        tree = await self.list_vm_volumes(vm_id)
        return bool(await self.committed_overlays(vm_id) or merging.plan_merges(tree, needed))

    async def committed_overlays(self, vm_id: str) -> set[str]:
        return await run_or_abandon(merging.marked_overlays, self.pool, directory_of(vm_id))

    async def info(self, name: str) -> VolumeInfo:
        def read_volume_info() -> VolumeInfo:
            path = self.pool.path_of(name)
            status = path.stat()
            used, stored = status.st_blocks * 512, status.st_size
            if path.suffix != ".qcow2":
                return VolumeInfo(used, stored, stored)
            header = qcow2.read_header(path)
            return VolumeInfo(
                used, stored, header.size_bytes, chains.resolve_backing(name, header.backing)
            )

        try:
            return await run_or_abandon(read_volume_info)
        except FileNotFoundError:
            raise files.missing_volume_error(self.pool.name, name) from None

    async def used_bytes(self, names: Iterable[str]) -> int:
        return await files.used_bytes(self.pool, names)

    async def merged_bytes(self, disk: Disk, below: Sequence[str]) -> int:
        *overlays, lowest = map(self.pool.path_of, (disk.file, *below))

        def measure_growth() -> int:
            return sum(qcow2.growth_bytes(overlay, lowest, overwrite=False) for overlay in overlays)

        with files.translate_pool_os_errors(self.pool):
            growth_bytes = await trio.to_thread.run_sync(measure_growth, abandon_on_cancel=True)
        return await self.used_bytes(below[-1:]) + growth_bytes

    async def rename_file(self, name: str, target: str) -> None:
        def replace() -> None:
            with contextlib.suppress(FileNotFoundError):
                os.replace(self.pool.path_of(name), self.pool.path_of(target))
                fsync_directory(self.pool.path_of(target).parent)

        async with self._changing():
            await trio.to_thread.run_sync(replace)

    async def list_vm_volumes(self, vm_id: str) -> dict[str, str]:
        return await run_or_abandon(chains.read_tree, self.pool, directory_of(vm_id))

    async def vms_using_image(self, name: str) -> list[str]:
        def is_backed_by_image(path: Path) -> bool:
            try:
                return qcow2.read_header(path).backing == f"../../{name}"
            except (FileNotFoundError, VmInvalidError):
                return False

        def find_vms_backed_by_image() -> list[str]:
            found = set()
            for directory in chain(self.pool.vms.glob("*/"), self.pool.path.glob("trash/*/")):
                # Another VM may be deleted meanwhile, and its directory with it.
                with contextlib.suppress(FileNotFoundError):
                    if any(map(is_backed_by_image, directory.glob("*.qcow2"))):
                        found.add(directory.name)
            return sorted(found)

        return await run_or_abandon(find_vms_backed_by_image)

    async def create_vm(self, vm_id: str) -> None:
        async with self._changing():
            await trio.Path(self._vm_directory_path(vm_id)).mkdir(mode=0o770, exist_ok=True)

    async def has_vm_directory(self, vm_id: str) -> bool:
        return await run_or_abandon(presence.is_dir, self._vm_directory_path(vm_id))

    async def has_files(self, vm_id: str) -> bool:
        directory = self.pool.path_of(directory_of(vm_id))
        return await self._pools.in_thread(
            self.pool, lambda _: presence.is_dir(directory) and any(directory.iterdir())
        )

    def occupied_error(self, vm: Vm) -> VmConflictError:
        return VmConflictError(
            f"pool {self.pool.name} on the destination already holds files of {vm.name}",
            why=f"{self.pool.path_of(directory_of(vm.id))} exists, and is not known to be shared",
            remedy="if both nodes mount this directory, upgrade both, or give the pool the same name and "
            "add it to vm.shared_pools on both; otherwise run `novacron pool check --repair` there",
            key="vm.shared_pools",
        )

    async def claim_vm(self, vm: Vm, mark: str) -> bool:
        pool, path = self.pool, self.pool.path_of(mark)

        def create_marked_vm_directory() -> bool:
            place = pool.new_temp_path()
            place.mkdir(0o770 if pool.name == vm.pool else DIRECTORY_MODE)
            try:
                (place / path.name).touch(0o600)
                fsync_directory(place)
                place.rename(path.parent)
            except OSError as exc:
                shutil.rmtree(place, ignore_errors=True)
                if exc.errno in (errno.ENOTEMPTY, errno.EEXIST):
                    return False
                raise
            fsync_directory(pool.vms)
            return True

        async with self._pools.changing(pool):
            return await trio.to_thread.run_sync(create_marked_vm_directory)

    async def delete_claimed_vm(self, vm_id: str, mark: str) -> None:
        path = self.pool.path_of(mark)

        def remove_marked_vm_directory() -> None:
            if presence.exists(path):
                for other in set(path.parent.iterdir()) - {path}:
                    other.unlink()
                path.unlink()
            with contextlib.suppress(OSError):  # Not ours, or already removed.
                path.parent.rmdir()
            fsync_directory(self.pool.vms)

        async with self._pools.changing(self.pool):
            await trio.to_thread.run_sync(remove_marked_vm_directory)

    async def make_durable(self, vm_id: str) -> None:
        directory = self.pool.path_of(directory_of(vm_id))

        def fsync_vm_files() -> None:
            for path in directory.iterdir():
                sync(path)
            fsync_directory(directory)

        async with self._pools.changing(self.pool):
            await trio.to_thread.run_sync(fsync_vm_files)

    async def delete_empty_vm_directory(self, vm_id: str) -> None:
        def remove_directory_if_empty() -> None:
            with contextlib.suppress(OSError):  # Missing or not empty.
                self._vm_directory_path(vm_id).rmdir()

        async with self._changing():
            await trio.to_thread.run_sync(remove_directory_if_empty)

    async def read_records(self, vm_id: str) -> dict[str, bytes]:
        found = await self._pools.in_thread(
            self.pool, partial(records.read_vm_records, vm_id=vm_id)
        )
        if not found:
            # An unmounted pool would also show no records.
            await self._pools.require_present([self.pool.name])
        return found

    async def write_record(self, vm_id: str, node: str, content: bytes) -> None:
        await self._pools.require_present([self.pool.name])
        write = partial(records.write_vm_record, vm_id=vm_id, node=node, content=content)
        await self._pools.in_thread(self.pool, write)

    async def delete_records(self, vm_id: str, node: str | None = None) -> None:
        await self._pools.require_present([self.pool.name])
        await self._pools.in_thread(
            self.pool, partial(records.delete_vm_records, vm_id=vm_id, node=node)
        )

    async def prepare(self, name: str, guest: RunningVm | None = None) -> None:
        """Check a volume's backing chain and shorten long backing names, so that it opens."""
        if guest is None:
            async with self._changing():
                await merging.prepare_chain(self.pool, name)
            return
        links = await run_or_abandon(chains.read_chain, self.pool, name)
        for link in chains.links_to_shorten(self.pool, links):
            arguments = {
                "device": await self.require_node(guest, name),
                "image-node-name": await self.require_node(guest, link.name),
                "backing-file": os.path.basename(link.header.backing),
            }
            await guest.execute("change-backing-file", arguments, within=DISK_TIMEOUT_SECONDS)

    async def is_volume_locked(self, name: str) -> bool:
        return await image_locks.is_locked(self._pools, self.pool, self.pool.path_of(name))

    async def acquire_qemu_image_locks(self, guest: RunningVm, nodes: Collection[str]) -> bool:
        is_locked = partial(image_locks.is_locked, self._pools, self.pool)
        return await image_locks.acquire(guest, self.pool, nodes, is_locked)

    def volume_file_paths(self, name: str) -> list[str]:
        return [str(self.pool.path_of(name))]

    async def backing_files(self, name: str) -> list[BackingFile]:
        links = await run_or_abandon(chains.read_chain, self.pool, name)
        found = [BackingFile(str(self.pool.path_of(one.name)), "qcow2", False) for one in links[1:]]
        last = links[-1]
        if image := chains.resolve_backing(last.name, last.header.backing):
            path = str(self.pool.path_of(image))
            found.append(BackingFile(path, last.header.backing_format or "raw", True))
        return found

    async def layers_down_to_writer(self, name: str) -> list[str]:
        if not self.pool.shared:
            return []
        paths = [file.path for file in await self.backing_files(name) if not file.is_image]
        while paths and not await run_or_abandon(qcow2.has_writer, Path(paths[-1])):
            paths.pop()
        return paths

    async def node_name(self, guest: RunningVm, name: str) -> str | None:
        return (await block_nodes.open_files(guest)).get(
            block_nodes.file_key(self.pool.path_of(name))
        )

    async def switch_actions(self, guest: RunningVm, current: str, overlay: str) -> list[Action]:
        # QEMU's own node names begin with a character that it refuses from others.
        node, path = f"layer-{secrets.token_hex(8)}", str(self.pool.path_of(overlay))
        # An overlay inherits the cache mode, but neither ``aio`` nor the size of the table cache.
        file = {"driver": "file", "filename": path, **await guest.file_options(path)}
        options = {"file": file, **table_cache_options(own_clusters=True)}
        data = {
            "node-name": await self.require_node(guest, current),
            "snapshot-file": "json:" + json.dumps(options),
            "snapshot-node-name": node,
            "format": "qcow2",
            "mode": "existing",
        }
        block_nodes.register_node(guest, node, path)
        copies = await bitmaps.overlay_actions(guest, data["node-name"], node)
        return [{"type": "blockdev-snapshot-sync", "data": data}, *copies]

    @property
    def _run_qemu_img(self) -> stored_bitmaps.Run:
        return partial(stored_bitmaps.run_on_files, self.pool)

    async def bitmaps(self, name: str, guest: RunningVm | None = None) -> set[str]:
        if guest is not None:
            return await bitmaps.usable(guest, await self.require_node(guest, name))
        with files.translate_pool_os_errors(self.pool):
            return await stored_bitmaps.usable(self.pool.path_of(name))

    async def add_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        if guest is not None:
            await bitmaps.add(guest, await self.require_node(guest, name), bitmap)
            return
        async with self._changing():
            await stored_bitmaps.add(self._run_qemu_img, self.pool.path_of(name), bitmap)

    async def remove_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        if guest is not None:
            await bitmaps.remove(guest, await self.require_node(guest, name), bitmap)
            return
        async with self._changing():
            await stored_bitmaps.remove(self._run_qemu_img, self.pool.path_of(name), bitmap)

    async def copy_bitmaps(self, current: str, overlay: str) -> None:
        async with self._changing():
            await stored_bitmaps.remove_unusable(self._run_qemu_img, self.pool.path_of(current))
            await stored_bitmaps.copy(
                self._run_qemu_img, self.pool.path_of(current), self.pool.path_of(overlay)
            )

    @contextlib.asynccontextmanager
    async def open_export(self, name: str, bitmap: str = "") -> AsyncIterator[nbd.Export]:
        options = {"force-share": True, "file": self.blockdev(name)["file"]}
        file = "json:" + json.dumps(
            options | await whole_tables.options_of(self.pool.path_of(name))
        )
        sandbox = Sandbox.of_volume(self.pool, name)
        async with nbd.open_qcow2(
            file, "--read-only", bitmap=bitmap, what="read a disk", sandbox=sandbox
        ) as export:
            yield export

    async def data_bytes(self, name: str) -> int:
        with files.translate_pool_os_errors(self.pool):
            return await run_or_abandon(extents.data_bytes, self.pool.path_of(name))

    async def stage(
        self,
        name: str,
        source: FileSource,
        stored_bytes: int,
        *,
        backing: str = "",
        image: Image | None = None,
    ) -> StagedVolume:
        temp_dir = self.pool.new_temp_path()
        path = temp_dir / os.path.basename(name)
        is_disk = path.suffix == ".qcow2"
        received = await receive(self._pools, self.pool, source, path.name, size=stored_bytes)
        try:
            async with self._changing():
                await trio.Path(temp_dir).mkdir(0o700)
                await trio.Path(received.path).rename(path)
                if is_disk:
                    await self._rebase_received_overlay(path, name, backing, image)
        except BaseException:
            with trio.CancelScope(shield=True), contextlib.suppress(OSError):
                await trio.Path(received.path).unlink()
            await files.remove_directory_tree(temp_dir)
            raise

        async def move_staged_volume_into_place() -> None:
            async with self._changing():
                await self.publish(path, name, written=is_disk)
            await files.remove_directory_tree(temp_dir)

        return StagedVolume(
            move_staged_volume_into_place, partial(files.remove_directory_tree, temp_dir)
        )

    async def _rebase_received_overlay(
        self, path: Path, name: str, backing: str, image: Image | None
    ) -> None:
        """Replace the backing file name in an overlay from another node with a local one."""
        what = "receive a snapshot's overlay"
        if (await run_or_abandon(qcow2.read_header, path)).has_external_data_file:
            raise VmInvalidError(f"cannot {what}", why="the overlay uses an external data file")
        sandbox = Sandbox.around(self.pool, path)
        rename = partial(qemu_img.rebase, path, what=what, sandbox=sandbox)
        if backing or image is None:
            await rename(backing and chains.backing_reference(name, backing), format="qcow2")
        elif image.pool == self.pool.name:
            await rename(chains.backing_reference(name, image_file(image)), format=image.format)
        else:
            source = await self._image_file_path(image)
            await rename(str(source), format=image.format)
            needed = await run_or_abandon(extents.data_bytes, source)
            await self._pools.require_space(self.pool, needed, f"a copy of image {image.name}")
            sandbox = Sandbox([source], [path.parent])
            await rebasing.drop_backing_files(path, 1, "", format="", what=what, sandbox=sandbox)

    async def read_file(self, name: str) -> bytes:
        try:
            return await run_or_abandon(self.pool.path_of(name).read_bytes)
        except FileNotFoundError:
            raise files.missing_volume_error(self.pool.name, name) from None

    async def write_file(self, name: str, content: bytes) -> None:
        async with self._changing(), files.creating(self.pool, name, replace=True) as path:
            await run_or_abandon(path.write_bytes, content)


def _spell_out_chain(node: dict[str, Any], backing: list[BackingFile]) -> None:
    """Put the *backing* files below *node* and end the chain, so QEMU takes no name or format from a header.

    No option overrides an external data file, so the check of the chain refuses those.
    """
    for file in backing:
        below = {"driver": file.format, "file": {"driver": "file", "filename": file.path}}
        node["backing"] = node.get("backing", {}) | below
        node = node["backing"]
    if node["driver"] == "qcow2":
        node["backing"] = None
