"""How long each entry of the trash has left. Pure.

The time is counted down while the node runs, not read from the calendar: a clock that jumps, or that is
wrong after a boot, must not empty the trash.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pydantic import Field

from novacron.vm.spec import Stored

MAX_CLOCK_DRIFT_SECONDS: Final = 30.0
MIN_FIRST_SECONDS: Final = 86400.0
"""What an entry gets at least when it is first seen: it may come from a node with another clock."""


class Countdown(Stored):
    seconds_left: dict[str, float] = Field(default_factory=dict)
    """By the entry's id."""

    def advanced(
        self,
        expires_in: Mapping[str, float],
        elapsed_seconds: float,
        clock_seconds: float | None,
        retention_seconds: float,
    ) -> Countdown:
        """The countdown *elapsed_seconds* later.

        Args:
          expires_in: Every entry, with the seconds until its stated expiry by the host's clock.
          clock_seconds: How far that clock has moved meanwhile; None: unknown, as after a restart.
        """
        steady = (
            clock_seconds is not None
            and abs(clock_seconds - elapsed_seconds) <= MAX_CLOCK_DRIFT_SECONDS
        )
        least = min(MIN_FIRST_SECONDS, retention_seconds) if steady else retention_seconds
        return Countdown(
            seconds_left={
                id: self.seconds_left[id] - elapsed_seconds
                if id in self.seconds_left
                else min(max(stated, least), retention_seconds)
                for id, stated in expires_in.items()
            }
        )
