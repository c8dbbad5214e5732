"""What the benchmark of migrations makes of its measurements."""

import json
import math

import pytest

from bench.vm.migration.contest import OURS, Contest
from bench.vm.migration.report import as_text, summarize
from bench.vm.migration.scale import disk_figures, node_figures, thread_table
from bench.vm.migration.thread_cpu import EVENT_LOOP, UNSAMPLED, ThreadTime


def contested(seconds, link_seconds=0.0):
    """The cell of three rounds in which each method would take so long."""
    contest = Contest([name for name in seconds if name != OURS], 60, link_seconds, patience=3)
    for number in range(3):
        for name, each in seconds.items():
            if (timeout := contest.admit(name)) is not None:
                figures = {"seconds": each[number], "downtime_ms": 30, "reported_downtime_ms": 29}
                contest.record(name, figures if each[number] < timeout else CANCELLED, timeout)
    cell = {"link_gbps": 1, "guest": "idle", "filled_mib": 300, "writes_slower_than_link": True}
    return json.loads(json.dumps(cell | summarize(contest), allow_nan=False))


CANCELLED = {"seconds": math.inf}


def test_each_ratio_is_to_the_best_setting_of_its_kind():
    cell = contested(
        {
            OURS: (1, 2, 9),
            "multifd+zstd": (2.5, 2.5, 2.5),
            "multifd": (2, 2, 20),
            "multifd+tls": (3.2, 4, 4),
        }
    )
    assert (cell["best_clear"], cell["ratio_seconds_to_clear"]) == ("multifd", 1.0)
    assert (cell["best_tls"], cell["ratio_seconds_to_tls"]) == ("multifd+tls", 0.5)
    assert [one["n"] for one in cell["peers"].values()] == [3, 3, 3]
    assert as_text({"cells": [cell]}).count("MISSED") == 1


def test_a_setting_far_behind_the_best_is_cut_off_and_said_to_be():
    cell = contested({OURS: (2, 2, 2), "multifd": (2, 2, 2), "xbzrle": (5, 5, 5)})
    assert cell["cut_off_seconds"] == {"xbzrle": pytest.approx(2.9)}
    assert "cut off: needs more than 2.9 s" in as_text({"cells": [cell]})


def test_an_uncompressed_setting_is_not_run_where_the_link_alone_rules_it_out():
    seconds = {OURS: (2, 2, 2), "multifd+zstd": (2, 2, 2), "multifd": ()}
    assert contested(seconds, link_seconds=10)["cut_off_seconds"] == {"multifd": 9}


def test_a_setting_that_was_too_slow_in_the_clear_is_not_run_encrypted():
    cell = contested({OURS: (2, 2, 2), "xbzrle": (99, 99, 99), "xbzrle+tls": ()})
    assert cell["cut_off_seconds"] == {"xbzrle": 6.3, "xbzrle+tls": 6.3}


def test_without_a_finished_setting_the_ratio_is_an_upper_bound():
    cell = contested({OURS: (2, 2, 2), "xbzrle+tls": (99, 99, 99)})
    assert cell["best_tls"] is None
    assert "less than 0.32 of QEMU's best encrypted" in as_text({"cells": [cell]})


def test_a_cell_in_which_nobody_finishes_has_no_ratio():
    cell = contested({OURS: (99, 99, 99), "xbzrle": (99, 99, 99)})
    assert cell["ratio_seconds_to_clear"] is None
    assert as_text({"cells": [cell]}).count("more than 60.0 s") == 2


def migrated(downtimes_ms, cancelled=0):
    contest = Contest([], 60, 0, patience=3)
    for each in downtimes_ms:
        contest.record(OURS, {"seconds": 2, "downtime_ms": each, "reported_downtime_ms": 1}, 60)
    for _ in range(cancelled):
        contest.record(OURS, CANCELLED, 60)
    cell = {"link_gbps": 1, "guest": "idle", "filled_mib": 300, "writes_slower_than_link": True}
    return cell | summarize(contest)


def test_the_p99_of_a_hundred_downtimes_is_neither_their_median_nor_their_maximum():
    cell = migrated([300, 200, *[50] * 98])
    assert (cell["downtime_ms"], cell["downtime_p99_ms"]) == (50, 201)
    assert "(P99 201 ms)" in as_text({"cells": [cell]})


def test_fewer_than_a_hundred_finished_migrations_have_no_p99():
    cell = migrated([50] * 99, cancelled=1)
    assert cell["downtime_p99_ms"] is None
    assert "P99" not in as_text({"cells": [cell]})


THREADS = [
    ThreadTime("source", "node", EVENT_LOOP, 5),
    ThreadTime("source", "node", "nc-code-0", 1),
    ThreadTime("source", "node", "nc-code-1", 2),
    ThreadTime("source", "node", UNSAMPLED, 4),
    ThreadTime("source", "qemu", "live_migration", 9),
    ThreadTime("destination", "node", "Trio thread 0", 3),
]


def test_the_data_path_is_both_nodes_without_their_event_loops():
    assert node_figures(THREADS, 1)["busiest_thread_share"] == 0.3


def test_only_named_engine_threads_count_as_the_engine():
    assert disk_figures(THREADS)["python_to_engine"] == 4


def test_numbered_threads_share_a_row():
    [row] = [row for row in thread_table([THREADS]) if row["thread"] == "nc-code"]
    assert (row["count"], row["cpu_seconds"], row["busiest_seconds"]) == (2, 3, 2)
