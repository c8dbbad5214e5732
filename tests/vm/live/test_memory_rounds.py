"""A memory snapshot's rounds, against a guest that changes its memory at a steady rate."""

import pytest

from novacron.units import GIB, MIB
from novacron.vm.live.memory_rounds import MemoryRounds

MEMORY = 200 * GIB


def save(dirty_ratio, used_bytes=MEMORY):
    """Return the bytes written before the pause and in it; *dirty_ratio* is to the pool's rate."""
    rounds, written, remaining, number = MemoryRounds(MEMORY), 0, used_bytes, 1
    while remaining > 50 * MIB:
        size = remaining
        while remaining:
            if rounds.should_pause(number, written, remaining):
                return written, min(used_bytes, remaining + (size - remaining) * dirty_ratio)
            step = min(remaining, GIB // 4)
            written, remaining = written + step, remaining - step
        number, remaining = number + 1, min(used_bytes, int(size * dirty_ratio))
    return written, remaining


@pytest.mark.parametrize(("used_bytes", "rounds"), [(MEMORY, 1), (10 * GIB, 2)])
@pytest.mark.parametrize("dirty_ratio", [0.8, 1, 5])
def test_a_round_that_does_not_shrink_is_saved_in_the_pause(dirty_ratio, used_bytes, rounds):
    live_bytes, paused_bytes = save(dirty_ratio, used_bytes)
    assert live_bytes <= rounds * used_bytes
    assert live_bytes + paused_bytes <= MemoryRounds(MEMORY).required_bytes(running=True)


@pytest.mark.parametrize("dirty_ratio", [0.01, 0.2, 0.5])
def test_rounds_that_shrink_go_on_until_the_pause_is_short(dirty_ratio):
    assert save(dirty_ratio)[1] <= 50 * MIB


def test_rounds_that_shrink_slowly_end_within_three_times_the_memory():
    assert 2 * MEMORY < sum(save(0.74)) < 3 * MEMORY
