"""Traces of machines, and the hosts that they take."""

import lzma
from math import inf

import pytest

from bench.vm import place
from bench.vm.trace import Vm, read, sample

HOUR = 3600.0


@pytest.fixture
def trace(tmp_path):
    """Two batches at first, one five minutes later."""
    (tmp_path / "flav_map.txt").write_text("1,2 a\n20,100 b\n")
    (tmp_path / "interval_map.txt").write_text("0 0\n300 1\n600 2\n900 2\n")
    (tmp_path / "some.txt").write_text("0 a,b,|,a,|,\n300 b\n")
    with lzma.open(tmp_path / "some.c900.txt.xz", "wt") as lives:
        lives.write("0 U0,C1,|,U2,|,\n300 U1\n")
    return tmp_path / "some.txt"


def test_a_trace_has_sizes_and_lifetimes(trace):
    first, second, _, third = read(trace)
    assert first == [Vm(0, 150, 1, 2), Vm(0, inf, 20, 100, 1)]
    assert second == [Vm(0, 900, 1, 2)]
    assert third == [Vm(300, 750, 20, 100)]


def test_a_sample_is_the_same_each_time_and_has_whole_batches(trace):
    batches = read(trace)
    assert sample(batches, 1.0, 1) == [vm for batch in batches for vm in batch]
    assert sample(batches, 0.5, 7) == sample(batches, 0.5, 7)


def test_hosts_are_counted_while_they_have_machines():
    # One host takes two of these. The second half counts: there are two, then one, then two again.
    vms = [Vm(0, inf, 20, 1)] * 2 + [
        Vm(0, 2 * HOUR, 20, 1),
        Vm(3 * HOUR, inf, 20, 1),
        Vm(4 * HOUR, inf, 1, 1),
    ]
    found = place.replay(vms, place.DefaultPlacer(vms, 3), 3)
    assert found["refused"] == 0
    assert found["hosts"] == pytest.approx(1.5, abs=0.05)


def test_machines_that_fit_nowhere_are_counted():
    vms = [Vm(0, inf, 40, 1)] * 3 + [Vm(HOUR, inf, 1, 1)]
    assert place.replay(vms, place.DefaultPlacer(vms, 2), 2)["refused"] == 2


def test_what_ends_later_is_not_known_to_the_curves():
    lives = place.observed_lifetimes([Vm(0, 100, 1, 2), Vm(0, 900, 1, 2), Vm(600, 700, 1, 2)], 500)
    assert (list(lives.seconds), list(lives.ended)) == ([100, 500], [True, False])
