"""A stopped clock that advances only after another process has worked, however long that takes."""

import pytest
import trio

from novacron.pacing import stalls
from tests.waiting import until


def hide_ticks(monkeypatch):
    """Keep the jumps of :func:`advance_after_work` from counting as stalls of the node."""
    monkeypatch.setattr(stalls, "TICK_SECONDS", 3600)


async def advance_after_work(clock, interval_seconds, read_progress):
    """Let a loop that samples a process every *interval_seconds* find that it has gone on."""

    def is_asleep():
        remaining = trio.lowlevel.current_statistics().seconds_to_next_deadline
        return remaining == pytest.approx(interval_seconds)

    await until(is_asleep, real_time=True)
    before = read_progress()
    await until(lambda: read_progress() != before, real_time=True)
    clock.jump(interval_seconds)
