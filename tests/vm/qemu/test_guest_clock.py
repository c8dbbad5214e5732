"""A guest's clock is set after a long pause, and again while its agent does not respond."""

import pytest
import trio

from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.qemu.guest_clock import RETRY_SECONDS, GuestClock


class Agent:
    """Fails the first *failures* requests to set the clock."""

    def __init__(self, failures):
        self.failures, self.requests = failures, 0

    async def set_clock(self):
        self.requests += 1
        if self.requests <= self.failures:
            raise VmUnresponsiveError("the agent did not respond")


@pytest.mark.parametrize(
    ("stopped_at", "failures", "requests"),
    [(9.5, 0, 0), (9.0, 0, 1), (0.0, 0, 1), (9.0, 2, 3), (9.0, 100, len(RETRY_SECONDS))],
    ids=["short pause", "long pause", "arrived", "busy agent", "no agent"],
)
async def test_the_clock_is_set_after_a_resume(autojump_clock, stopped_at, failures, requests):
    agent = Agent(failures)
    clock = GuestClock(agent)
    clock.note_resume(stopped_at, resumed_at=10.0)
    with trio.move_on_after(10 * sum(RETRY_SECONDS)):
        await clock.run()
    assert agent.requests == requests
