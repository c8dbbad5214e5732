"""A guest that gets no room is left out for the true reason."""

import pytest

from novacron.orchestration.checks.selftest.results import LeftOutError
from novacron.orchestration.checks.selftest.room import require_room, require_space, room_of
from novacron.units import GIB, MIB


def room(used_gib=0, used_cpus=0):
    """Of a host with 2 CPUs and 16 GiB."""
    memory = {"memory_bytes": 16 * GIB, "memory_limit_bytes": 16 * GIB}
    used = {"memory_committed_bytes": used_gib * GIB, "cpus_committed": used_cpus}
    return room_of({"cpus": 2, "cpus_limit": 16} | memory | used)


def test_an_empty_host_has_room_for_more_vcpus_than_it_has_cpus():
    require_room("b", room(), 8 * GIB, 8)
    assert room().useful_cpus == 2
    assert room(used_cpus=15).useful_cpus == 1


@pytest.mark.parametrize(
    ("found", "gib", "cpus", "code", "cause", "helps_to_wait"),
    [
        (room(), 9, 1, "room.memory", "too small for a guest with 9 GiB of memory", False),
        (room(), 1, 9, "room.cpus", "too small for a guest with 9 vCPUs", False),
        (room(used_gib=15), 1, 9, "room.cpus", "too small for a guest with 9 vCPUs", False),
        (room(used_gib=15), 1, 1, "room.memory", "too full for a guest with 1 GiB of memory", True),
        (room(used_cpus=12), 1, 3, "room.cpus", "too full for a guest with 3 vCPUs", True),
        (room(used_cpus=20), 1, 1, "room.cpus", "half of what is free, 0", True),
    ],
)
def test_only_a_full_host_is_called_full(found, gib, cpus, code, cause, helps_to_wait):
    with pytest.raises(LeftOutError, match=cause) as refused:
        require_room("b", found, gib * GIB, cpus)
    assert refused.value.code == code
    assert ("more room" in refused.value.remedy) == helps_to_wait


@pytest.mark.parametrize(
    ("size_mib", "free_mib", "cause", "remedy"),
    [
        (1000, 1000, "is too small", "enlarge"),
        (2000, 1000, "has only 1000 MiB free", "free some space"),
        (100_000, 10_100, "would raise the alert", "free some space"),
    ],
)
def test_only_a_full_pool_is_called_full(size_mib, free_mib, cause, remedy):
    with pytest.raises(LeftOutError, match=cause) as refused:
        require_space("pool p", size_mib * MIB, free_mib * MIB, 512 * MIB)
    assert refused.value.remedy.startswith(remedy)


def test_a_pool_whose_alert_fires_anyway_is_used_while_it_has_room():
    require_space("pool p", 100 * GIB, 5 * GIB, 512 * MIB)
