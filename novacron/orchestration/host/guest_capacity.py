"""The memory and vCPUs that this host has for VMs, and whether another VM fits."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator

from novacron.config.schema import VmSettings
from novacron.orchestration.frame.cluster_records import current_trial
from novacron.parsing.text import format_count, format_size
from novacron.vm.errors import VmCapacityError
from novacron.vm.qemu.allowances import guest_capacity_bytes, large_caches_bytes
from novacron.vm.spec import Vm


class GuestCapacity:
    """Each check raises VmCapacityError."""

    def __init__(self, settings: VmSettings) -> None:
        self.migration_bytes = 0
        host = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        self.memory_bytes = host
        for_guests = guest_capacity_bytes(host - settings.reserved_memory_bytes)
        self.memory_limit_bytes = max(0, int(for_guests * settings.memory_overcommit))
        self.cpus = len(os.sched_getaffinity(0))
        self.cpu_limit = int(self.cpus * settings.cpu_overcommit)

    def check_size(self, vm: Vm) -> None:
        """Raise VmCapacityError if *vm* alone exceeds this host's memory or vCPU limit."""
        self.check_memory_size(vm)
        self.check_vcpu_count(vm)

    def check_memory_size(self, vm: Vm, *, needs_edit: bool = False) -> None:
        """With *needs_edit* the remedy names `vm edit`, since the refused command cannot resize."""
        if vm.memory_bytes > self.memory_limit_bytes:
            raise VmCapacityError(
                f"{vm.name} is too large for this host",
                why=f"the VM needs {format_size(vm.memory_bytes)} of memory; the limit for VMs is {format_size(self.memory_limit_bytes)} of {format_size(self.memory_bytes)}",
                remedy=f"reduce the VM's memory with {_edit_option(vm, '--memory SIZE', needs_edit)}",
                key="vm.memory_overcommit",
            )

    def check_vcpu_count(self, vm: Vm, *, needs_edit: bool = False) -> None:
        if vm.cpus > self.cpu_limit:
            raise VmCapacityError(
                f"{vm.name} is too large for this host",
                why=f"the VM needs {format_count(vm.cpus, 'vCPU')}; the limit for VMs is {self.cpu_limit}",
                remedy=f"reduce the VM's vCPUs with {_edit_option(vm, '--cpus N', needs_edit)}",
                key="vm.cpu_overcommit",
            )

    @contextlib.contextmanager
    def reserving_migration_memory(self, memory_bytes: int) -> Iterator[None]:
        """Reserve host memory for a migration's page cache, so that no VM is given it."""
        self.migration_bytes += memory_bytes
        try:
            yield
        finally:
            self.migration_bytes -= memory_bytes

    def committed_bytes(self, running: Iterable[Vm], *, with_caches: bool = True) -> int:
        """Return the memory committed to VMs and migrations; the latter never exceed the limit."""
        vm_bytes = sum(needed_bytes(vm, with_caches=with_caches) for vm in running)
        return max(vm_bytes, min(vm_bytes + self.migration_bytes, self.memory_limit_bytes))

    def check_free(self, vm: Vm, running: Iterable[Vm], *, with_caches: bool = True) -> None:
        """Raise VmCapacityError if the *running* VMs leave too little memory or vCPUs for *vm*."""
        self.check_size(vm)
        others = [other for other in running if other.id != vm.id]
        more_cpus, more_bytes = trial.room if (trial := current_trial()) else (0, 0)
        memory = self.committed_bytes(others, with_caches=with_caches) + more_bytes
        if memory + needed_bytes(vm, with_caches=with_caches) > self.memory_limit_bytes:
            raise VmCapacityError(
                f"not enough memory for {vm.name}",
                why=f"the VM needs {describe_need(vm, with_caches=with_caches)}, but only {format_size(self.memory_limit_bytes - memory)} of {format_size(self.memory_limit_bytes)} is free after {format_count(len(others), 'running VM')}"
                + (
                    f" and {format_size(self.migration_bytes)} for migrations"
                    if self.migration_bytes
                    else ""
                ),
                remedy="stop a VM, reduce --memory, or raise the overcommit ratio",
                key="vm.memory_overcommit",
            )
        cpus = sum(other.cpus for other in others) + more_cpus
        if cpus + vm.cpus > self.cpu_limit:
            raise VmCapacityError(
                f"not enough vCPUs for {vm.name}",
                why=f"the VM needs {vm.cpus}, but only {self.cpu_limit - cpus} of {self.cpu_limit} are free",
                remedy="stop a VM, or raise the overcommit ratio",
                key="vm.cpu_overcommit",
            )


def needed_bytes(vm: Vm, *, with_caches: bool = True) -> int:
    """Return the VM's RAM and large table caches. A spec without RAM is checked without its size."""
    sizes = (disk.size_bytes for disk in vm.disks if with_caches and disk.kind == "disk")
    return vm.memory_bytes and vm.memory_bytes + large_caches_bytes(sizes)


def describe_need(vm: Vm, *, with_caches: bool = True) -> str:
    size_bytes = needed_bytes(vm, with_caches=with_caches)
    caches = " with the table caches of its disks" if size_bytes > vm.memory_bytes else ""
    return format_size(size_bytes) + caches


def _edit_option(vm: Vm, option: str, needs_edit: bool) -> str:
    return f"`novacron vm edit {vm.name} {option}`" if needs_edit else option.split()[0]
