"""Computes trash retention left, counting only node uptime: a wrong clock must not empty it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pydantic import Field

from novacron.files.stored import Stored

MAX_CLOCK_DRIFT_SECONDS: Final = 30.0
MIN_INITIAL_SECONDS: Final = 86400.0
"""Minimum time left for a newly seen entry, which may come from a node with another clock."""


class Countdown(Stored):
    seconds_left: dict[str, float] = Field(default_factory=dict)

    def advanced(
        self,
        expires_in: Mapping[str, float],
        elapsed_seconds: float,
        clock_seconds: float | None,
        retention_seconds: float,
    ) -> Countdown:
        """Return the countdown as it stands *elapsed_seconds* later.

        *expires_in* has the seconds until each entry's expiry by the host's clock, and
        *clock_seconds* how far that clock has advanced (None if unknown, as after a restart).
        """
        steady = (
            clock_seconds is not None
            and abs(clock_seconds - elapsed_seconds) <= MAX_CLOCK_DRIFT_SECONDS
        )
        least = min(MIN_INITIAL_SECONDS, retention_seconds) if steady else retention_seconds
        return Countdown(
            seconds_left={
                id: self.seconds_left[id] - elapsed_seconds
                if id in self.seconds_left
                else min(max(stated, least), retention_seconds)
                for id, stated in expires_in.items()
            }
        )
