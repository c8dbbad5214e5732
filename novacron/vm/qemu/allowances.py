"""Memory and time that a VM needs in proportion to its size. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from novacron.record import Record
from novacron.units import GIB, MIB
from novacron.vm.storage import table_cache

QEMU_BYTES = 512 * MIB  # for QEMU itself
TRANSLATED_CODE_BYTES = QEMU_BYTES // 2  # emulation's share of that; QEMU's default is 1 GiB
DISK_IO_BYTES = 256 * MIB  # for writes in flight, and a backup's buffers
DISK_BYTES = 96 * MIB  # for a disk's block jobs, and librbd's cache or that of its base image
FILE_BYTES = MIB  # for an open qcow2 file's first-level table and reference counts
BITMAPS_PER_FILE = 8  # of backup targets, sites, the replica and block jobs
DISK_BYTES_PER_BITMAP_BYTE = 8 * table_cache.CLUSTER_BYTES
QEMU_CPUS = 2.0  # for the main thread, which serves the disks, and for a migration
NETWORK_CPUS_PER_VCPU = 0.25  # vhost-net's threads count towards the VM
VCPU_BYTES = 8 * MIB  # for a vCPU's thread, its queues and KVM's state
GUEST_BYTES_PER_TABLE_BYTE = 128
"""For each GiB that a guest has touched, the kernel keeps 2 MiB of page tables, 2.5 MiB of index if
the memory is shared, and 2 MiB of KVM's tables. This rounds them up to 8 MiB."""
SECONDS_PER_GIB = 1.0  # to map or free a guest's memory, page by page, on a busy host


class OpenDisk(Record):
    """A disk, and how many files QEMU has open for it."""

    size_bytes: int
    written_files: int
    """Those that it opened for writing, with :func:`table_cache.table_cache_options`."""
    backing_files: int


def memory_limit_bytes(guest_bytes: int, vcpus: int, disks: Iterable[OpenDisk] = ()) -> int:
    """Return a VM's cgroup ``memory.max``; page tables count twice as a margin against OOM."""
    tables = guest_bytes // GUEST_BYTES_PER_TABLE_BYTE
    own_bytes = QEMU_BYTES + DISK_IO_BYTES + vcpus * VCPU_BYTES
    return guest_bytes + 2 * tables + own_bytes + disks_bytes(disks)


def disks_bytes(disks: Iterable[OpenDisk]) -> int:
    """Return the memory that QEMU takes for *disks* once the guest has used all of them."""
    return sum(
        DISK_BYTES
        + disk.written_files * file_bytes(disk.size_bytes)
        + disk.backing_files * file_bytes(disk.size_bytes, table_cache.DEFAULT_CACHE_DISK_BYTES)
        for disk in disks
    )


def file_bytes(size_bytes: int, covered_bytes: int = table_cache.MAX_CACHED_DISK_BYTES) -> int:
    """Return the memory for one file of a disk, whose table cache covers up to *covered_bytes*."""
    cache_bytes = min(size_bytes, covered_bytes) // table_cache.DISK_BYTES_PER_TABLE_BYTE
    return FILE_BYTES + cache_bytes + BITMAPS_PER_FILE * size_bytes // DISK_BYTES_PER_BITMAP_BYTE


def large_caches_bytes(disk_sizes: Iterable[int]) -> int:
    """Return what admission adds to a VM's RAM: its disks' table caches beyond QEMU's default.

    The pool does not matter, because a running VM's disk can move out of Ceph.
    """
    covered = (min(size, table_cache.MAX_CACHED_DISK_BYTES) for size in disk_sizes)
    beyond_bytes = sum(max(0, size - table_cache.DEFAULT_CACHE_DISK_BYTES) for size in covered)
    return beyond_bytes // table_cache.DISK_BYTES_PER_TABLE_BYTE


def cpu_limit(vcpus: int, nic_queues: Iterable[int] = (), io_threads: int = 0) -> float:
    """Return a VM's cgroup ``cpu.max`` in CPUs, such that I/O and migration take no vCPU's time."""
    # Each queue has a thread. QEMU's share covers that of a NIC with one.
    network_cpus = max(vcpus * NETWORK_CPUS_PER_VCPU, sum(count - 1 for count in nic_queues))
    return vcpus + network_cpus + min(io_threads, vcpus) + QEMU_CPUS


def guest_capacity_bytes(host_bytes: int) -> int:
    """Return how much guest memory fits into *host_bytes*, allowing for its page tables."""
    return host_bytes * GUEST_BYTES_PER_TABLE_BYTE // (GUEST_BYTES_PER_TABLE_BYTE + 1)


def scaled_seconds(base_seconds: float, guest_bytes: int) -> float:
    """Return a timeout that grows with the guest's memory size."""
    return base_seconds + guest_bytes // GIB * SECONDS_PER_GIB
