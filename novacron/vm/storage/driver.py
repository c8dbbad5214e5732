"""What the rest of NovaCron knows of storage: a volume is a pool and a name, and its pool's driver does the rest.

A new kind of pool is one subclass of :class:`PoolDriver`, one line in :mod:`novacron.vm.storage.drivers`, and
one in ``tests/contracts/test_pool_drivers.py``.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, BinaryIO, ClassVar, Protocol

from novacron.record import Record
from novacron.vm.spec import Image
from novacron.vm.storage.block_nodes import RunningVm
from novacron.vm.storage.pools import Pool, Pools
from novacron.vm.storage.qemu_img import Progress
from novacron.vm.storage.volumes import Volume


class Capabilities(Record):
    thin_clones: bool
    """A volume made from an image of the same pool takes no space at first."""
    max_chain_length: int
    """Volumes of one VM that may lie on top of each other."""


class VolumeInfo(Record):
    used_bytes: int
    """Its space in the pool, without its backing volumes."""
    stored_bytes: int
    """The length of what :meth:`PoolDriver.read_stored` yields."""
    size_bytes: int
    """The size that a guest sees."""
    backing: str = ""
    """The volume or image of the same pool that it is an overlay of."""


class VolumeOwner(Protocol):
    """The VM whose volumes are merged."""

    @property
    def guest(self) -> RunningVm | None:
        """Its QEMU; None while it is stopped."""

    def needed(self) -> Collection[str]:
        """The volumes in this pool that its disks and snapshots name now."""

    async def rename(self, old: str, new: str) -> None:
        """Record durably that the content of *old* is in *new* from now on."""

    def paused(self) -> AbstractAsyncContextManager[None]:
        """Keeps the guest from writing. It stays paused if the block fails."""


class StagedVolume(Record):
    """A received volume that does not have its name yet. It is deleted when the node starts."""

    publish: Callable[[], Awaitable[None]]
    discard: Callable[[], Awaitable[None]]
    """Harmless after *publish*."""


class PoolDriver(ABC):
    """The volumes of one pool. A new volume exists whole or not at all, and never replaces another.

    Every method that changes something raises PoolUnavailableError while the pool is absent, and
    VmCapacityError if it would use the pool's reserve. Deleting and merging may use the reserve.
    """

    capabilities: ClassVar[Capabilities]

    def __init__(self, pools: Pools, pool: Pool) -> None:
        self._pools = pools
        self.pool = pool

    # --- Disks -----------------------------------------------------------------------------------

    @abstractmethod
    async def create(self, name: str, size_bytes: int, first_bytes: bytes = b"") -> int:
        """Create a volume of zeroes after *first_bytes*; returns its size, rounded up.

        Raises VmInvalidError: the size is impossible.
        """

    @abstractmethod
    async def create_from_image(
        self,
        name: str,
        image: Image,
        size_bytes: int | None = None,
        progress: Progress | None = None,
    ) -> int:
        """Clone *image*; returns the size. Raises VmInvalidError: the image is larger than *size_bytes*."""

    @abstractmethod
    async def create_overlay(self, name: str, backing: str, size_bytes: int = 0) -> None:
        """Take a snapshot: *name* starts with the content of *backing*, which nobody writes to from then on.

        Raises VmConflictError: the chain would be longer than the driver's capabilities allow.
        """

    @abstractmethod
    async def copy_from(
        self,
        name: str,
        source: Volume,
        image: Image | None = None,
        progress: Progress | None = None,
    ) -> None:
        """Create a volume with the content of *source* that depends on no other volume, except on the
        *image* that the source was cloned from."""

    @abstractmethod
    async def resize(self, name: str, size_bytes: int, guest: RunningVm | None = None) -> int:
        """Grow a volume; returns its size. Raises VmInvalidError: its real size is larger."""

    @abstractmethod
    async def merge_unneeded(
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
        """After an interrupted snapshot or merge, make the record name the volumes that the running guest
        really writes to. *written*: those that it names now. Needs no space."""

    @abstractmethod
    async def has_unmerged(self, vm_id: str, needed: Collection[str]) -> bool:
        """Whether :meth:`merge_unneeded` has work to do without any discarded volume."""

    # --- Any volume ------------------------------------------------------------------------------

    @abstractmethod
    async def exists(self, name: str) -> bool: ...

    @abstractmethod
    async def info(self, name: str) -> VolumeInfo:
        """Raises VmNotFoundError."""

    @abstractmethod
    async def used_bytes(self, names: Iterable[str]) -> int:
        """The space that these volumes take. Missing ones take none."""

    @abstractmethod
    async def delete(self, name: str) -> None:
        """Harmless if it does not exist."""

    @abstractmethod
    async def list_volumes(self, vm_id: str) -> dict[str, str]:
        """The VM's disk volumes, each with the one of them that backs it, or an empty name."""

    @abstractmethod
    async def image_users(self, name: str) -> list[str]:
        """Ids of the VMs with a clone of the image *name* in this pool, also those of other nodes."""

    @abstractmethod
    async def create_vm(self, vm_id: str) -> None:
        """Make the place for a VM's volumes. Harmless if it exists."""

    @abstractmethod
    async def has_vm(self, vm_id: str) -> bool: ...

    @abstractmethod
    async def delete_vm(self, vm_id: str) -> None:
        """Delete all volumes of a VM. Harmless if there are none."""

    @abstractmethod
    async def delete_vm_if_empty(self, vm_id: str) -> None:
        """Delete what :meth:`create_vm` made, unless the VM has anything in it."""

    # --- Records ---------------------------------------------------------------------------------

    @abstractmethod
    async def read_records(self, vm_id: str) -> dict[str, bytes]:
        """What each node has stored about a VM, by node id. No QEMU can change these."""

    @abstractmethod
    async def write_record(self, vm_id: str, node: str, content: bytes) -> None:
        """Create or atomically replace the record of one node. It may use the pool's reserve."""

    @abstractmethod
    async def delete_records(self, vm_id: str, node: str | None = None) -> None:
        """That of one node, or all. Harmless if there is none."""

    # --- QEMU ------------------------------------------------------------------------------------

    @abstractmethod
    async def prepare(self, name: str, guest: RunningVm | None = None) -> None:
        """Make sure that another process can open a disk volume. *guest*: the QEMU that has it open."""

    @abstractmethod
    async def is_locked(self, name: str) -> bool:
        """Whether a QEMU process on any host holds a lock on the volume."""

    @abstractmethod
    async def acquire_locks(self, guest: RunningVm, nodes: Collection[str]) -> bool:
        """Have *guest* lock the volumes of its block *nodes*, which it opened without locks. False: another
        process still holds one."""

    @abstractmethod
    def blockdev(self, name: str, format: str = "qcow2") -> dict[str, Any]:
        """The volume as ``-blockdev`` takes it, without a node name and the disk's own options."""

    @abstractmethod
    def host_files(self, name: str) -> list[str]:
        """The files that QEMU's sandbox must allow for the volume."""

    @abstractmethod
    async def node_name(self, guest: RunningVm, name: str) -> str | None:
        """QEMU's block node of a volume or image; None if it does not have it open."""

    @abstractmethod
    async def switch_action(self, guest: RunningVm, current: str, overlay: str) -> dict[str, Any]:
        """The action of a QMP ``transaction`` after which the guest writes to *overlay*."""

    # --- Bytes -----------------------------------------------------------------------------------

    @abstractmethod
    def read_stored(self, name: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """A volume or image that nobody writes to, as it is stored: without its backing volumes."""

    @abstractmethod
    def as_qcow2(self, name: str) -> AbstractAsyncContextManager[Path]:
        """A temporary, compressed file with the whole content of a disk volume that nobody writes to."""

    @abstractmethod
    async def stage(
        self,
        name: str,
        chunks: AsyncIterable[bytes],
        stored_bytes: int,
        *,
        backing: str = "",
        image: Image | None = None,
    ) -> StagedVolume:
        """Receive what :meth:`read_stored` yielded on another node. Whatever the bytes claim, a disk volume
        is an overlay of *backing*, of *image*, or of nothing.

        Raises VmInvalidError: the length is wrong, or its data is elsewhere.
        """

    @abstractmethod
    async def open_file(self, name: str, *, create: bool = False) -> BinaryIO:
        """A large state file, such as saved memory, unbuffered. With *create* it is new and written in place: the
        caller deletes it if that fails. Raises VmNotFoundError."""

    @abstractmethod
    async def read_file(self, name: str) -> bytes:
        """A small state file, such as UEFI variables. Raises VmNotFoundError."""

    @abstractmethod
    async def write_file(self, name: str, content: bytes) -> None:
        """Create or atomically replace a small state file."""


class OverlaySwitch(Record):
    """A running guest is to write to *overlay* in place of *current*."""

    driver: PoolDriver
    current: str
    overlay: str
