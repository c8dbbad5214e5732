"""The prediction of a VM's CPU load."""

import json
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.placement.load import Load, Trend, demand, load_without, total_load

MINUTE, HOUR = 60.0, 3600.0


def after(*stretches, every=300.0):
    """*stretches*: each the CPUs used and for how long."""
    trend = Trend()
    for cpus, seconds in stretches:
        for _ in range(round(seconds / every)):
            trend = trend.observe(cpus, every)
    return trend


def test_nothing_is_predicted_without_a_history():
    assert Trend().predict() is None


@pytest.mark.parametrize("seconds", [15, 300, 2 * HOUR])
def test_a_steady_use_is_predicted_from_the_first_sample(seconds):
    assert after((1.5, seconds), every=15).predict() == pytest.approx((1.5, 0, seconds), abs=1e-6)


def test_the_interval_of_the_samples_does_not_change_the_prediction():
    day = [(0.2, HOUR), (2, 5 * MINUTE), (0.4, HOUR), (1, 10 * MINUTE)]
    assert after(*day, every=15).predict() == pytest.approx(after(*day).predict())


def test_irregular_samples_count_by_their_length():
    assert Trend().observe(4, 10).observe(0, 90).predict().cpus == pytest.approx(0.4)


def test_a_sample_that_is_a_little_early_completes_its_window():
    assert Trend().observe(1, 299.5).open_seconds == 0


def test_a_burst_raises_the_deviation_and_hardly_the_mean():
    load = after((0.1, 6 * HOUR), (4, 5 * MINUTE), (0.1, 5 * MINUTE)).predict()
    assert load.cpus < 0.3
    assert load.deviation > 0.4


@pytest.mark.parametrize(("old", "new"), [(0.1, 4), (4, 0.1)])
@pytest.mark.parametrize("history", [2 * HOUR, 48 * HOUR])
def test_a_new_level_is_adopted_after_twenty_minutes(old, new, history):
    assert after((old, history), (new, 15 * MINUTE)).predict().cpus != pytest.approx(new, abs=1)
    assert after((old, history), (new, 20 * MINUTE)).predict().cpus == pytest.approx(new)


def test_swings_to_both_sides_are_no_new_level():
    swings = [(4, 5 * MINUTE), (0, 5 * MINUTE), (4, 5 * MINUTE), (4, 5 * MINUTE)]
    assert after((1, 24 * HOUR), *swings).mean < 1.5


@pytest.mark.parametrize("sample", [(-1, 15), (math.nan, 15), (math.inf, 15), (1, 0), (1, -5)])
def test_an_impossible_sample_is_ignored(sample):
    trend = after((1, HOUR))
    assert trend.observe(*sample) == trend


@given(st.lists(st.tuples(st.floats(0, 512), st.floats(1e-3, 1e7)), min_size=1, max_size=30))
def test_the_prediction_lies_among_the_samples_and_survives_json(samples):
    trend = Trend()
    for sample in samples:
        trend = trend.observe(*sample)
    load, used = trend.predict(), [cpus for cpus, _ in samples]
    assert min(used) - 1e-6 <= load.cpus <= max(used) + 1e-6
    assert load.deviation <= max(used) - min(used) + 1e-6
    assert Trend._read(json.loads(json.dumps(trend._asdict()))).predict() == load


def test_pressure_reveals_what_a_saturated_host_hides():
    # Three busy vCPUs on two CPUs: one of the two always has a task waiting.
    assert demand(2 / 3, 0.5, 1) == pytest.approx(1)
    assert demand(0.9, 0.5, 1) == 1
    assert demand(0.01, 1, 1) == 0.02
    assert demand(1.1, 0.5, 1) == 1.1  # with QEMU's own threads


def test_the_bursts_of_vms_partly_cancel_on_their_host():
    total = total_load([Load(1, 3, 60), Load(2, 4, 600)])
    assert total == (3, 5, 600)
    assert load_without(total, Load(1, 3)) == (2, 4, 600)
