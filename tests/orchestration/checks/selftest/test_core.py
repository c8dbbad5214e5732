"""The cluster test's judgements."""

from itertools import pairwise

import pytest

from novacron.orchestration.checks.selftest.core import (
    ClockReading,
    FrameFault,
    clock_jump,
    frame_faults,
    lacking_flags,
    ring,
    round_trip,
)
from novacron.parsing.project_names import is_test_project

WESTMERE = {"aes", "cx16", "lahf_lm", "pni", "popcnt", "sse4_1", "sse4_2", "ssse3"}


def survey_of(hosts, size):
    """What the guests report, given the size that passes for a pair in a VLAN."""
    return {
        pair: {vlan: size(pair, vlan) for vlan in (0, 10, 11) if size(pair, vlan)}
        for pair in ring(hosts)
    }


@pytest.mark.parametrize(("count", "pairs"), [(0, 0), (1, 0), (2, 1), (3, 3), (100, 100)])
def test_a_ring_has_at_most_one_pair_for_each_host(count, pairs):
    assert len({frozenset(pair) for pair in ring(range(count))}) == len(ring(range(count))) == pairs


@pytest.mark.parametrize("count", [2, 3, 100])
def test_a_round_trip_takes_each_link_once_in_each_direction(count):
    steps = [*pairwise([0, *round_trip(range(count))])]
    links = ring(range(count))
    assert sorted(steps) == sorted([*links, *((to, origin) for origin, to in links)])


def test_a_guest_must_see_the_base_and_the_level_of_its_model_but_no_mitigation():
    model = "Westmere,+avx,+xsave,+spec-ctrl,xsaveopt=on"
    assert lacking_flags(model, {*WESTMERE, "avx", "xsave"}) == []
    assert lacking_flags(model, {*WESTMERE - {"aes"}, "xsave"}) == ["aes", "avx"]


@pytest.mark.parametrize(
    ("guest_elapsed", "jump"), [(10, 0), (7, 0), (12.9, 0), (15, 3), (2, -4), (-20, -26)]
)
def test_a_clock_may_lose_the_downtime_and_the_time_of_the_calls(guest_elapsed, jump):
    before, after = ClockReading(0, 500, 1), ClockReading(10, 500 + guest_elapsed, 12)
    assert clock_jump(before, after, downtime_seconds=3) == jump


def test_full_frames_everywhere_are_no_fault():
    assert frame_faults(survey_of("abc", lambda pair, vlan: 1500), [0, 10, 11], 1500) == []


def test_the_host_that_lacks_vlans_is_named_once():
    survey = survey_of("abcd", lambda pair, vlan: 0 if vlan and "c" in pair else 1500)
    assert frame_faults(survey, [0, 10, 11], 1500) == [
        FrameFault([10, 11], ["c"], (("b", "c"), ("c", "d")), 0)
    ]


def test_no_host_is_blamed_for_the_link_between_two_switches():
    survey = survey_of("abcd", lambda pair, vlan: 1500 if {*pair} in ({*"ab"}, {*"cd"}) else 1400)
    assert frame_faults(survey, [0], 1500) == [FrameFault([0], [], (("b", "c"), ("d", "a")), 1400)]


def test_no_host_is_blamed_if_nothing_passes_anywhere():
    [fault] = frame_faults(survey_of("ab", lambda pair, vlan: 0), [0], 1500)
    assert (fault.hosts, fault.largest_bytes) == ([], 0)


def test_only_generated_names_are_those_of_tests():
    assert is_test_project("novacron-test-0a1b2c3d")
    for name in ("novacron-test", "novacron-test-shopping", "novacron-test-0a1b2c3d4", "0a1b2c3d"):
        assert not is_test_project(name)
