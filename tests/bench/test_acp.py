"""The figures of congestion prevention follow from what the relay saw."""

from __future__ import annotations

from typing import Any

import pytest

from bench.acp import bottleneck
from bench.acp.scenarios import RoundTrips, jain_index, settling_time
from bench.harness import BenchError


def test_jains_index_is_one_where_all_get_the_same_and_less_where_one_gets_most() -> None:
    assert jain_index([5.0, 5.0, 5.0]) == 1
    assert jain_index([10.0, 0.0]) == 0.5
    assert jain_index([3.0, 1.0]) == pytest.approx(0.8)
    assert jain_index([0.0, 0.0]) == 1


def test_a_queue_is_short_again_when_it_has_stayed_so_for_a_while() -> None:
    moments = [(n / 10, 50.0) for n in range(10)]
    moments += [(1.0, 5.0), (1.1, 5.0), (1.2, 20.0)]
    moments += [(1.3 + n / 10, 5.0) for n in range(10)]
    assert settling_time(moments, 10.0, 0.5) == 1.3
    assert settling_time(moments, 10.0, 0.1) == 1.0
    assert settling_time(moments, 60.0, 0.5) == 0.0
    assert settling_time(moments, 1.0, 0.5) is None
    assert settling_time(moments[:15], 10.0, 0.5) is None
    assert settling_time([], 10.0, 0.5) is None


def stream(rtt: int, least: int) -> dict[str, Any]:
    return {"rtt_us": rtt, "min_rtt_us": least, "congestion": "bbr"}


def test_round_trips_are_compared_with_the_least_of_all_streams_and_times() -> None:
    trips = RoundTrips()
    trips.add([stream(10_000, 10_000), stream(0, 0)])
    assert trips.count == 1
    # This one began when the queue stood: its own least is no measure of the path.
    trips.add([stream(30_000, 25_000), stream(20_000, 10_000), stream(40_000, 25_000)])
    trips.add([])
    found = trips.summarize(1)
    assert (found["rtt_ms"], found["min_rtt_ms"], found["rtt_ratio"]) == (30.0, 10.0, 3.0)
    assert (found["streams_open"], found["congestion_used"]) == (3, "bbr")
    with pytest.raises(BenchError, match="no round-trip time"):
        trips.summarize(2)


def test_of_several_rounds_the_medians_are_given_and_what_failed_is_told() -> None:
    rounds = [
        {"mbps": [1.0, 2.0], "jain": 0.9, "react": 1.0},
        {"error": "it broke"},
        {"mbps": [3.0, 4.0], "jain": 0.7, "react": None},
        {"mbps": [5.0, 6.0], "jain": 0.8, "react": 3.0},
    ]
    assert bottleneck.merge_rounds(rounds) == {
        "mbps": [5.0, 6.0],
        "jain": 0.8,
        "react": 3.0,
        "failed_rounds": ["it broke"],
    }
    assert bottleneck.merge_rounds([{"error": "a"}, {"error": "b"}]) == {"error": "b"}


def rows() -> dict[str, list[dict[str, Any]]]:
    one = {"goodput_mbps": 90.0, "added_ms_mean": 2.0, "added_ms_peak": 9.0, "streams_open": 4}
    one |= {"dropped_packets": 0}
    return {
        "queue": [
            {"congestion": "bbr", "acp": "off", "rtt_ratio": 4.0, "link_share": 0.99, **one},
            {"congestion": "bbr", "acp": "on", "rtt_ratio": 1.2, "link_share": 0.96, **one},
            {"congestion": "reno", "acp": "on", "rtt_ratio": 1.4, "link_share": 0.97, **one},
        ],
        "transfers": [
            {"fairness": "transfer", "streams": [0, 0], "mbps": [48.0, 50.0], "jain": 0.999},
            {"fairness": "transfer", "streams": [8, 2], "mbps": [58.0, 40.0], "jain": 0.967},
            {"fairness": "flow", "streams": [0, 0], "error": "it broke"},
        ],
        "halved": [{"acp": "off", "seconds_to_react": None, "link_share": 1.0}],
    }


def test_the_summary_is_of_the_worst_rows() -> None:
    top = bottleneck.summarize(rows())
    assert top["rtt_ratio"] == {"off": 4.0, "on": 1.4}
    assert top["link_share"] == {"off": 0.99, "on": 0.96}
    assert top["jain_transfers"] == {"flow": None, "transfer": 0.967, "greedy": None}
    assert top["jain_tcp"] == {"flow": None, "transfer": None, "greedy": None}
    assert top["seconds_to_react"] == {"off": None, "on": None}
