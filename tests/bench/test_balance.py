"""The replay of a day of CPU use."""

import gzip
from types import SimpleNamespace

import numpy
import pytest

from bench.vm import balance

pytestmark = pytest.mark.slow


def as_csv(day):
    return "".join(",".join(map(str, row)) + "\n" for row in day).encode()


def busy_day():
    random = numpy.random.default_rng(1)
    levels = random.exponential(10, (260, 1))
    return (levels * random.gamma(3, 1 / 3, (260, 144))).clip(0, 100).astype(int)


def measure(path, data):
    path.write_bytes(data)
    return balance.measure(SimpleNamespace(trace=path, seeds=1, first_seed=0))


def test_predicting_beats_no_balancing_with_fewer_moves_than_reacting(tmp_path):
    result = measure(tmp_path / "day.csv.gz", gzip.compress(as_csv(busy_day())))
    assert result["static"]["moves"] == 0
    assert 0 < result["overload_to_static"] < 1
    assert 0 < result["moves_to_reactive"] < 1
    assert f"{result['overload_to_reactive']:.3f}" in balance.as_text(result)


def test_a_day_without_overload_has_no_moves_and_no_ratios(tmp_path):
    result = measure(tmp_path / "day.csv", as_csv([[10] * 14] * 240))
    assert result["predictive"] == {"overloaded": 0, "moves": 0}
    assert result["overload_to_static"] is None
    assert "overload_to_static    -" in balance.as_text(result)
