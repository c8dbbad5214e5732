"""Survival curves, and what placement makes of them."""

import numpy
import pytest

from novacron.placement.core import Fleet
from novacron.placement.hosts import CPUS, MEMORY, Host, Need
from novacron.placement.lifetimes import (
    KIND_COUNT,
    HostEmptyForecast,
    SurvivalCurves,
    VmLifetimes,
    kind_of,
)

HOUR = 3600.0
MIXED = SurvivalCurves.fit(
    VmLifetimes.from_rows([(0, 200, True), (0, 1e7, False), (1, 200, True)] * 500)
)


def chance(curves, kind, age, ahead):
    return curves.survival(*(numpy.array([one]) for one in (kind, age, ahead))).item()


def test_machines_that_still_run_do_not_shorten_the_curve():
    lived, watched = numpy.random.default_rng(1).exponential(HOUR, (2, 20_000))
    lives = VmLifetimes(
        numpy.zeros(len(lived), int), numpy.minimum(lived, watched), lived < watched
    )
    assert chance(SurvivalCurves.fit(lives), 0, 0, HOUR) == pytest.approx(1 / numpy.e, abs=0.02)


def test_kind_and_age_both_count_and_an_unseen_kind_is_like_all():
    assert chance(MIXED, 1, 0, HOUR) < chance(MIXED, 2, 0, HOUR) < chance(MIXED, 0, 0, HOUR) < 0.6
    assert chance(MIXED, 0, HOUR, HOUR) > 0.99


def test_any_size_and_any_clock_has_a_curve():
    assert (kind_of(0, 0, 0), kind_of(4096, 2**60, 10**6)) == (0, KIND_COUNT - 1)
    assert all(0 < chance(MIXED, 0, age, HOUR) <= 1 for age in (-HOUR, 1e12))


@pytest.mark.parametrize(
    ("full", "used", "host", "by"),
    [
        (1.0, (10, 60), 1, "lifetime"),
        (0.5, (10, 60), 0, "fullness"),
        (1.0, (60, 10), 1, "lifetime"),
    ],
)
def test_a_machine_joins_an_old_one_unless_that_host_is_too_full(full, used, host, by):
    free = {CPUS: 50, MEMORY: 50}
    fleet = Fleet([Host(str(cpus), "", 100, 100, free, cpus) for cpus in used], full=full)
    fleet.outlook = HostEmptyForecast(MIXED, 2, *map(numpy.array, ([0, 0], [0, HOUR], [0, 1])))
    need = Need("new", {CPUS: 1, MEMORY: 1}, life=(0, 0.0))
    decision = fleet.decide(need)
    assert (fleet.choose(need), decision.best_host, decision.decided_by) == (
        host,
        fleet.hosts[host],
        by,
    )


def test_a_machine_that_was_put_counts_for_the_next():
    outlook = HostEmptyForecast(MIXED, 2, *numpy.zeros((3, 0), int))
    outlook.add_vm(0, HOUR, 1)
    assert list(outlook.costs(0, HOUR)) == [300, 0]
