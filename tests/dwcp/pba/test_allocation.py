"""Shares of a link, and the limits that are made of them."""

import math
import random

import numpy
import pytest

from bench.pba.deadlines import measure
from novacron.dwcp.pba.allocation import Allocator, BandwidthClaim, allocate
from novacron.dwcp.pba.traces import Trace


@pytest.mark.parametrize(
    ("claims", "shares"),
    [
        ([BandwidthClaim(4), BandwidthClaim(1)], [800, 200]),
        ([BandwidthClaim(16, ceiling=100), BandwidthClaim(2), BandwidthClaim(1)], [100, 600, 300]),
        ([BandwidthClaim(1, floor=300), BandwidthClaim(16)], [600, 400]),  # 300 of the low 500
        ([BandwidthClaim(4, floor=10), BandwidthClaim(1)], [800, 200]),
        ([BandwidthClaim(1, 2000, 24), BandwidthClaim(16)], [400, 600]),
        ([BandwidthClaim(16, 1e9, 60), BandwidthClaim(1, 2000, 24)], [600, 400]),
        ([BandwidthClaim(16, 1e9, -1), BandwidthClaim(1, 2000, 24)], [600, 400]),
        ([BandwidthClaim(16, 1e9, 5), BandwidthClaim(1, floor=100)], [800, 200]),
        ([BandwidthClaim(1, 1e9, 5), BandwidthClaim(16)], [995, 5]),
    ],
)
def test_floors_then_deadlines_then_weights(claims, shares):
    assert allocate(claims, 500, 1000) == pytest.approx(shares)


def test_all_is_given_out_and_nobody_stands_still():
    chance = random.Random(1)
    for _ in range(200):
        claims = [
            BandwidthClaim(
                chance.choice([1, 4, 64]),
                chance.uniform(0, 1e5),
                chance.choice([None, -1, 0, 4, 100]),
                chance.choice([0, 50, 5000]),
                chance.choice([math.inf, 1, 300]),
            )
            for _ in range(chance.randint(1, 6))
        ]
        shares = allocate(claims, chance.choice([0, 500, 1000]), 1000)
        assert sum(shares) == pytest.approx(min(1000, sum(one.ceiling for one in claims)))
        assert all(0 < share <= one.ceiling for share, one in zip(shares, claims, strict=True))


@pytest.mark.parametrize(
    "claims",
    [[BandwidthClaim(1), BandwidthClaim(64), BandwidthClaim(4)], [BandwidthClaim(1, 1e9, 5)]],
)
def test_nothing_is_limited_without_a_promise_or_without_a_rival(claims):
    assert not any(Allocator().limits(claims, 5e5, 1e6, used=1e6, loaded=True))


def test_room_that_is_not_used_is_lent_and_taken_back():
    allocator, claims = Allocator(), [BandwidthClaim(1, 1e9, 5), BandwidthClaim(16)]
    assert allocator.limits(claims, 5e5, 1e6, used=1e6, loaded=True) == [0, 5000]
    assert allocator.limits(claims, 5e5, 1e6, used=1e5, loaded=False)[1] > 9e5
    later = [allocator.limits(claims, 5e5, 1e6, used=1e6, loaded=True)[1] for _ in range(4)]
    assert later[-1] < 1e5


def test_deadlines_are_kept_on_a_link_that_wanders():
    rates = 1e6 * numpy.random.default_rng(1).lognormal(0, 0.5, 100).repeat(6)
    found = measure([Trace("made", "made", rates)], None, replays=60)
    assert found["kept"] >= 0.95 > 0.6 > found["kept_by_weight_alone"]
    assert found["left_to_others"] > 0.1
    assert measure([Trace("short", "made", rates[:40])], None) is None


def test_limits_soon_follow_a_link_that_has_become_much_faster():
    allocator, used = Allocator(), 1e6
    for _ in range(12):
        used = sum(
            allocator.limits([BandwidthClaim(1, floor=1)] * 2, 5e5, 1e6, used=used, loaded=False)
        )
    assert used > 1e8
