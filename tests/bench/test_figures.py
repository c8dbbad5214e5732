"""What the subjects without a file of their own make of their samples."""

from pathlib import Path

import pytest

from bench.boot import parallel
from bench.boot.graphs import reference_graph
from bench.fleet import create_cost
from bench.network.probe import longest_silence
from bench.state.gossip import propagation_seconds
from bench.vm import file_read, guest_io, live_import


def test_speedup_limit_and_efficiency_follow_from_the_seconds() -> None:
    row = parallel.result_row(
        reference_graph(), {"sequential": 17.4, "level": 9.8, "dataflow": 8.4}
    )
    assert row["limit"] == 2.0843
    assert row["speedup"] == 2.0714
    assert row["efficiency"] == pytest.approx(17.4 / 8.4 / (17.3 / 8.3), abs=1e-4)
    assert row["critical_path_over_dataflow"] == pytest.approx(8.3 / 8.4, abs=1e-4)
    assert (row["name"], row["components"]) == ("reference", 8)


def test_only_the_reads_of_the_target_are_counted():
    trace = """\
pread64(7</srv/vault/data/ab/abcd>, ""..., 1500, 4096) = 1500
read(3</srv/vault/index/12>, ""..., 32768) = 200
read(3</srv/vault/index/12>, "", 32768) = 0
read(4</srv/vault-2/config>, ""..., 512) = 155
read(5<pipe:[77]>, 0x7ffd, 512)         = -1 EAGAIN (Resource temporarily unavailable)
"""
    assert file_read.read_bytes(trace, Path("/srv/vault")) == 1700


@pytest.mark.parametrize("slowdown", [0.8, 1.0, 1.3])
def test_a_change_of_the_idle_load_is_not_charged_to_the_creates(slowdown):
    idle = [[6.0, 60.0, 8.0], [7.5, 75.0, 10.0]]
    creating = [6.0 * slowdown + 4, 60.0 * slowdown + 5, 8.0 * slowdown]
    added = [create_cost.added_seconds(creating, idle, number) for number in (0, 1)]
    assert added == pytest.approx([4, 5])


def test_the_means_are_geometric_and_of_the_ratios_of_medians() -> None:
    result = guest_io.summarize(
        {
            "read": {"node": [1, 400, 900], "tuned": [100, 100, 5000], "cached": [400] * 3},
            "write": {"node": [10] * 3, "tuned": [160] * 3, "cached": [2.5] * 3},
        }
    )
    assert (result["mean_to_tuned_qemu"], result["mean_to_cached"]) == (0.5, 2.0)
    assert result["cells"]["read"]["node_per_second"] == 400


def test_a_figure_is_worse_than_that_of_the_release_only_beyond_the_noise():
    samples = {"reboot_s": [5, 5, 5], "convert_s": [20, 20, 20]}
    samples |= {"live_downtime_s": [10, 11, 11], "release_live_downtime_s": [8, 10, 12]}
    samples |= {"live_copy_s": [22, 22, 23], "release_live_copy_s": [19, 20, 21]}
    _, downtime, _, copy = live_import.as_lines(live_import.summarize(samples))
    assert downtime.endswith("change +10.0%, noise 20.0%: no worse")
    assert copy.endswith("change +10.0%, noise 5.0%: WORSE")


def test_the_gap_is_the_longest_silence_that_overlaps_the_migration():
    replies = [0, 50, 51, 52, 60, 61, 64, 65, 100]
    assert longest_silence(replies, 53, 64.5) == 8
    assert longest_silence(replies, 60.5, 64.5) == 3
    assert longest_silence(replies, 53, 66) == 35


def test_a_change_has_reached_all_when_the_last_has_it_or_the_one_that_replaced_it():
    arrivals = [{1: 11.0, 2: 21.0}, {0: 1.0, 3: 31.0}, {1: 12.0, 3: 33.0}]
    assert propagation_seconds([0.0, 10.0, 20.0, 30.0], arrivals) == [33.0, 2.0, float("inf"), 3.0]
