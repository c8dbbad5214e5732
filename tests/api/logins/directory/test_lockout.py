"""The limit on wrong passwords, against a model of how a domain counts them."""

from __future__ import annotations

import contextlib
import random

import pytest

from novacron.api.logins.directory.lockout import Failures, Lockout, Policy
from novacron.api.logins.errors import LoginThrottledError


@pytest.mark.parametrize("threshold", [2, 3, 5, 10])
@pytest.mark.parametrize("is_count_shown", [True, False])
def test_no_pace_of_guesses_reaches_the_threshold(threshold: int, is_count_shown: bool) -> None:
    chance, policy, lockout = random.Random(threshold), Policy(threshold, 1800), Lockout()
    domain, now, highest = Failures(), 1e9, 0
    for _ in range(2000):
        now += chance.choice([0, 1, 120, 900, 1799, 1801])
        if is_count_shown and chance.random() < 0.1:
            lockout = Lockout()  # The voter restarts, or another takes over.
        with contextlib.suppress(LoginThrottledError):
            shown = domain if is_count_shown else Failures()
            lockout.charge("ada", policy, shown, now, is_stranger=chance.random() < 0.5)
            domain = Failures(1 + domain.number * (now < domain.last_at + 1800), now)
            highest = max(highest, domain.number)
    assert highest == threshold - 1


def test_strangers_leave_an_attempt_and_a_right_password_restores_all() -> None:
    policy, lockout = Policy(3, 600), Lockout()
    lockout.charge("ada", policy, Failures(), 1000, is_stranger=True)
    with pytest.raises(LoginThrottledError) as refused:
        lockout.charge("ada", policy, Failures(), 1100, is_stranger=True)
    assert refused.value.retry_after == 500
    lockout.charge("ada", policy, Failures(), 1100, is_stranger=False)
    lockout.forget("ada")
    lockout.charge("ada", policy, Failures(), 1100, is_stranger=True)
