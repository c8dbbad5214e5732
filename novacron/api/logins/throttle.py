"""Slows the guessing of passwords and codes down, without letting a stranger lock a user out.

Nothing is ever locked: each limit is a budget of failures that refills. Strangers can exhaust only
the budgets for unfamiliar addresses. An address from which the user has logged in before, and a
recovery code, each have a budget of their own.

The budgets are in memory, because all nodes send passwords to the same voter (see ``relay``). So a
failure costs no write to the cluster state.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Sequence
from typing import Final, Literal

import trio

from novacron.api.logins.errors import LoginRefusedError, LoginThrottledError
from novacron.pacing.rates import Buckets, address_key

Standing = Literal["stranger", "familiar address", "recovery code"]

# The failures that are free, and the seconds after which one more is allowed.
PER_USER_AND_ADDRESS: Final = (5, 120.0)
PER_ADDRESS: Final = (30, 10.0)
PER_USER: Final = (30, 30.0)
"""Refills four times as fast as one address may fail, so only many addresses can exhaust it."""
WRONG_CODES_PER_USER: Final = (10, 600.0)
"""Only someone who knows the password gets this far."""


class Throttle:
    """An *account* is any text that stands for one user name, whether or not the user exists."""

    def __init__(self) -> None:
        self._pairs, self._addresses, self._users, self._codes = (
            Buckets(1 / seconds, free)
            for free, seconds in (PER_USER_AND_ADDRESS, PER_ADDRESS, PER_USER, WRONG_CODES_PER_USER)
        )

    def attempt(
        self, account: str, source: str, standing: Standing
    ) -> contextlib.AbstractContextManager[None]:
        """Admit a guess or raise LoginThrottledError. It counts if it raises LoginRefusedError."""
        address = address_key(source)
        if standing == "recovery code":
            return _charged([(self._pairs, f"{account} recovery")])
        pair = (self._pairs, f"{account} {address}")
        if standing == "familiar address":
            return _charged([pair])
        # The address first: one that is refused must not push other keys out of the buckets.
        return _charged([(self._addresses, address), pair, (self._users, account)])

    def code_attempt(self, account: str) -> contextlib.AbstractContextManager[None]:
        """Like :meth:`attempt`, for a TOTP code that comes with the right password."""
        return _charged([(self._codes, account)])


@contextlib.contextmanager
def _charged(budgets: Sequence[tuple[Buckets, str]]) -> Iterator[None]:
    """Charge in advance, so that concurrent guesses count too, and refund what was no failure."""
    charged = []
    try:
        for buckets, key in budgets:
            if wait := buckets.take(key, trio.current_time()):
                raise LoginThrottledError(
                    "too many failed logins",
                    why=f"the next attempt is allowed in {math.ceil(wait)} s",
                    remedy="wait, or give a recovery code with the password: `novacron login --recovery`",
                    retry_after=wait,
                )
            charged.append((buckets, key))
        yield
    except LoginRefusedError:
        charged.clear()
        raise
    finally:
        for buckets, key in charged:
            buckets.take(key, trio.current_time(), -1.0)
