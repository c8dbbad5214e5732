"""Request models for disks, snapshots, clones, the trash and pools."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.orchestration.frame.requests import (
    Bytes,
    FullName,
    ManagedBy,
    Name,
    OfVm,
    Password,
    Reference,
    Request,
)
from novacron.vm.settings import DiskBus

Limit = Annotated[int, Field(ge=0, le=10**12)]


class TakeSnapshot(OfVm):
    name: Name = Field(description="The snapshot's name.")
    memory: bool = Field(True, description="Also save the memory of a running VM.")


class RestoreSnapshot(OfVm):
    snapshot: Reference = Field(description="The snapshot's name.")


class DeleteSnapshot(OfVm):
    snapshot: Reference = Field(description="The snapshot's name.")


class CloneVm(OfVm):
    name: FullName = Field(description="The clone's name.")
    snapshot: Reference | None = Field(None, description="Snapshot to clone. Null: current disks.")
    start: bool = Field(False, description="Start the clone.")
    isolated: bool = Field(
        False,
        description="Leave out the NICs and PCI devices, and the policies: autostart, restarts, fail-over, replica, placement and tags.",
    )
    password: Password = None


class ChangeFirmware(OfVm):
    firmware: Literal["bios", "uefi"] | None = Field(
        None, description="Boot firmware. Null: unchanged, or uefi if secure_boot is true."
    )
    secure_boot: bool | None = Field(
        None, description="Whether UEFI boots only signed code. Null: unchanged, or off with bios."
    )
    chipset: Literal["i440fx", "q35"] | None = Field(
        None, description="Emulated chipset; Secure Boot requires q35. Null: unchanged."
    )
    renew_keys: bool = Field(
        False, description="Add the Secure Boot certificates of the host's firmware package."
    )


class OfTrashEntry(Request):
    entry: Reference = Field(description="The trash entry's id or id prefix (4+ characters).")


class RestoreTrashEntry(OfTrashEntry):
    name: FullName | None = Field(
        None,
        description="The name for a restored VM that had been deleted, or for a restored disk.",
    )


class AddDisk(OfVm):
    name: Name = Field(description="The disk's name, which the guest sees as its serial number.")
    size_bytes: Bytes = Field(description="The disk's size, in bytes.")
    pool: Reference | None = Field(None, description="Storage pool. Null: the VM's pool.")
    bus: DiskBus | None = Field(None, description="The disk's bus. Null: that of the first disk.")
    managed_by: ManagedBy = None


class ResizeDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")
    size_bytes: Bytes | None = Field(None, description="The disk's new, larger size, in bytes.")
    grow_bytes: Bytes | None = Field(
        None,
        description="Bytes to add to the disk's size when the task runs, instead of size_bytes.",
    )


class RemoveDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")


class OfPool(Request):
    pool: Reference = Field(description="The storage pool's name.")


class AddSharedPool(Request):
    name: Name = Field(description="The storage pool's name.")
    path: str = Field(
        pattern=r"^/[^\x00-\x1f]+$",
        max_length=1024,
        description="The absolute path at which every host mounts the storage.",
    )


class GiveUpPool(OfPool):
    dry_run: bool = Field(False, description="Only list what would be lost.")


class CheckPools(Request):
    pool: Reference | None = Field(None, description="Check only this storage pool. Null: all.")
    repair: bool = Field(
        False, description="Move orphaned files to the trash, and finish pending overlay merges."
    )


class MoveDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")
    pool: Reference = Field(description="The destination storage pool.")


class LimitDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")
    limit_iops: Limit | None = Field(
        None, description="Reads and writes per second. 0: no limit. Null: unchanged."
    )
    limit_bytes_per_second: Limit | None = Field(
        None, description="Bytes read and written per second. 0: no limit. Null: unchanged."
    )


class OfDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")


class OfSnapshot(OfVm):
    snapshot: Reference = Field(description="The snapshot's name.")
