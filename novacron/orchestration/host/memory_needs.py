"""The memory that admission and placement count for a running VM. Pure."""

from __future__ import annotations

from novacron.parsing.text import format_size
from novacron.vm.qemu.allowances import large_caches_bytes
from novacron.vm.spec import Vm


def needed_bytes(vm: Vm, *, with_caches: bool = True) -> int:
    """Return the VM's RAM and large table caches. A spec without RAM is checked without its size."""
    sizes = (disk.size_bytes for disk in vm.disks if with_caches and disk.kind == "disk")
    return vm.memory_bytes and vm.memory_bytes + large_caches_bytes(sizes)


def describe_need(vm: Vm, *, with_caches: bool = True) -> str:
    size_bytes = needed_bytes(vm, with_caches=with_caches)
    caches = " with the table caches of its disks" if size_bytes > vm.memory_bytes else ""
    return format_size(size_bytes) + caches
