"""The part of the LVM driver that concerns the group as a whole, and what is not a disk."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, cast

import trio

from novacron.pacing import stalls
from novacron.vm.errors import VmCapacityError, VmError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.spec import Disk, Image, Vm
from novacron.vm.storage import direct_io, files, qcow2
from novacron.vm.storage.findings import Caveat, Finding
from novacron.vm.storage.images import extents
from novacron.vm.storage.images.incoming import writing
from novacron.vm.storage.lvm import allocation, chains, records, stored_files, streams, wiping
from novacron.vm.storage.lvm.check import compare
from novacron.vm.storage.lvm.group import PATHS_HINT, ArrayError, group_of
from novacron.vm.storage.lvm.index import DIRECTORY_MARKER, Index, is_disk, new_tags
from novacron.vm.storage.lvm.merging import marker_pool
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES
from novacron.vm.storage.lvm.service.messages import Volume as Lv
from novacron.vm.storage.lvm.trash import LvmTrash
from novacron.vm.storage.lvm.writers import UnmappingWriters
from novacron.vm.storage.pool import LOCAL, Pool, Space, pool_unavailable_error, publish
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.qcow2_driver import Qcow2Driver
from novacron.vm.storage.qemu_img import Sandbox
from novacron.vm.storage.volumes import INDEX_SUFFIX, directory_of
from novacron.vm.storage.writers import Writers

PROBE_TIMEOUT_SECONDS: Final = 10.0
RENEWAL_TIMEOUT_SECONDS: Final = 2.0
USAGE_TIMEOUT_SECONDS: Final = 3.0
WIPE_WAIT_SECONDS: Final = 30.0
"""How long a new volume waits for the wipe of the space that it needs."""
CACHE_SECONDS: Final = 3600.0  # how long an unused copy of an image stays on this host


def is_on_host(name: str) -> bool:
    """A seed follows from the VM's spec and an index from its image, so each node has its own."""
    return name.endswith(("/seed.iso", INDEX_SUFFIX))


