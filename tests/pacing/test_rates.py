from __future__ import annotations

import math

from hypothesis import given
from hypothesis import strategies as st

from novacron.pacing.rates import Bucket, Buckets, address_key


def test_a_burst_passes_and_the_next_call_gets_a_delay() -> None:
    buckets = Buckets(rate=2.0, burst=3)
    assert [buckets.take("a", 0.0) for _ in range(3)] == [0.0, 0.0, 0.0]
    assert buckets.take("a", 0.0) == 0.5
    assert buckets.take("a", 0.5) == 0.0
    assert buckets.take("a", 0.5) == 0.5


def test_callers_do_not_share_a_bucket() -> None:
    buckets = Buckets(rate=1.0, burst=1)
    assert buckets.take("a", 0.0) == 0.0
    assert buckets.take("b", 0.0) == 0.0
    assert buckets.take("a", 0.0) > 0.0


@given(
    st.floats(0.1, 1000),
    st.integers(1, 100),
    st.lists(st.tuples(st.floats(0, 10), st.floats(0.1, 20)), max_size=50),
)
def test_throughput_never_exceeds_the_rate_plus_one_burst(
    rate: float, burst: int, calls: list[tuple[float, float]]
) -> None:
    buckets = Buckets(rate, burst)
    now = passed = 0.0
    for pause, cost in calls:
        now += pause
        if buckets.take("a", now, cost) == 0.0:
            passed += min(cost, burst)
    assert passed <= burst + rate * now + 1e-6 * (1 + rate * now)


@given(st.floats(0.1, 1000), st.integers(1, 100), st.floats(0.1, 200))
def test_a_call_passes_after_the_returned_delay(rate: float, burst: int, cost: float) -> None:
    buckets = Buckets(rate, burst)
    now = 0.0
    while (wait := buckets.take("a", now, cost)) == 0.0:
        pass
    assert math.isfinite(wait)
    assert buckets.take("a", now + wait * (1 + 1e-9) + 1e-9, cost) == 0.0


def test_a_full_table_evicts_the_least_recently_used_bucket() -> None:
    buckets = Buckets(rate=1.0, burst=1, capacity=2)
    buckets.take("a", 0.0)
    buckets.take("b", 0.0)
    buckets.take("a", 0.1)
    buckets.take("c", 0.1)
    assert len(buckets) == 2
    assert buckets.take("a", 0.1) > 0.0, "the busy one is remembered"
    assert buckets.take("b", 0.1) == 0.0


def test_a_lower_burst_caps_the_tokens_of_existing_buckets() -> None:
    buckets = Buckets(rate=1.0, burst=100)
    buckets.take("a", 0.0)
    buckets.set_limits(rate=1.0, burst=2)
    assert [buckets.take("a", 0.0) > 0 for _ in range(3)] == [False, False, True]


def test_ipv6_clients_in_one_64_bit_prefix_share_a_key() -> None:
    assert address_key("2001:db8:1:2:3::4") == address_key("2001:db8:1:2:ffff::1")
    assert address_key("2001:db8:1:2::1") != address_key("2001:db8:1:3::1")
    assert address_key("::ffff:192.0.2.1") == address_key("192.0.2.1")
    assert address_key("fe80::1%eth0") == address_key("fe80::2")


@given(
    st.floats(1, 1e9),
    st.lists(st.tuples(st.integers(0, 10**9), st.floats(0, 10)), min_size=1, max_size=50),
)
def test_a_bucket_never_lets_more_through_than_its_rate(
    rate: float, takes: list[tuple[int, float]]
) -> None:
    """Who waits as long as it says keeps to the rate, but for the burst and one last piece."""
    bucket = Bucket(rate, 0.0)
    now = used = 0.0
    for amount, pause in takes:
        now += pause
        now += bucket.take(amount, now)
        assert used <= rate * (now + 0.051) + 1e-3 * (1 + used)
        used += amount


def test_a_bucket_without_a_rate_lets_everything_through() -> None:
    bucket = Bucket(0.0, 0.0)
    assert bucket.take(10**12, 0.0) == 0.0
    bucket.set_rate(100.0, 0.0)
    bucket.take(1000, 1.0)
    assert bucket.take(1, 1.0) > 9
    bucket.set_rate(0.0, 1.0)
    assert bucket.take(10**12, 1.0) == 0.0


def test_an_overdraft_delays_the_next_call_unless_it_is_refunded() -> None:
    bucket = Bucket(1000, 0.0)
    assert bucket.take(5050, 0.0) == 0
    assert (bucket.wait(0.0), bucket.wait(4.0)) == (5, 1)
    bucket.take(-1000, 4.0)
    assert bucket.wait(4.0) == 0


def test_lowering_the_rate_does_not_lengthen_the_current_delay() -> None:
    bucket = Bucket(1_000_000, 0.0)
    bucket.take(5_050_000, 0.0)
    bucket.set_rate(10, 0.0)
    assert bucket.wait(0.0) == 5
