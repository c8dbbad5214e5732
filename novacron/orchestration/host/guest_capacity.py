"""The memory and vCPUs that this host has for VMs, and whether another VM fits."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Iterable, Iterator

from novacron.config.schema import VmSettings
from novacron.orchestration.frame.cluster_records import current_trial
from novacron.orchestration.host import memory_reserve
from novacron.orchestration.host.shortages import Shortage, Shortages
from novacron.parsing.text import format_count, format_size
from novacron.vm.errors import VmCapacityError
from novacron.vm.qemu.allowances import guest_capacity_bytes, large_caches_bytes
from novacron.vm.spec import Vm


class GuestCapacity:
    """Each check raises VmCapacityError."""

    def __init__(self, settings: VmSettings) -> None:
        self.migration_bytes = 0
        self.shortages = Shortages()
        host = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        self.memory_bytes = host
        self.reserve = memory_reserve.reserve_of(host, settings.reserved_memory_bytes)
        self._overcommit = settings.memory_overcommit
        self.memory_limit_bytes = self._limit_beside(self.reserve.least_bytes)
        """What no operation exceeds. Most must also respect :meth:`limit_bytes_for`."""
        self.cpus = len(os.sched_getaffinity(0))
        self.cpu_limit = int(self.cpus * settings.cpu_overcommit)

    def _limit_beside(self, reserved_bytes: int) -> int:
        return max(
            0, int(guest_capacity_bytes(self.memory_bytes - reserved_bytes) * self._overcommit)
        )

    def limit_bytes_for(self, vms: int) -> int:
        """Return the memory that so many VMs may have together, if the reserve is to stay whole."""
        # QEMU's own memory is overcommitted as its guest's is.
        limit_bytes = self._limit_beside(self.reserve.base_bytes) - vms * self.reserve.per_vm_bytes
        return max(0, min(limit_bytes, self.memory_limit_bytes))

    def describe_reserve(self, vms: int) -> str:
        """Return what the host keeps back while so many VMs run, and why, as a clause."""
        reserve = self.reserve
        kept = f"the host keeps back {format_size(reserve.total_bytes(vms))}"
        if not reserve.per_vm_bytes:
            return f"{kept}, as {memory_reserve.KEY} says"
        return (
            f"{kept}: {format_size(reserve.base_bytes)} for itself and "
            f"{format_size(reserve.per_vm_bytes)} for each VM's QEMU"
        )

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

    def check_free(
        self, vm: Vm, running: Iterable[Vm], *, with_caches: bool = True, uses_reserve: bool = False
    ) -> None:
        """Raise VmCapacityError if the *running* VMs leave too little memory or vCPUs for *vm*."""
        self.check_size(vm)
        try:
            self._check_free(vm, running, with_caches=with_caches, uses_reserve=uses_reserve)
        except VmCapacityError as exc:
            pool_bytes: Counter[str] = Counter()
            for disk in (disk for disk in vm.disks if disk.kind == "disk"):
                pool_bytes[disk.pool] += disk.size_bytes
            self.shortages.note(
                Shortage(
                    name=vm.name,
                    why=exc.why,
                    cpus=vm.cpus,
                    memory_bytes=needed_bytes(vm, with_caches=with_caches),
                    uses_reserve=uses_reserve,
                    pool_bytes=pool_bytes,
                )
            )
            raise

    def has_memory_for(self, vm: Vm, running: Iterable[Vm], *, reserve: bool) -> bool:
        """Return whether a brief helper VM fits, if need be in the *reserve*. Notes no shortage."""
        others = list(running)
        limit_bytes = self.memory_limit_bytes if reserve else self.limit_bytes_for(len(others) + 1)
        return self.committed_bytes(others) + vm.memory_bytes <= limit_bytes

    def _check_free(
        self, vm: Vm, running: Iterable[Vm], *, with_caches: bool, uses_reserve: bool
    ) -> None:
        others = [other for other in running if other.id != vm.id]
        more_cpus, more_bytes = trial.room if (trial := current_trial()) else (0, 0)
        memory = self.committed_bytes(others, with_caches=with_caches) + more_bytes
        size_bytes = needed_bytes(vm, with_caches=with_caches)
        vms = len(others) + 1 + (trial.more_vms if trial else 0)
        # A guest that gains only vCPUs takes nothing from the reserve.
        uses_reserve = uses_reserve or not size_bytes
        limit_bytes = self.memory_limit_bytes if uses_reserve else self.limit_bytes_for(vms)
        if memory + size_bytes > limit_bytes:
            is_for_reserve = memory + size_bytes <= self.memory_limit_bytes
            raise VmCapacityError(
                f"not enough memory for {vm.name}",
                why=f"the VM needs {describe_need(vm, with_caches=with_caches)}, but only {format_size(max(0, limit_bytes - memory))} of {format_size(limit_bytes)} is free after {format_count(len(others), 'running VM')}"
                + (
                    f" and {format_size(self.migration_bytes)} for migrations"
                    if self.migration_bytes
                    else ""
                )
                + ("" if uses_reserve else f"; {self.describe_reserve(vms)}"),
                remedy="stop a VM, reduce --memory, or "
                + ("set a smaller reserve" if is_for_reserve else "raise the overcommit ratio"),
                key=memory_reserve.KEY if is_for_reserve else "vm.memory_overcommit",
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
