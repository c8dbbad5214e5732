"""Keeps the record of a VM with fail-over or a replica within one value of the cluster state."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from novacron.parsing.text import format_size
from novacron.units import KIB
from novacron.vm.errors import VmCapacityError
from novacron.vm.spec import Image, Snapshot, Vm

MAX_PUBLISHED_BYTES: Final = 512 * KIB
"""The cluster state's limit, whose module a standalone node does not import."""
MAX_ACCEPTED_BYTES: Final = 448 * KIB
"""Leaves room for what is never refused, such as a backup's snapshot or a removed disk's entry."""
_ENVELOPE_BYTES: Final = 1 * KIB  # what the published record adds: nodes, labels, field names
_VALUE_BYTES: Final = 64  # less than any rule, disk or snapshot
_BYTES_PER_POOL: Final = 256  # its identity and stamp
SHRINK_REMEDY: Final = "delete snapshots, trash entries or firewall rules, or create the VM with less user data, which can load the rest with #include URL"


def check_record_growth(what: str, vm: Vm, before: Vm | None = None) -> None:
    """Raise VmCapacityError if a change from *before* to *vm* could cost the VM its protection.

    A record that is too large already may still change, if it does not grow by more than a few values.
    """
    if not _is_protected(vm) or (size := _size_bytes(vm)) <= MAX_ACCEPTED_BYTES:
        return
    if before is not None and _is_protected(before) and size <= _size_bytes(before) + _VALUE_BYTES:
        return
    raise VmCapacityError(
        what,
        why=f"the VM's record would have {format_size(size)}, including {format_size(len(vm.user_data.encode()))} of user data and {len(vm.snapshots)} snapshots and trash entries; with fail-over or a replica it must fit the cluster state, and may have {format_size(MAX_ACCEPTED_BYTES)}",
        remedy=SHRINK_REMEDY,
    )


def check_room_for_snapshot(what: str, vm: Vm) -> None:
    """Check as :func:`check_record_growth` that *vm* can get another snapshot or trash entry."""
    if _is_protected(vm):
        disks = {disk.id: disk.file for disk in vm.disks}
        snapshots = (*vm.snapshots, Snapshot(name="", disks=disks, hardware=vm.hardware()))
        check_record_growth(what, vm.model_copy(update={"snapshots": snapshots}), vm)


def why_too_large(vm: Vm, images: Mapping[str, Image]) -> str:
    """Return why the record of a protected *vm* cannot be published, or an empty string."""
    if not _is_protected(vm):
        return ""
    size = _size_bytes(vm) + _ENVELOPE_BYTES
    size += sum(_size_bytes(images[id]) for id in (vm.kernel, vm.initrd) if id and id in images)
    size += _BYTES_PER_POOL * len({vm.pool, *(disk.pool for disk in vm.disks)})
    if size <= MAX_PUBLISHED_BYTES:
        return ""
    return f"the VM's record exceeds the cluster state's limit of {format_size(MAX_PUBLISHED_BYTES)}; {SHRINK_REMEDY}"


def _is_protected(vm: Vm) -> bool:
    return vm.on_node_loss == "restart" or bool(vm.replicate_seconds)


def _size_bytes(record: Vm | Image) -> int:
    return len(record.model_dump_json().encode())
