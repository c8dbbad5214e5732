"""Gives an imported VM the I/O settings of its source, and lists those that it cannot have. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from novacron.orchestration.vms.io_defaults import with_io_defaults, with_ring
from novacron.record import Record
from novacron.vm.foreign.model import ForeignDisk, ForeignNic, ForeignVm
from novacron.vm.settings import QEMU_NIC_RING, DiskCache
from novacron.vm.spec import Disk, Vm

_TOO_OLD = "a node or paired site may have a release without it"
_SYNCS = "the guest must flush its writes"
_DIFFERENCES = {
    "directsync": _SYNCS,
    "writethrough": _SYNCS,
    "unsafe": "the guest's flushes reach the storage",
}
"""What changes for the cache modes of which only the use of the page cache is kept."""


class Destination(Record):
    is_supported: bool  # by all nodes and paired sites
    why_not_direct: str  # of the VM's pool
    has_native_aio: bool
    why_no_io_thread: Callable[[Disk], str]


def with_source_io(vm: Vm, source: ForeignVm, here: Destination) -> tuple[Vm, list[str]]:
    """Return *vm*, whose disks and NICs have the order of the source's, and what is not carried over."""
    wanted = next((_cache_of(disk) for disk in source.disks if disk.cache), None)
    why_not = "" if wanted != "direct" else here.why_not_direct if here.is_supported else _TOO_OLD
    is_kept = wanted is not None and not why_not
    vm = vm.model_copy(update={"disk_cache": wanted}) if is_kept else vm
    vm = with_io_defaults(vm, chooses_cache=not is_kept, is_supported=here.is_supported)
    is_native = here.has_native_aio and vm.disk_cache != "cached"
    lost = [
        note
        for disk in source.disks
        for note in (*_lost_cache(disk, vm, why_not), *_lost_aio(disk, is_native=is_native))
    ]
    vm = _with_io_threads(vm, source.disks, here, lost)
    return _with_rings(vm, source.nics, here, lost), lost


def _cache_of(disk: ForeignDisk) -> DiskCache:
    return "direct" if disk.cache in ("none", "directsync") else "cached"


def _lost_cache(disk: ForeignDisk, vm: Vm, why_not: str) -> Iterator[str]:
    if disk.cache and _cache_of(disk) != vm.disk_cache:
        why = why_not if why_not and _cache_of(disk) == "direct" else "all disks have one mode"
        yield f"cache={disk.cache} of {disk.label}: {why}, so --disk-cache is {vm.disk_cache}"
    elif disk.cache in _DIFFERENCES:
        yield f"cache={disk.cache} of {disk.label}: {_DIFFERENCES[disk.cache]}"


def _lost_aio(disk: ForeignDisk, *, is_native: bool) -> Iterator[str]:
    aio = "native" if is_native else "threads"
    if disk.aio not in ("", aio):
        yield f"aio={disk.aio} of {disk.label}: the disk has aio={aio}"


def _with_io_threads(
    vm: Vm, sources: Sequence[ForeignDisk], here: Destination, lost: list[str]
) -> Vm:
    reasons = {
        source.label: here.why_no_io_thread(disk) or ("" if here.is_supported else _TOO_OLD)
        for disk, source in zip(vm.disks, sources, strict=True)
        if source.has_io_thread
    }
    lost += [f"the I/O thread of {label}: {why}" for label, why in reasons.items() if why]
    return vm.model_copy(update={"io_threads": not all(reasons.values())})


def _with_rings(vm: Vm, sources: Sequence[ForeignNic], here: Destination, lost: list[str]) -> Vm:
    nics = list(vm.nics)
    for index, (nic, source) in enumerate(zip(vm.nics, sources, strict=False)):
        if source.receive_ring > QEMU_NIC_RING and not here.is_supported:
            lost.append(f"the receive ring of {source.receive_ring} of {source.label}: {_TOO_OLD}")
        elif source.receive_ring:
            nics[index] = with_ring(nic, source.receive_ring)
    return vm.model_copy(update={"nics": tuple(nics)})
