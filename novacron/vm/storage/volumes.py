"""Names and sizes of volumes, whatever driver stores them. Pure."""

from __future__ import annotations

import hashlib
import secrets

from novacron.record import Record
from novacron.text import readable
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Vm
from novacron.vm.storage.formats import LARGEST

THIN = MIB
"""Bytes that a new, empty volume takes."""


class Volume(Record):
    """A disk, an overlay or a state file. Records store its name in their field ``file``."""

    pool: str
    name: str


def directory_of(vm_id: str) -> str:
    """What the names of the VM's volumes begin with."""
    return f"machines/{vm_id}"


def new_name(vm_id: str, disk_name: str, occasion: str = "") -> str:
    """A name for a new volume of the VM. It is never reused, so whatever remembers it, such as an undo step,
    cannot mean another volume later. The same *occasion*, such as a migration's id, gives the same name."""
    suffix = hashlib.sha256(occasion.encode()).hexdigest() if occasion else secrets.token_hex(6)
    return f"{directory_of(vm_id)}/{disk_name}_{suffix[:12]}.qcow2"


def volumes_of(vm: Vm) -> set[Volume]:
    """The volumes that the VM's disks write to, and those of its snapshots."""
    found = {Volume(disk.pool, disk.file) for disk in vm.disks if disk.kind == "disk"}
    for snapshot in vm.snapshots:
        pools = {disk.id: disk.pool for disk in (snapshot.hardware or vm).disks}
        found |= {Volume(pools[id], name) for id, name in snapshot.disks.items() if id in pools}
    return found


def variables_file(vm_id: str) -> str:
    """The UEFI variables of a VM."""
    return f"{directory_of(vm_id)}/uefi-variables.fd"


def check_growth(now: int, size: int) -> None:
    """Raises VmInvalidError: *size* is less than the disk has *now*. Pure."""
    if size < now:
        raise VmInvalidError(
            "cannot make a disk smaller",
            why=f"it has {readable(now)}, and what lies behind {readable(size)} would be lost",
            remedy="add a smaller disk and copy the files in the guest",
        )


def rounded(size: int, what: str) -> int:
    """The size of a disk for which *size* bytes were asked. Raises VmInvalidError: nobody can make it."""
    if not 0 < size <= LARGEST:
        raise VmInvalidError(
            f"cannot {what}",
            why=f"{readable(size)} are too many" if size > 0 else "it has no size",
            remedy=f"ask for {readable(MIB)} to {readable(LARGEST)}",
        )
    return -(-size // MIB) * MIB
