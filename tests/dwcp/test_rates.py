from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.dwcp.rates import WINDOW_SECONDS, RateMeter, eta_seconds, split_limit


def test_the_rate_is_that_of_the_last_seconds() -> None:
    meter = RateMeter()
    assert meter.rate(0.0) == 0.0
    for tenth in range(200):
        now = tenth / 10
        meter.add_sample(now, int(1000 * min(now, 10.0)))  # 1000 a second, and nothing after ten
        if tenth == 90:
            assert meter.rate(now) == pytest.approx(1000, rel=0.01)
    assert meter.rate(19.9) == 0.0


def test_a_stall_shows_also_without_new_samples() -> None:
    meter = RateMeter()
    meter.add_sample(0.0, 0)
    meter.add_sample(1.0, 1000)
    assert meter.rate(1.0) == 1000
    assert meter.rate(10.0) == 100


def test_a_count_that_begins_anew_is_no_negative_rate() -> None:
    meter = RateMeter()
    meter.add_sample(0.0, 5000)
    meter.add_sample(1.0, 10)
    assert meter.rate(1.0) == 0.0


def test_a_meter_keeps_no_more_than_its_window() -> None:
    meter = RateMeter()
    for step in range(1000):
        meter.add_sample(step * 0.5, step)
    assert len(meter._samples) <= WINDOW_SECONDS / 0.5 + 2


def test_nobody_can_tell_how_long_what_stands_still_takes() -> None:
    assert eta_seconds(100, 0.0) is None
    assert eta_seconds(0, 0.0) == 0.0
    assert eta_seconds(100, 50.0) == 2.0


@given(st.integers(1, 10**12), st.integers(0, 1000), st.booleans())
def test_shares_keep_to_the_limit_together(limit: int, large: int, small: bool) -> None:
    part = split_limit(limit, large, small)
    assert part >= 1
    assert part * (large + small) <= max(limit, large + small)


def test_no_limit_is_shared_as_none() -> None:
    assert split_limit(0, 5, True) == 0
