"""Forecasts, their bands, the gate and token buckets."""

from __future__ import annotations

import numpy
import pytest

from bench.pba.model import WEIGHTS, load
from novacron.dwcp.pba.model import LstmModel
from novacron.dwcp.pba.predictor import BandwidthPredictor

SHIPPED = load(WEIGHTS[0])
either = pytest.mark.parametrize("model", [SHIPPED, None], ids=["shipped", "simple"])


def noisy(seconds, rate=1e7):
    return rate * numpy.random.default_rng(0).lognormal(0, 0.2, seconds)


def feed(predictor, rates):
    return [predictor.observe({"a": rate})["a"] for rate in rates]


@either
def test_the_band_holds_four_times_out_of_five(model):
    predictor, rates = BandwidthPredictor(model), noisy(500)
    said = feed(predictor, rates)
    held = [f.q10[0] <= came <= f.q90[0] for f, came in zip(said, rates[1:], strict=False)]
    assert 0.76 <= numpy.mean(held) <= 0.84
    assert predictor.quality().coverage == pytest.approx(numpy.mean(held))
    assert (numpy.diff([[f.q10, f.q50, f.q90] for f in said], axis=1) >= 0).all()
    low, median, high = predictor.transfer_time("a", 1e8)
    assert 8 < low < median < high < 12


def test_a_forecast_depends_neither_on_speed_nor_on_other_links():
    together = BandwidthPredictor(SHIPPED)
    together.observe({"dead": 0})
    for rate in noisy(40):
        said = together.observe({"dead": 0, "fast": 1000 * rate})
    alone = feed(BandwidthPredictor(SHIPPED), noisy(40))[-1]
    assert numpy.divide(said["fast"].q10, 1000) == pytest.approx(alone.q10, rel=1e-4)
    assert together.transfer_time("dead", 1) is None


def test_the_gate_leaves_a_bad_model_and_tries_its_successor():
    arrays = SHIPPED.copy_weights()
    arrays["head_bias"] += 5
    predictor = BandwidthPredictor(LstmModel.from_arrays(arrays))
    last = feed(predictor, noisy(60))[-1]
    assert last.expert != "lstm"
    assert last.q50[0] == pytest.approx(1e7, rel=0.2)
    assert predictor.quality().model_loss > 3 * predictor.quality().simple_loss
    predictor.set_model(SHIPPED)
    assert predictor.quality().count == 0
    assert feed(predictor, [1e7])[0].expert == "lstm"


@either
def test_a_jump_is_believed(model):
    first, second = feed(BandwidthPredictor(model), [1e8] * 60 + [2e7] * 2)[-2:]
    assert first.q50[0] == second.q50[-1] == pytest.approx(2e7)
    assert "jumped" in first.why


def test_the_band_of_an_idle_link_widens():
    predictor = BandwidthPredictor(SHIPPED)
    before = feed(predictor, noisy(40))[-1]
    predictor.record_idle("a", 3600)
    after = predictor.forecast("a")
    assert after.q10[-1] < before.q10[-1] < before.q90[-1] < after.q90[-1]
    predictor.remove_link("a")
    assert predictor.forecast("a") is predictor.transfer_time("a", 1) is None


@pytest.mark.parametrize("rate", [-1, float("nan"), float("inf")])
def test_what_is_no_rate_changes_no_link(rate):
    predictor = BandwidthPredictor()
    with pytest.raises(ValueError, match="link b"):
        predictor.observe({"a": 1, "b": rate})
    assert predictor.forecast("a") is None


@pytest.fixture
def dropped():
    predictor = BandwidthPredictor(SHIPPED)
    feed(predictor, [1e9] * 100 + [1e8] * 20)
    return predictor


@pytest.mark.parametrize(("pause", "fast_seconds"), [(450, 50), (9000, 100)])
def test_a_transfer_across_the_drop_of_a_token_bucket_is_timed(dropped, pause, fast_seconds):
    dropped.record_idle("a", pause)
    median = dropped.transfer_time("a", fast_seconds * 1e9 + 200 * 1e8)[1]
    assert median == pytest.approx(fast_seconds + 200, rel=0.02)
    last = feed(dropped, [1e9] * (fast_seconds - 2))[-1]
    assert last.q50[:5] == pytest.approx([1e9, 1e9, 1e8, 1e8, 1e8], rel=0.1)


@pytest.mark.parametrize(("pause", "rate"), [(0, 1e9), (9000, 1e8)])
def test_a_bucket_that_the_link_contradicts_is_forgotten(dropped, pause, rate):
    dropped.record_idle("a", pause)
    assert "bucket" in dropped.forecast("a").why
    assert "bucket" not in feed(dropped, [rate] * 3)[-1].why