class LvmStorage(Qcow2Driver):
    trash = LvmTrash
    max_chain_length = 32  # Each volume takes the disk's full size, and QEMU is told all of them.
    status_hint = "run `novacron doctor`"

    def __init__(self, pools: Pools, pool: Pool) -> None:
        super().__init__(pools, pool)
        self._group = group_of(pool)

    async def _require_present(self) -> None:
        await self._pools.require_present([self.pool.name])

    async def _index(self) -> Index:
        await self._require_present()
        return await self._group.index()

    async def _get(self, name: str) -> Lv:
        await self._require_present()
        return await self._group.get(name)

    async def probe(self) -> None:
        group, name = self._group, self.pool.name
        with stalls.move_on_after(PROBE_TIMEOUT_SECONDS) as waiting:
            try:
                state = await group.client.state(group.uuid)
            except VmError as exc:
                why = f"{exc.what}: {exc.why}" if exc.why else exc.what
                raise pool_unavailable_error(name, why, exc.remedy or PATHS_HINT) from exc
        if waiting.cancelled_caught:
            why = f"the array has not responded for {PROBE_TIMEOUT_SECONDS:g} s"
            raise pool_unavailable_error(name, why, PATHS_HINT)
        group.check_owner(state)
        if group.hosts.is_renewal_due():
            with stalls.move_on_after(RENEWAL_TIMEOUT_SECONDS), contextlib.suppress(VmError):
                await group.hosts.renew(always=True)

    async def why_unreachable(self, *, writes: bool) -> str:
        group = self._group
        try:
            state = await group.client.state(group.uuid)
        except (VmUnavailableError, VmUnresponsiveError) as exc:
            await (
                group.client.ping()
            )  # It raises if the service is at fault; guests do not need it.
            return exc.why or exc.what
        group.check_owner(state)
        if why := await group.why_locked_out():
            return why
        try:
            if writes:
                await group.hosts.renew(always=True)
        except (ArrayError, VmUnresponsiveError) as exc:
            return exc.why
        return ""

    async def space(self) -> Space:
        await self._require_present()
        state = await self._group.client.state(self._group.uuid)
        return Space(state.size_bytes, state.free_bytes, state.freed_bytes)

    async def require_room_to_stage(self, size_bytes: int, what: str) -> None:
        try:
            await super().require_room_to_stage(size_bytes, what)
        except VmCapacityError as exc:
            exc.remedy = (
                "free space on this node's own disk; or do this in a directory pool that has the "
                f"space, and move the disks between that and pool {self.pool.name} with "
                "`novacron vm disk move`, which needs no temporary copy"
            )
            raise

    async def _require_room(self, size_bytes: int, what: str) -> None:
        """Raise VmCapacityError unless an LV fits outside the reserve, if need be after a wipe."""
        group, size_bytes = self._group, direct_io.round_up(size_bytes, EXTENT_BYTES)
        require = partial(self._pools.require_space, self.pool, size_bytes, what, staged=False)
        try:
            await require()
            return
        except VmCapacityError:
            state = await group.client.state(group.uuid)
            if size_bytes + self._pools.reserved_bytes > state.free_bytes + state.freed_bytes:
                raise
        with stalls.move_on_after(WIPE_WAIT_SECONDS):
            await wiping.wipe(group)
        await require()

    async def check(
        self, vms: Sequence[Vm], images: Sequence[Image], twins: Collection[str]
    ) -> list[Finding]:
        await self._require_present()
        found = await compare(self._group, vms, images)
        # Another name for the group: its records need what this one's do not.
        return [one for one in found if not (twins and one.kind == "orphan")]

    async def self_test(self) -> Caveat | None:
        """Map a volume, as every start of a VM does, and write to the array if it is shared."""
        group = self._group
        if group.shared:
            await group.hosts.place()
            await group.hosts.renew(always=True)
        elif lv := next(iter((await self._index()).volumes.values()), None):
            await group.read(lv, lambda device: direct_io.read(device, direct_io.BLOCK_BYTES, 0))
        return await wiping.find_held_space(group)

    @contextlib.asynccontextmanager
    async def scratch(self, size_bytes: int) -> AsyncIterator[Path]:
        await self._require_room(size_bytes, "a scratch volume")
        unfinished = await allocation.Unfinished.create(self._group, size_bytes, "file")
        try:
            async with self._group.opened([unfinished.lv]) as [path]:
                yield path
        finally:
            await unfinished.discard()

    def writers(self, vm_id: str) -> Writers:
        return UnmappingWriters(self._group, vm_id)

    async def clean_up(self) -> None:
        await trio.to_thread.run_sync(files.remove_old_files, self.pool.images, CACHE_SECONDS)
        if self._group.shared:
            # Now, so that this host never needs the turn to start or take over a VM.
            await self._group.hosts.place()
        await wiping.clean_up(self._group)

    async def fetch_image(self, name: str) -> None:
        await self._pools.check(self.pool)
        with contextlib.suppress(FileNotFoundError):
            await trio.to_thread.run_sync(os.utime, self.pool.path_of(name))
            return
        group, lv, local = self._group, await self._group.get(name), self._pools.get(LOCAL)
        async with group.opened([lv]), writing(self.pool, name) as file:
            device = await stored_files.read_device(group, lv)
            for offset, length in extents.split(*device.extent, stored_files.STEP_BYTES):
                await self._pools.require_space(local, length, f"a copy of {name}")
                data = await group.in_thread(partial(_read_part, device.path, offset, length))
                await trio.to_thread.run_sync(file.write, data)
            await trio.to_thread.run_sync(file.finish)
            move = partial(publish, self.pool, file.path, name, written=False, replace=True)
            await trio.to_thread.run_sync(move)

    async def delete_image(self, id: str) -> None:
        def volumes_of_image(index: Index) -> list[Lv]:
            found = index.directory("images")
            return [found[name] for name in found if name.startswith(f"images/{id}.")]

        async with self._changing():
            await super().delete_image(id)
            await allocation.free(self._group, volumes_of_image)

    async def vms_using_image(self, name: str) -> list[str]:
        return []

    async def exists(self, name: str) -> bool:
        if is_on_host(name):
            return await super().exists(name)
        return name in (await self._index()).volumes

    async def used_bytes(self, names: Iterable[str]) -> int:
        index = self._group.last_index
        # `vm show` must work while the array does not.
        if not self._pools.absence_error([self.pool.name]):
            with contextlib.suppress(VmError), stalls.move_on_after(USAGE_TIMEOUT_SECONDS):
                index = await self._group.index()
        return sum(index.volumes[name].size_bytes for name in names if name in index.volumes)

    async def content_bytes(self, names: Sequence[str]) -> int:
        """An LV has the disk's full size, but only its data travels."""
        return sum([(await self.info(name)).used_bytes for name in names])

    async def merged_bytes(self, disk: Disk, below: Sequence[str]) -> int:
        return min(await self.content_bytes([disk.file, *below]), disk.size_bytes)

    async def can_grow(self, size_bytes: int) -> bool:
        return True  # An LV has room for the whole disk and its bitmaps.

    async def require_room_to_fill(self, what: str) -> None:
        """The LV took all its space when it was created."""

    async def sandbox(self, name: str, *written: Path) -> Sandbox:
        below = [Path(file.path) for file in await self.backing_files(name)]
        return Sandbox([Path(self.blockdev(name)["file"]["filename"]), *below], written)

    async def rename_file(self, name: str, target: str) -> None:
        await self._require_present()
        await allocation.rename(self._group, name, target)

    async def delete(self, name: str) -> None:
        if is_on_host(name):
            await super().delete(name)
            return
        await self._require_present()
        await allocation.free_named(self._group, [name])

    async def create_vm(self, vm_id: str) -> None:
        """A directory exists while it has a volume, so one without any gets an empty LV."""
        if not await self.has_vm_directory(vm_id):
            marker = f"{directory_of(vm_id)}/{DIRECTORY_MARKER}"
            await allocation.ensure(self._group, marker, EXTENT_BYTES, "marker")

    async def has_vm_directory(self, vm_id: str) -> bool:
        return bool((await self._index()).directory(directory_of(vm_id)))

    async def delete_vm(self, vm_id: str) -> None:
        await super().delete_vm(vm_id)
        directory = directory_of(vm_id)
        await allocation.free(self._group, lambda index: index.directory(directory).values())
        await files.remove_directory_tree(marker_pool(self.pool).path_of(directory))

    async def claim_vm(self, vm: Vm, mark: str) -> bool:
        await self._require_present()
        # Another node may receive the whole VM while this one waits for the turn.
        async with self._group.changing() as change:
            if is_vacant := not change.index.directory(directory_of(vm.id)):
                await change.create(EXTENT_BYTES, new_tags(mark, "marker"))
        return is_vacant

    async def delete_claimed_vm(self, vm_id: str, mark: str) -> None:
        def claimed_volumes(index: Index) -> list[Lv]:
            found = dict(index.directory(directory_of(vm_id)))
            last = found.pop(mark, None)
            return [*found.values(), last] if last else []

        if await self.exists(mark):
            await super().delete_vm(vm_id)  # what this host keeps beside the volumes
            await allocation.free(self._group, claimed_volumes)

    async def delete_empty_vm_directory(self, vm_id: str) -> None:
        def lone_marker(index: Index) -> Iterable[Lv]:
            found = index.directory(directory_of(vm_id))
            return found.values() if [*map(os.path.basename, found)] == [DIRECTORY_MARKER] else ()

        await self._require_present()
        await allocation.free(self._group, lone_marker)

    async def read_records(self, vm_id: str) -> dict[str, bytes]:
        await self._require_present()
        return await records.read(self._group, vm_id)

    async def write_record(self, vm_id: str, node: str, content: bytes) -> None:
        await self._require_present()
        await records.write(self._group, vm_id, node, content)

    async def delete_records(self, vm_id: str, node: str | None = None) -> None:
        await self._require_present()
        await records.delete(self._group, vm_id, node)

    async def open_file(self, name: str, *, create: bool = False) -> BinaryIO:
        if name.startswith("images/"):
            # The transport sends images from a file descriptor.
            await self._pools.local_file(self.pool.name, name)
            return await super().open_file(name)
        return cast(BinaryIO, await (self._open_new(name) if create else self._open_stored(name)))

    async def _open_new(self, name: str) -> streams.Writer:
        group = self._group
        await self._require_room(EXTENT_BYTES, "a state file")
        async with group.changing() as change:
            allocation.check_unused(group, change.index, name)
            lv = await change.create(EXTENT_BYTES, new_tags(name, "file"))
        async with group.opened([lv]) as [path]:
            with files.translate_pool_os_errors(self.pool):
                device = direct_io.open_device(path, writing=True)
        return streams.Writer(name, device, lv, partial(allocation.grow, group))

    async def _open_stored(self, name: str) -> streams.Reader:
        group, lv = self._group, await self._get(name)
        async with group.opened([lv]) as [path]:
            if is_disk(lv):
                extent = 0, await chains.inspect(group, lv, qcow2.used_bytes)
            else:
                extent = (await stored_files.read_device(group, lv)).extent
            with files.translate_pool_os_errors(self.pool):
                return streams.Reader(name, direct_io.open_device(path), *extent)

    async def read_file(self, name: str) -> bytes:
        return await stored_files.read_small(self._group, await self._get(name))

    async def read_range(self, name: str, offset: int, length: int) -> bytes:
        return await stored_files.read_small(self._group, await self._get(name), offset, length)

    async def write_file(self, name: str, content: bytes) -> None:
        await self._require_present()
        await stored_files.write_small(self._group, name, content)


def _read_part(path: Path, offset: int, length: int) -> bytes:
    with direct_io.opened(path) as device:
        return direct_io.read(device, length, offset)
