"""The storage interface: a volume is a pool and a name, and the pool's driver does the rest.

A new kind of pool is one subclass of :class:`PoolDriver`, one line in
:mod:`novacron.vm.storage.registry`, and one test in ``tests/contracts/test_pool_drivers.py``.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, ClassVar, Literal, Protocol

import trio

from novacron.durable import fsync_directory
from novacron.files.hung_mounts import open_in_thread
from novacron.record import Record
from novacron.system import presence
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import Disk, Image, Vm
from novacron.vm.storage import files, qemu_img
from novacron.vm.storage.bitmaps import Action
from novacron.vm.storage.block_nodes import RunningVm
from novacron.vm.storage.disk_faults import DiskFault
from novacron.vm.storage.disk_survey import DiskSurvey
from novacron.vm.storage.findings import Caveat, Finding
from novacron.vm.storage.host_fence import HostFence
from novacron.vm.storage.images.file_streams import FileSource
from novacron.vm.storage.nbd import DiskReader
from novacron.vm.storage.pool import Pool, revalidate
from novacron.vm.storage.pools import PoolStorage
from novacron.vm.storage.qemu_img import Progress
from novacron.vm.storage.reuse import ReusesVolumes
from novacron.vm.storage.trash import PoolTrash
from novacron.vm.storage.volumes import INDEX_SUFFIX, Volume, directory_of
from novacron.vm.storage.writers import Writers


class VolumeInfo(Record):
    used_bytes: int  # in the pool, without its backing volumes
    stored_bytes: int  # the length of its stream to another node
    size_bytes: int  # as a guest sees it
    backing: str = ""  # the volume or image of the same pool that it is an overlay of


class BackingFile(Record):
    path: str
    format: str
    is_image: bool


class VolumeOwner(Protocol):
    """The VM whose volumes are merged."""

    @property
    def guest(self) -> RunningVm | None:
        """The VM's QEMU; None while it is stopped."""

    async def confirm(self) -> None:
        """Raise VmError unless this node has had the VM so far, and a takeover would use its record."""

    async def withdraw(self) -> None:
        """Keep other nodes from taking the VM over, before a change that its QEMU does not make."""

    def needed(self) -> Collection[str]:
        """Return the volumes in this pool that the VM's disks and snapshots refer to."""

    async def rename(self, old: str, new: str) -> None:
        """Record durably that the content of *old* is in *new* from now on, and confirm that."""

    def paused(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Pause the guest during the block. It stays paused if the block fails."""


class StagedVolume(Record):
    """A received volume that is not yet published. A node restart deletes it."""

    publish: Callable[[], Awaitable[None]]
    discard: Callable[[], Awaitable[None]]  # harmless after publish


class CopyTarget(Record):
    """How qemu-img writes a disk into a new volume."""

    node: dict[str, Any]
    path: Path | None = None  # for its sandbox; None if it needs the network instead
    cache: Literal["writeback", "unsafe"] = "writeback"


Pause = Callable[[], contextlib.AbstractAsyncContextManager[None]]
"""Pauses the guest during a block."""


class PoolDriver(PoolStorage, ABC):
    """Manages the volumes of one pool. Volumes are created atomically and never overwritten.

    Every mutating method raises PoolUnavailableError while the pool is absent, and VmCapacityError
    if it would use the pool's reserve. Deleting and merging may use the reserve. Where a method
    deals with files by default, those are in the pool's directory, as seeds and fetched images are.
    """

    trash: ClassVar[type[PoolTrash]]
    status_hint: ClassVar[str] = "run `novacron pool check`"  # for errors without a remedy

    def _changing(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context that checks that the pool is available before and after a change."""
        return files.changing(self._pools, self.pool)

    @abstractmethod
    async def check(
        self, vms: Sequence[Vm], images: Sequence[Image], twins: Collection[str]
    ) -> list[Finding]:
        """Compare the volumes with the node's records, also with those of the pool's *twins*."""

    async def self_test(self) -> Caveat | None:
        """Try what VMs need of storage off a file system, for the doctor. Raises VmError."""
        return None

    def scratch(self, size_bytes: int) -> contextlib.AbstractAsyncContextManager[Path | None]:
        """Yield a new file or device of the pool, in which this host may write *size_bytes*.

        It is freed after the block, or else at the node's next start. None if the host has no
        such way to the pool's storage.
        """
        return contextlib.nullcontext()

    async def require_not_full(self) -> None:
        """Raise VmCapacityError while QEMU would wait for space, even to open or close a disk."""

    def writers(self, vm_id: str) -> Writers:
        return Writers()

    async def why_unreachable(self, *, writes: bool) -> str:
        """Ask a shared pool's server, past every cache; return why it is out of reach, if so.

        It may hang for as long as the server does. With *writes*, the server must also store
        something. Raises VmError for any other fault, such as a missing mount or a refused key.
        """
        await self.probe()
        return ""

    @abstractmethod
    async def repair_guest(self, guest: RunningVm, fault: DiskFault) -> str:
        """Let a paused QEMU use its volumes again; return why it needs a restart instead, if so.

        It may lift a fence, so the node must own the VM. Raises VmError until the pool works.
        """

    def fails_only_to_connect(self) -> bool:
        """Return whether :meth:`why_unreachable` has seen no fault of an open connection."""
        return False

    async def drop_queued_requests(self) -> None:
        """Keep the requests of cancelled calls from reaching the server once it is back."""

    def host_fence(self) -> HostFence:
        """Only for a pool without ``fences_writers``."""
        raise VmConflictError(f"cannot keep another host from writing to pool {self.pool.name}")

    async def save_state(
        self, vm_id: str, name: str, content: bytes, confirm: Callable[[], None]
    ) -> None:
        """Like :meth:`write_file`, while another node may take the VM over.

        *confirm* raises VmError if the VM may be another node's by now.
        """
        confirm()
        await self.write_file(name, content)

    async def prepare_home(self, vm: Vm, write_seed: Callable[[], Awaitable[object]]) -> None:
        """Before a start, give a VM of this pool its directory on this host, with its seed."""
        await self._pools.check(self.pool)
        await trio.Path(self.pool.vms / vm.id).mkdir(0o770, exist_ok=True)
        if any(disk.kind == "seed" for disk in vm.disks):
            await write_seed()

    async def write_client_config(
        self, run_directory: Path, grant_access: Callable[[str], Awaitable[None]]
    ) -> None:
        """Create ``Pool.client_config`` before QEMU opens a volume, empty unless QEMU needs a key.

        After QEMU's exit, the file shows that the VM's :meth:`writers` must be released.
        """
        await trio.Path(run_directory / self.pool.client_config).touch()

    @abstractmethod
    async def publish(self, path: Path, name: str, *, written: bool, replace: bool = False) -> None:
        """Make the staged file at *path* a volume or image. *written*: QEMU writes to it."""

    async def delete_image(self, id: str) -> None:
        """Delete the files of the image *id*, if there are any."""

        def delete_image_files() -> None:
            for ending in (".qcow2", ".raw", ".iso", ".boot", INDEX_SUFFIX):
                (self.pool.images / (id + ending)).unlink(missing_ok=True)
            fsync_directory(self.pool.images)

        await trio.to_thread.run_sync(delete_image_files)

    @abstractmethod
    async def create(
        self, name: str, size_bytes: int, first_bytes: bytes = b"", *, exact: bool = False
    ) -> int:
        """Create a zero-filled volume starting with *first_bytes*; return its size.

        That is rounded up unless *exact*: a mirror needs the size of its source.
        """

    @abstractmethod
    async def create_disk_from_image(
        self,
        name: str,
        image: Image,
        size_bytes: int | None = None,
        progress: Progress | None = None,
    ) -> int:
        """Clone *image* and return the size. Raises VmInvalidError if it exceeds *size_bytes*."""

    @abstractmethod
    async def create_overlay(self, name: str, backing: str, size_bytes: int = 0) -> None:
        """Create overlay *name*; *backing* is then read-only. VmConflictError: chain too long."""

    @abstractmethod
    async def copy_disk_from(
        self,
        name: str,
        source: Volume,
        image: Image | None = None,
        progress: Progress | None = None,
    ) -> None:
        """Copy *source*, of this pool, to a new volume that depends at most on the source's base *image*."""

    @abstractmethod
    async def resize(self, name: str, size_bytes: int, guest: RunningVm | None = None) -> int:
        """Grow a volume and return its size. Raises VmInvalidError if it would shrink."""

    @abstractmethod
    async def merge_unneeded_overlays(
        self,
        vm_id: str,
        owner: VolumeOwner,
        discarded: Collection[str] = (),
        progress: Progress | None = None,
        *,
        delete_only: bool = False,
    ) -> None:
        """Free the space of the VM's volumes that its *owner* does not need.

        Content is deleted only if it is reachable through *discarded* volumes alone; everything else is
        merged. Interrupted at any point, every needed volume keeps its content, and the same call resumes.

        Raises:
          VmCapacityError: a merge does not fit even into the reserve; all others are done.
          VmConflictError: another process uses the volumes.
        """

    @abstractmethod
    async def reconcile(self, vm_id: str, owner: VolumeOwner, written: Collection[str]) -> None:
        """Update the record to the volumes that QEMU writes to, after an interrupted operation.

        *written* are the active volumes on record. Needs no space.
        """

    @abstractmethod
    async def has_unmerged_overlays(self, vm_id: str, needed: Collection[str]) -> bool:
        """Return whether any overlays of the VM are waiting to be merged."""

    async def committed_overlays(self, vm_id: str) -> set[str]:
        """Return the overlays that were merged into the volume below, and wait to be deleted."""
        return set()

    async def exists(self, name: str) -> bool:
        def find_file(pool: Pool) -> bool:
            if pool.shared:
                revalidate(pool.path_of(name).parent)
            return presence.exists(pool.path_of(name))

        return await self._pools.in_thread(self.pool, find_file, on_volumes=True)

    @abstractmethod
    async def info(self, name: str) -> VolumeInfo:
        """Return a volume's sizes and backing file. Raises VmNotFoundError."""

    @abstractmethod
    async def used_bytes(self, names: Iterable[str]) -> int:
        """Return the space that these volumes take; missing ones count as 0."""

    def allocated_bytes(self, size_bytes: int) -> int:
        """Return the space that a new disk or overlay of this size takes at once. No I/O."""
        return 0 if self.capabilities.thin_overlays else size_bytes

    def reuse(self) -> ReusesVolumes | None:
        """Return the way to give an overlay the space of a discarded volume, if there is one."""
        return None

    async def chain_bytes(self, name: str) -> int:
        """Return the space that a standalone copy of a disk volume takes, roughly."""
        await self.prepare(name)
        top = info = await self.info(name)
        total = top.used_bytes
        while info.backing:
            info = await self.info(info.backing)
            total += info.used_bytes
        return min(total, top.size_bytes)

    async def content_bytes(self, names: Sequence[str]) -> int:
        """Return how much of these disk volumes a migration sends."""
        return await self.used_bytes(names)

    async def merged_bytes(self, disk: Disk, below: Sequence[str]) -> int:
        """Return the space that a disk takes once the volumes *below* it, top first, are merged."""
        return await self.used_bytes([disk.file])

    async def overlay_chain(self, vm_id: str, name: str, above: str | None = None) -> list[str]:
        """Return *name*, and the VM's volumes that QEMU reads through it, stopping *above* that one."""
        return [name]

    async def survey(self, disk: Disk, *, whole: bool) -> DiskSurvey:
        """Estimate a copy of the disk's active volume; if *whole*, also of its backing volumes."""
        # To QEMU, all of a raw volume is allocated.
        used_bytes = await (self.chain_bytes(disk.file) if whole else self.used_bytes([disk.file]))
        return DiskSurvey(used_bytes, used_bytes, max(0, disk.size_bytes - used_bytes))

    async def tables_to_create(self, name: str, *, whole: bool) -> tuple[int, ...]:
        """Return an offset for each qcow2 table that a copy needs, or none if they are few."""
        return ()

    async def can_grow(self, size_bytes: int) -> bool:
        """Return whether an existing volume can store that much more, if need be in the reserve."""
        return (await self._pools.space(self.pool)).free_bytes >= size_bytes

    async def require_room_to_fill(self, what: str) -> None:
        """Raise VmCapacityError if a copy into an existing volume has reached the pool's reserve."""
        await self._pools.require_space(self.pool, 0, what, staged=False)

    async def copy_source_node(self, name: str) -> dict[str, Any]:
        """Return the options with which qemu-img reads a :meth:`mapped`, idle disk volume."""
        return self.blockdev(name)

    @contextlib.asynccontextmanager
    async def filling(self, name: str) -> AsyncIterator[CopyTarget]:
        """Enclose a qemu-img that writes a disk into the new volume *name*; that is durable afterwards."""
        yield CopyTarget(self.blockdev(name))

    async def fill_export(
        self, source: tuple[int, str], target: tuple[int, str], progress: Progress
    ) -> None:
        """Copy an NBD export to that of a new volume of this pool. Each is a socket and a name."""
        await qemu_img.copy_export(source, target, progress, in_order=False)

    def copying(self) -> contextlib.AbstractContextManager[None]:
        """Enclose a qemu-img that opens :meth:`blockdev`, to end it if the pool is lost."""
        return contextlib.nullcontext()

    @abstractmethod
    async def rename_file(self, name: str, target: str) -> None:
        """Replace the state file *target* with *name*, if that exists. Needs no space."""

    async def delete(self, name: str) -> None:
        """Delete a volume, if it exists."""
        async with self._changing():
            await files.remove_pool_file(self.pool, name)

    @abstractmethod
    async def list_vm_volumes(self, vm_id: str) -> dict[str, str]:
        """Map each of the VM's disk volumes to its backing volume, or to an empty name."""

    @abstractmethod
    async def vms_using_image(self, name: str) -> list[str]:
        """Return the ids of all VMs, on any node, with a clone of image *name* in this pool."""

    @abstractmethod
    async def create_vm(self, vm_id: str) -> None:
        """Create the directory or namespace for a VM's volumes, unless it exists."""

    @abstractmethod
    async def has_vm_directory(self, vm_id: str) -> bool: ...

    async def delete_vm(self, vm_id: str) -> None:
        """Delete all volumes of a VM, if it has any."""
        directory = self._vm_directory_path(vm_id)

        def remove_vm_directory() -> None:
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(directory)
            fsync_directory(directory.parent)

        async with self._changing():
            await trio.to_thread.run_sync(remove_vm_directory)

    async def has_files(self, vm_id: str) -> bool:
        """Return whether the pool holds anything of the VM."""
        return await self.has_vm_directory(vm_id)

    def occupied_error(self, vm: Vm) -> VmConflictError:
        """Return the refusal of a migration into this pool, which :meth:`has_files` of *vm*."""
        return VmConflictError(
            f"pool {self.pool.name} on the destination already holds files of {vm.name}",
            why="it has volumes of the VM, and is not known to be shared with the VM's node",
            remedy="run `novacron pool check --repair` there",
        )

    async def claim_vm(self, vm: Vm, mark: str) -> bool:
        """Atomically create the volume *mark* if the VM has none; return whether it did.

        The mark is in the pool and not on this host: it must bar other nodes, and go with the volumes.
        """
        raise VmConflictError(
            f"cannot copy a migrating VM's disks into pool {self.pool.name}",
            remedy="migrate it into another pool, and then run `novacron vm disk move`",
        )

    async def delete_claimed_vm(self, vm_id: str, mark: str) -> None:
        """Delete the VM's volumes, but only while *mark* is among them. It goes last."""

    async def make_durable(self, vm_id: str) -> None:
        """Flush the VM's new volumes, unless the driver has created each of them durably."""

    def _vm_directory_path(self, vm_id: str) -> Path:
        if not re.fullmatch(r"[0-9A-Za-z-]+", vm_id):
            raise ValueError(f"{vm_id!r} is not a valid VM id")
        return self.pool.path_of(directory_of(vm_id))

    @abstractmethod
    async def delete_empty_vm_directory(self, vm_id: str) -> None:
        """Delete a VM's directory or namespace if it is empty."""

    @abstractmethod
    async def read_records(self, vm_id: str) -> dict[str, bytes]:
        """Return each node's record of a VM, by node id. QEMU cannot modify these."""

    @abstractmethod
    async def write_record(self, vm_id: str, node: str, content: bytes) -> None:
        """Create or atomically replace the record of one node. It may use the pool's reserve."""

    @abstractmethod
    async def delete_records(self, vm_id: str, node: str | None = None) -> None:
        """Delete the record of a VM that this node wrote as *node*, or all records. Idempotent."""

    @abstractmethod
    async def prepare(self, name: str, guest: RunningVm | None = None) -> None:
        """Make sure that another process can open a disk volume, which *guest* may have open."""

    async def prepare_raw(self, name: str) -> None:
        """Make sure that a QEMU can open an ISO or a state file."""

    async def prepare_writing(self, name: str) -> None:
        """Make sure that a QEMU can open a VM's active volume for writing."""
        await self.prepare(name)

    @abstractmethod
    async def is_volume_locked(self, name: str) -> bool:
        """Return whether a QEMU process on any host holds a lock on the volume."""

    @abstractmethod
    async def acquire_qemu_image_locks(self, guest: RunningVm, nodes: Collection[str]) -> bool:
        """Make QEMU lock the volumes of *nodes*; return False if another process holds one."""

    def mapped(self, name: str) -> contextlib.AbstractAsyncContextManager[Path]:
        """Yield the path of a volume or image in a pool with ``qcow2_volumes``.

        With ``block_devices``, this path and those of :meth:`blockdev` and :meth:`backing_files`
        can be opened only during the block. What was opened stays valid.
        """
        return contextlib.nullcontext(self.pool.path_of(name))

    async def sandbox(self, name: str, *written: Path) -> qemu_img.Sandbox | None:
        """Return the sandbox for reading a :meth:`mapped` disk volume, and writing *written*.

        There is none if qemu-img needs the network for that.
        """
        return None

    def blockdev(self, name: str, format: str = "qcow2") -> dict[str, Any]:
        """Return a new or prepared volume's ``-blockdev`` options, without node name or per-disk options.

        With ``block_devices`` they spell out the whole backing chain, and end it.
        """
        file = {"driver": "file", "filename": str(self.pool.path_of(name)), "discard": "unmap"}
        return {"driver": format, "file": file}

    def vm_blockdev(self, name: str, format: str) -> dict[str, Any]:
        """Return :meth:`blockdev` for a VM's sandboxed QEMU."""
        return self.blockdev(name, format)

    @abstractmethod
    def volume_file_paths(self, name: str) -> list[str]:
        """Return the files that QEMU's sandbox must allow for the volume."""

    async def backing_files(self, name: str) -> list[BackingFile]:
        """Return the files that QEMU opens by itself below the volume, topmost first."""
        return []

    async def layers_down_to_writer(self, name: str) -> list[str]:
        """Return the paths of the volume's backing files, down to the last that a QEMU writes to."""
        return []

    @abstractmethod
    async def node_name(self, guest: RunningVm, name: str) -> str | None:
        """Return QEMU's block node for a volume or image; None if it is not open."""

    async def require_node(self, guest: RunningVm, name: str) -> str:
        if (node := await self.node_name(guest, name)) is None:
            raise VmConflictError(
                f"cannot change a disk of {guest.name}",
                why=f"QEMU does not have {name} open",
                remedy=f"novacron vm restart {guest.name}",
            )
        return node

    @abstractmethod
    async def switch_actions(self, guest: RunningVm, current: str, overlay: str) -> list[Action]:
        """Return the QMP actions that move the guest's writes and dirty bitmaps to *overlay*.

        A driver may instead switch at once, and return none.
        """

    def switching_together(self, pause: Pause) -> contextlib.AbstractAsyncContextManager[None]:
        """Enclose the :meth:`switch_actions` of several disks, and the transaction that follows.

        All disks must be of one instant. Where they switch one by one, that needs the *pause*.
        """
        return pause()

    async def count_qemu_bitmaps(self, guest: RunningVm, name: str) -> int:
        """Return how many dirty bitmaps QEMU has to store when it closes the volume."""
        return 0

    @abstractmethod
    async def bitmaps(self, name: str, guest: RunningVm | None = None) -> set[str]:
        """Return the usable dirty bitmaps of a volume that is idle, or that *guest* writes to."""

    async def list_vm_bitmaps(self, vm_id: str) -> dict[str, set[str]]:
        """Return the bitmaps that keep blocks, by volume; see ``bitmaps_keep_blocks``."""
        return {}

    @abstractmethod
    async def add_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        """Record a volume's writes from now on, across restarts and merges."""

    @abstractmethod
    async def remove_bitmap(self, name: str, bitmap: str, guest: RunningVm | None = None) -> None:
        """Remove one of a volume's :meth:`bitmaps`."""

    @abstractmethod
    async def copy_bitmaps(self, current: str, overlay: str) -> None:
        """Switch a stopped VM from its active volume to *overlay*, with the dirty bitmaps."""

    @abstractmethod
    def open_export(
        self, name: str, bitmap: str = ""
    ) -> contextlib.AbstractAsyncContextManager[DiskReader]:
        """Read an idle volume without locking it. Extents show *bitmap*, or else allocation."""

    async def export_basis(self, name: str) -> tuple[str, ...]:
        """Return what an export relies on without holding it. Raises VmError if the volume is gone.

        What an export has read is right if this is the same as before it was opened. Closing the
        export checks that, so this is for callers that pass the data on as final before then.
        """
        return ()

    @abstractmethod
    async def data_bytes(self, name: str) -> int:
        """Return the stored bytes of a volume or image without its holes; 0 if it is missing."""

    @contextlib.asynccontextmanager
    async def as_qcow2(self, name: str) -> AsyncIterator[Path]:
        """Yield a temporary, compressed, standalone qcow2 copy of an idle disk volume."""
        async with self.mapped(name), self._converted(name, self.pool, compressed=True) as path:
            yield path

    @contextlib.asynccontextmanager
    async def flattened(self, name: str, pool: Pool, progress: Progress) -> AsyncIterator[Path]:
        """Like :meth:`as_qcow2`, but uncompressed and staged in *pool*, which may publish it."""
        async with contextlib.AsyncExitStack() as stack:
            # The volume may be merged during the block.
            async with self.mapped(name):
                copy = self._converted(name, pool, compressed=False, progress=progress)
                path = await stack.enter_async_context(copy)
            yield path

    @contextlib.asynccontextmanager
    async def _converted(
        self, name: str, pool: Pool, *, compressed: bool, progress: Progress | None = None
    ) -> AsyncIterator[Path]:
        source, needed = await self._copy_source(name)
        path, format = pool.new_temp_path(), self.blockdev(name)["driver"]
        what = f"a {'compressed ' * compressed}copy of a disk"
        await self._pools.require_space(pool, needed, what)
        try:
            if sandbox := await self.sandbox(name, path):
                await trio.Path(path).touch(0o600)  # A sandbox allows only files that exist.
            with self.copying():
                await qemu_img.convert(
                    source,
                    path,
                    format=format,
                    compressed=compressed,
                    what="copy a disk",
                    progress=progress,
                    sandbox=sandbox,
                )
            yield path
        finally:
            with trio.CancelScope(shield=True):
                await trio.Path(path).unlink(missing_ok=True)

    async def _copy_source(self, name: str) -> tuple[str, int]:
        """Prepare a disk volume; return its name for qemu-img, and the space that a copy takes."""
        needed = await self.chain_bytes(name)
        return "json:" + json.dumps(self.blockdev(name)), needed

    @abstractmethod
    async def stage(
        self,
        name: str,
        source: FileSource,
        stored_bytes: int,
        *,
        backing: str = "",
        image: Image | None = None,
    ) -> StagedVolume:
        """Receive a volume that another node read with :meth:`open_file`.

        Whatever its header claims, a disk is rebased onto *backing*, *image* or nothing. Raises
        VmInvalidError if the length is wrong or it uses an external data file.
        """

    async def open_file(self, name: str, *, create: bool = False) -> BinaryIO:
        """Open the stored bytes of a large state file, an image or an idle volume, unbuffered.

        *create* makes a state file in place; the caller deletes a failed one.
        """

        def open_unbuffered_file() -> BinaryIO:
            opener = partial(os.open, mode=0o600)
            return open(self.pool.path_of(name), "xb" if create else "rb", 0, opener=opener)

        if create:
            await self._pools.check(self.pool)
        try:
            with files.translate_pool_os_errors(self.pool):
                in_thread = trio.to_thread.run_sync if create else open_in_thread
                return await in_thread(open_unbuffered_file)
        except VmUnavailableError:
            # The file itself, even where exists() looks elsewhere.
            if create or await PoolDriver.exists(self, name):
                raise
            raise files.missing_volume_error(self.pool.name, name) from None

    @abstractmethod
    async def read_file(self, name: str) -> bytes:
        """Read a small state file, such as UEFI variables. Raises VmNotFoundError."""

    async def read_range(self, name: str, offset: int, length: int) -> bytes:
        """Read a small part of an image's stored bytes. Raises VmNotFoundError."""
        with await self.open_file(name) as file, files.translate_pool_os_errors(self.pool):
            return await trio.to_thread.run_sync(os.pread, file.fileno(), length, offset)

    async def read_settled_file(self, name: str) -> bytes | None:
        """Read a state file that a running QEMU may be writing; None if it changed meanwhile."""
        content = await self.read_file(name)
        return content if content == await self.read_file(name) else None

    @abstractmethod
    async def write_file(self, name: str, content: bytes) -> None:
        """Create or atomically replace a small state file."""
