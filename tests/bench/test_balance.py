"""The replay of a day of CPU use."""

import gzip
from types import SimpleNamespace

import numpy
import pytest

from bench.harness import BenchError
from bench.vm import balance

pytestmark = pytest.mark.slow


def csv(day):
    return "".join(",".join(map(str, row)) + "\n" for row in day).encode()


def measure(path, data):
    path.write_bytes(data)
    return balance.measure(SimpleNamespace(trace=path, seeds=1, first_seed=0))


def test_predicting_beats_no_balancing_with_fewer_moves_than_reacting(tmp_path):
    random = numpy.random.default_rng(1)
    levels = random.exponential(10, (260, 1))
    day = (levels * random.gamma(3, 1 / 3, (260, 144))).clip(0, 100).astype(int)
    result = measure(tmp_path / "day.csv.gz", gzip.compress(csv(day)))
    assert result["static"]["moves"] == 0
    assert 0 < result["overload_to_static"] < 1
    assert 0 < result["moves_to_reactive"] < 1
    assert f"{result['overload_to_reactive']:.3f}" in balance.as_text(result)


def test_a_day_without_overload_has_no_moves_and_no_ratios(tmp_path):
    result = measure(tmp_path / "day.csv", csv([[10] * 14] * 240))
    assert result["predictive"] == {"overloaded": 0, "moves": 0}
    assert result["overload_to_static"] is None
    assert "overload_to_static    -" in balance.as_text(result)


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"", "it is empty"),
        (b"vm,cpu\n1,2\n", "is not a trace"),
        (b"1,2\n3\n", "is not a trace"),
        (b"\xff\xfe", "is not a trace"),
        (gzip.compress(b"1,2\n" * 99)[:-9], "cannot read"),
        (b"1,2\n", "is too small"),
        (csv([[-1] * 13] * 240), "negative"),
        (csv([[0] * 13] * 240), "use no CPU time"),
    ],
    ids=range(8),
)
def test_what_is_no_trace_is_refused(tmp_path, data, says):
    with pytest.raises(BenchError, match=says):
        measure(tmp_path / "day", data)


def test_a_missing_trace_is_named(tmp_path):
    with pytest.raises(BenchError, match=r"absent\.csv: No such file"):
        balance.read_trace(tmp_path / "absent.csv")
