"""Keeps wrong passwords below the number at which the directory locks a person out everywhere.

A directory forgets failures only after a whole window without one, so a budget that refills would
reach its limit sooner or later.
"""

from __future__ import annotations

import math
from typing import Final

from cachetools import LRUCache

from novacron.api.logins.errors import LoginThrottledError
from novacron.record import Record

MAX_REMEMBERED: Final = 20_000


class Policy(Record):
    threshold: int
    """The failures that lock a person out; 0 if none do."""
    window_seconds: float


class Failures(Record):
    number: int = 0
    last_at: float = 0.0


class Lockout:
    """Servers count separately, and may hide their count, so this voter counts too."""

    def __init__(self) -> None:
        self._own: LRUCache[str, Failures] = LRUCache(MAX_REMEMBERED)

    def charge(
        self, key: str, policy: Policy, reported: Failures, now: float, *, is_stranger: bool
    ) -> None:
        """Count a guess until :meth:`forget`, or raise LoginThrottledError."""
        if not policy.threshold:
            return
        counts = reported, self._own.get(key, Failures())
        recent = [one for one in counts if now < one.last_at + policy.window_seconds]
        # Strangers leave one attempt to the person's familiar addresses and recovery codes.
        allowed = max(1, policy.threshold - (2 if is_stranger else 1))
        if spent := [one.last_at for one in recent if one.number >= allowed]:
            wait = max(spent) + policy.window_seconds - now
            raise LoginThrottledError(
                "too many failed logins",
                why=f"more could lock the account in the directory; the next attempt is allowed in {math.ceil(wait)} s",
                remedy="wait, or log in from an address that you have used before",
                retry_after=wait,
            )
        self._own[key] = Failures(max((one.number for one in recent), default=0) + 1, now)

    def forget(self, key: str) -> None:
        """Note a right password, after which the directory counts from zero too."""
        self._own.pop(key, None)
