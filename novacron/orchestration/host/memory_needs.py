"""The memory that admission and placement count for a running VM. Pure."""

from __future__ import annotations

from novacron.parsing.text import format_size
from novacron.vm.qemu.allowances import large_caches_bytes
from novacron.vm.spec import Vm


def needed_bytes(vm: Vm) -> int:
    """Return the VM's RAM and large table caches. A spec without RAM is checked without its size."""
    sizes = (disk.size_bytes for disk in vm.disks if disk.kind == "disk")
    return vm.memory_bytes and vm.memory_bytes + large_caches_bytes(sizes)


def describe_need(vm: Vm) -> str:
    caches = " with the table caches of its disks" if needed_bytes(vm) > vm.memory_bytes else ""
    return format_size(needed_bytes(vm)) + caches
