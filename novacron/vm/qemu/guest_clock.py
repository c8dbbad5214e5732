"""Sets a guest's clock through its agent after each pause, since it stops with the vCPUs."""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from novacron.vm.errors import VmError
from novacron.vm.qemu.guest_agent import GuestAgent

LONG_PAUSE_SECONDS: Final = 1.0
"""A shorter pause, as for a snapshot, costs the guest's clock less than setting it would."""
RETRY_SECONDS: Final = (0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0)
"""The delays between attempts: the agent may be busy, frozen or not yet started."""


class GuestClock:
    """The clock of one guest. It is set only while :meth:`run` runs."""

    def __init__(self, agent: GuestAgent) -> None:
        self._agent = agent
        self._behind = trio.Event()

    def mark_behind(self) -> None:
        """Have the clock set soon."""
        self._behind.set()

    def note_resume(self, stopped_at: float, resumed_at: float) -> None:
        """Have the clock set after a long pause.

        *stopped_at* is 0 if this QEMU has never paused the guest, which then was restored or has
        migrated here.
        """
        if not stopped_at or resumed_at - stopped_at >= LONG_PAUSE_SECONDS:
            self.mark_behind()

    async def run(self) -> None:
        while True:
            await self._behind.wait()
            self._behind = trio.Event()
            for delay_seconds in RETRY_SECONDS:
                with contextlib.suppress(VmError):
                    await self._agent.set_clock()
                    break
                with trio.move_on_after(delay_seconds):
                    await self._behind.wait()
                    break
