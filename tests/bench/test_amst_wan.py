"""The figures of the wide-area bench follow from what it saw."""

from __future__ import annotations

from typing import Any

from bench.amst import wan
from bench.amst.wan import PathConditions, time_to_reach

MBIT = 125_000


def test_the_time_to_a_goodput_is_when_half_a_second_had_it_first() -> None:
    # 1 Mbit/s for a second, then 10.
    moments = [(n / 10, n * MBIT // 10) for n in range(11)]
    moments += [(1 + n / 10, MBIT + n * MBIT) for n in range(1, 21)]
    assert time_to_reach(moments, 0.9) == 0.5
    assert time_to_reach(moments, 9.9) == 1.5
    assert time_to_reach(moments, 10.1) is None
    assert time_to_reach([], 1.0) is None


def one(mbps: float, seconds: float = 8.0) -> dict[str, Any]:
    moments = [(n / 10, int(n / 10 * mbps * MBIT)) for n in range(int(seconds * 10) + 1)]
    return {
        "goodput_mbps": mbps,
        "whole_mbps": mbps,
        "streams": 4,
        "queue_mean_ms": 1.0,
        "queue_peak_ms": 2.0,
        "resent_bytes": 0,
        "moments": moments,
    }


def cell() -> dict[str, Any]:
    found = {
        "tcp": {"goodput_mbps": 20.0, "queue_mean_ms": 0.0, "queue_peak_ms": 0.0},
        "adaptive": one(76.0),
        "1": one(20.0),
        "4": one(60.0),
        "16": one(80.0),
        "64": one(70.0),
    }
    return wan._build_row(PathConditions(5.0, 0.01, 20.0), found, 3)


def test_a_cell_compares_the_controller_with_the_best_fixed_number_and_with_tcp() -> None:
    row = cell()
    assert (row["best_fixed"], row["missed_packets"]) == (16, 3)
    assert (row["ratio_to_best_fixed"], row["ratio_to_tcp"]) == (0.95, 3.8)
    assert row["adaptive"]["seconds_to_90"] == 0.5
    assert row["fixed"]["4"]["seconds_to_90"] is None
    assert "moments" not in row["adaptive"]
