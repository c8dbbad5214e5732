"""Waits that end with the state that they are for, because each simulated second costs CPU time.

With ``KILLS`` in the environment, as in the release set, they take their whole time, in which a
late effect would show.
"""

from __future__ import annotations

import trio

from novacron.orchestration.availability.outages.watch import START_SECONDS
from tests.sampling import EVERY
from tests.simulation import facts

POLL_SECONDS = 0.5
STEADY_SECONDS = 3.0
"""More than lies between two heartbeats, or two writes of a guest."""
BOOT_SECONDS = 3.0


async def wait_for(condition, at_most, *, steady=STEADY_SECONDS):
    """Sleep until *condition* has held for *steady* seconds. The caller asserts what it needs."""
    with trio.move_on_after(at_most):
        if EVERY:
            await trio.sleep_forever()
        polls = 0
        while (polls := polls + 1 if condition() else 0) <= steady / POLL_SECONDS:
            await trio.sleep(POLL_SECONDS)


async def wait_until_protected(host, id, at_most):
    await wait_for(lambda: not facts.shown_on(host, id).get("exposed"), at_most, steady=5)


async def wait_until_it_runs(world, id, at_most, *, on=None, away_from=None):
    """Until the VM has one QEMU, which runs its guest."""

    def runs():
        hosts = facts.guest_hosts(world, id)
        is_there = hosts == [on] if on else hosts not in ([], [away_from])
        return is_there and len(facts.qemus_of(world, id)) == 1

    await wait_for(runs, at_most)


async def wait_until_taken_over(world, id, former, at_most):
    """Until only another host runs the guest, even if *former* cannot end its QEMU."""
    await wait_for(lambda: (on := facts.guest_hosts(world, id)) and former not in on, at_most)


async def outlast_start():
    """A node that has just started waits longer for proof that an outage is only its own."""
    await trio.sleep_until(BOOT_SECONDS + START_SECONDS)
