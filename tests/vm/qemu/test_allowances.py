"""Limits leave room for what the kernel needs beside a guest of any size."""

import pytest

from novacron.units import GIB, MIB
from novacron.vm.qemu.allowances import cpu_limit, guest_capacity_bytes, memory_limit_bytes

MEASURED_TABLE_BYTES_PER_GIB = 6.5 * MIB


@pytest.mark.parametrize("gib", [1, 75, 512, 4096])
def test_a_guest_that_touched_all_its_memory_stays_below_its_limit(gib):
    spare = memory_limit_bytes(gib * GIB, 1) - gib * (GIB + MEASURED_TABLE_BYTES_PER_GIB)
    assert 768 * MIB <= spare <= 856 * MIB + gib * GIB / 100


@pytest.mark.parametrize("gib", [1, 75, 512, 4096])
def test_a_full_host_has_room_for_the_tables_of_its_guests(gib):
    guests = guest_capacity_bytes(gib * GIB)
    assert 0.99 * gib * GIB < guests + guests / GIB * MEASURED_TABLE_BYTES_PER_GIB <= gib * GIB


def test_the_threads_of_nic_queues_take_no_vcpus_time():
    assert cpu_limit(16, [1]) == cpu_limit(16) == 22
    assert cpu_limit(16, [16, 16]) > 16 + 32 - 1
