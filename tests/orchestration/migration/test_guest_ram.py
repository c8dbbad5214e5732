"""A guest gets huge pages, and memory that it never touched stays unallocated wherever it goes."""

import os
from pathlib import Path

import pytest

from novacron.orchestration.migration.forecast import compressed_size
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.launcher import Launcher
from tests.orchestration.migration.test_migrations import move
from tests.orchestration.qemu_host import MIB, create, restore, take
from tests.vm.qemu.mappings import guest_ram

pytestmark = pytest.mark.slow

DATA, DATA_ADDRESS = os.urandom(4 * MIB), 17 * MIB
SPARSE_BYTES = 48 * MIB
"""The data and what the firmware touches, in huge pages."""
HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")


def guest_of(parts):
    [guest] = parts.power.all_guests()
    return guest


def ram_of(parts):
    return guest_ram(guest_of(parts).process.pid)


def write(pid, address, data):
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        assert os.pwrite(memory.fileno(), data, guest_ram(pid).address + address) == len(data)


def read(parts, address, size):
    with open(f"/proc/{guest_of(parts).process.pid}/mem", "rb", buffering=0) as memory:
        return os.pread(memory.fileno(), size, ram_of(parts).address + address)


def check_private_and_sparse(parts):
    ram = ram_of(parts)
    assert not {"sh", "mg"} & ram.flags
    assert ram.may_get_huge_pages is (
        HUGE_PAGES.exists() and "[never]" not in HUGE_PAGES.read_text()
    )
    assert len(DATA) <= ram.resident_bytes < SPARSE_BYTES
    assert read(parts, DATA_ADDRESS, len(DATA)) == DATA


async def test_through_snapshot_restore_and_migration(hosts, monkeypatch):
    source_bytes = []
    terminate, open_memory = Guest.terminate, None

    async def measure_and_terminate(guest):
        source_bytes.append(guest_ram(guest.process.pid).resident_bytes)
        await terminate(guest)

    def write_and_open(guest):
        write(guest.process.pid, 100 * MIB, b"left by the waiting QEMU")
        return open_memory(guest)

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", memory_bytes=256 * MIB)
        write(guest_of(a).process.pid, DATA_ADDRESS, DATA)
        used, packed = await a.hypervisor.estimate_memory(guest_of(a), compressed_size)
        assert len(DATA) / 2 < packed < used < SPARSE_BYTES
        with pytest.raises(VmConflictError, match="running"):
            async with a.hypervisor.open_memory(guest_of(a)):
                pass
        await take(a, "first")
        check_private_and_sparse(a)
        await restore(a, "first")
        check_private_and_sparse(a)

        open_memory = b.hypervisor.open_memory
        monkeypatch.setattr(b.hypervisor, "open_memory", write_and_open)
        monkeypatch.setattr(Guest, "terminate", measure_and_terminate)
        await move(a, "b")
        assert len(DATA) <= source_bytes[0] < SPARSE_BYTES
        check_private_and_sparse(b)
        assert read(b, 100 * MIB, 4096) == bytes(4096)


async def test_a_host_that_forbids_access_to_qemu_receives_into_shared_memory(hosts, monkeypatch):
    async def refuse(*_):
        raise VmUnavailableError("the VM launcher refused", why="Permission denied")

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        write(guest_of(a).process.pid, DATA_ADDRESS, DATA)
        with monkeypatch.context() as patched:
            patched.setattr(Launcher, "open_proc_file", refuse)
            used, _ = await a.hypervisor.estimate_memory(guest_of(a), compressed_size)
            assert len(DATA) <= used <= 64 * MIB
            await move(a, "b")
        assert "sh" in ram_of(b).flags
        assert read(b, DATA_ADDRESS, len(DATA)) == DATA
        await move(b, "a")
        assert "sh" not in ram_of(a).flags
        assert read(a, DATA_ADDRESS, len(DATA)) == DATA
