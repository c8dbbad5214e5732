"""A clock for tests in which a short time-out must strike at one point, and not before.

Without threads, processes or TCP, take Trio's ``autojump_clock``. With them that clock would jump
while they work. Such a test takes ``steered_clock`` as an argument, and slows it down wherever a
busy machine could run into the time-out.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from trio.lowlevel import current_statistics
from trio.testing import MockClock, wait_all_tasks_blocked

SLOWED_RATE = 1 / 30
"""Not zero: loops that poll have to go on."""


@contextmanager
def slowed(clock: MockClock) -> Iterator[None]:
    """Within the block, each of Trio's time-outs and sleeps takes thirty times as long."""
    clock.rate = SLOWED_RATE
    try:
        yield
    finally:
        resume(clock)


def resume(clock: MockClock) -> None:
    """Return to the real pace, also within :func:`slowed`, once the time-out may strike."""
    clock.rate = 1


async def advance(clock: MockClock, seconds: float) -> None:
    """Let *seconds* pass with the event loop running. One jump would be a stall of the node."""
    end = clock.current_time() + seconds
    while (left_seconds := end - clock.current_time()) > 0:
        await wait_all_tasks_blocked()
        clock.jump(min(left_seconds, max(0, current_statistics().seconds_to_next_deadline)))
