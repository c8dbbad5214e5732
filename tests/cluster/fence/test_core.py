"""Two nodes never run the same, whatever their clocks, pauses and lost answers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.cluster.fence.core import (
    HEARTBEAT_SECONDS,
    LEASE_SECONDS,
    MAX_POLL_GAP_SECONDS,
    STOP_MARGIN_SECONDS,
    TAKEOVER_MARGIN_SECONDS,
    HeartbeatMonitor,
    Lease,
    fenceable_nodes,
)

seconds = st.floats(0, 6)


@given(
    answers=st.lists(st.tuples(seconds, st.booleans()), max_size=8),
    looks=st.lists(st.floats(0.1, 7), min_size=1, max_size=40),
    ahead=st.floats(-1e6, 1e6),
    rate=st.floats(0.999, 1.001),
)
def test_when_another_takes_over_the_owner_has_stopped(
    answers: list[tuple[float, bool]], looks: list[float], ahead: float, rate: float
) -> None:
    """*answers*: how long each heartbeat is on its way, and whether its answer comes back. The taker's clock
    is *ahead*, and runs at another *rate*."""
    beats = []
    now = 0.0
    for delay, answered in answers:
        beats.append((now, now + delay / 2, answered))
        now += max(HEARTBEAT_SECONDS, delay)
    seen, now = HeartbeatMonitor(), 0.0
    for pause in looks:
        now += pause
        theirs = ahead + rate * now
        # One that comes later is refused: the change that takes over keeps the node from renewing.
        counted = [(sent, answered) for sent, arrived, answered in beats if arrived <= now]
        seen.observe(theirs, len(counted))
        if seen.is_expired(theirs):
            term = Lease()
            for sent, answered in counted:
                if answered:
                    term.renew(sent)
            assert term.seconds_left(now) <= 0


def test_a_term_counts_from_before_it_was_asked_for() -> None:
    term = Lease()
    assert term.seconds_left(0.0) <= 0
    term.renew(100.0)
    assert term.seconds_left(100.0) == LEASE_SECONDS - STOP_MARGIN_SECONDS
    term.renew(99.0)
    assert term.seconds_left(100.0) == LEASE_SECONDS - STOP_MARGIN_SECONDS
    term.end()
    assert term.seconds_left(100.0) <= 0


@pytest.mark.parametrize("broken_by", ["another counter", "a gap"])
def test_whatever_breaks_the_standstill_begins_the_count_anew(broken_by: str) -> None:
    seen = HeartbeatMonitor()
    now = 0.0
    while now < LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS - 1:
        seen.observe(now, 7)
        now += 1
    assert not seen.is_expired(now)
    if broken_by == "a gap":
        now += MAX_POLL_GAP_SECONDS + 0.1
        assert seen.silent_seconds(now) == 0
        seen.observe(now, 7)
    else:
        seen.observe(now, 8)
    begin = now
    while not seen.is_expired(now):
        now += 1
        seen.observe(now, 7 if broken_by == "a gap" else 8)
    assert now - begin >= LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS


def test_half_of_the_nodes_are_never_taken_for_lost() -> None:
    assert fenceable_nodes({"c"}, {"c"}, set("abc")) == {"c"}
    assert fenceable_nodes({"b"}, {"b"}, set("ab")) == frozenset()
    assert fenceable_nodes({"c", "d"}, set(), set("abcd")) == frozenset()
    assert fenceable_nodes({"d", "e"}, {"d"}, set("abcde")) == {"d", "e"}


def test_those_that_fail_together_are_counted_before_the_first_is_taken_over_from() -> None:
    assert fenceable_nodes({"e"}, {"c", "d", "e"}, set("abcde")) == frozenset()
