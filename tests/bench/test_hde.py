"""Which codecs the encoding bench repeats, and what it makes of their times."""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from bench.hde import adaptive, rounds
from bench.hde.data import MIB, Dataset
from bench.hde.link import KINDS_BY_OPTION, OpenLink, choose_cpus
from bench.hde.pair import TransferResult

LOOPBACK = KINDS_BY_OPTION["loopback"]


def moved(seconds: float, wire: int = 100) -> list[TransferResult]:
    return [TransferResult(seconds * factor, wire, 0.1, {}) for factor in (3, 1, 0.5)]


def some_cell(**changes: float) -> dict[str, Any]:
    seconds = {
        "adaptive": 2.0,
        "raw": 4.0,
        "lz4": 3.0,
        "zstd1": 1.9,
        "zstd3": 2.5,
        "zstd_adapt": 5.0,
    }
    ways = {name: moved(value) for name, value in (seconds | changes).items()}
    data = Dataset("logs", MIB, Path("source"))
    return {"data": "logs", "link": "loopback"} | adaptive.summarize_cell(data, ways, {})


def test_a_cell_compares_medians_with_the_best_codec_alone_and_with_zstd_adapt() -> None:
    row = some_cell()
    assert (row["adaptive_s"], row["raw_s"], row["zstd_adapt_s"]) == (2.0, 4.0, 5.0)
    assert (row["best_fixed"], row["ratio_to_best"], row["ratio_to_zstd_adapt"]) == (
        "zstd1",
        0.95,
        2.5,
    )
    assert (row["wire_bytes"], row["rounds"], row["verified"]) == (100, 3, True)
    assert row["iqr_s_by_way"]["raw"] == pytest.approx(5.0)
    assert "wire_to_zstd1_alone" not in row


def test_a_way_that_failed_has_no_seconds_and_its_error() -> None:
    data = Dataset("dirty-8", MIB, Path("source"), base=Path("base"))
    ways = {"adaptive": moved(2.0, 50), "raw": moved(1.0), "zstd1_alone": moved(1.0, 200)}
    row = adaptive.summarize_cell(data, ways, {"lz4": "it broke"})
    assert (row["lz4_s"], row["zstd_adapt_s"]) == (None, None)
    assert (row["best_fixed"], row["ratio_to_best"]) == ("raw", 0.5)
    assert (row["verified"], row["errors"]) == (False, {"lz4": "it broke"})
    assert row["wire_to_zstd1_alone"] == 0.25
    nothing = adaptive.summarize_cell(data, {}, {"adaptive": "it broke"})
    assert (nothing["best_fixed"], nothing["ratio_to_best"], nothing["wire_bytes"]) == (None,) * 3


def test_the_summary_is_of_the_worst_cell_and_the_geometric_mean() -> None:
    cells = [some_cell(), some_cell(zstd1=8.0, raw=8.0, lz4=8.0, zstd3=8.0)]
    cells[1] |= {"data": "dirty-8", "link": "10 Mbit/s", "wire_to_zstd1_alone": 0.3}
    top = adaptive.summarize(cells)
    assert (top["worst_ratio_to_best"], top["worst_cell"]) == (0.95, "logs, loopback")
    assert top["geomean_ratio_to_best"] == pytest.approx((0.95 * 4) ** 0.5, abs=1e-4)
    assert top["dirty_wire_to_zstd1_alone"] == {"dirty-8": 0.3}
    assert adaptive.summarize([])["geomean_ratio_to_best"] is None
    assert adaptive.summarize([])["worst_ratio_to_best"] is None


def runs_of(*seconds: float, wire: int = 100) -> list[TransferResult]:
    return [TransferResult(one, wire, 0.1) for one in seconds]


def test_short_transfers_are_repeated_within_limits() -> None:
    slow = KINDS_BY_OPTION["10m"]
    assert rounds.needs_round(slow, runs_of(60, 60), 1000)
    assert not rounds.needs_round(slow, runs_of(1, 1, 1), 0)
    assert rounds.needs_round(slow, runs_of(0.5, 0.5, 0.5), 0)
    assert not rounds.needs_round(slow, runs_of(0.5, 0.5, 0.5), rounds.MAX_EXTRA_SECONDS)
    assert not rounds.needs_round(slow, runs_of(*[0.001] * rounds.MAX_ROUNDS), 0)


def test_only_a_codec_that_cannot_win_is_dropped() -> None:
    once = {"raw": runs_of(1.0), "lz4": runs_of(1.9), "zstd1": runs_of(2.1)}
    assert rounds.find_losers(LOOPBACK, once) == {"zstd1"}
    assert rounds.find_losers(LOOPBACK, {"raw": runs_of(0.002), "lz4": runs_of(0.01)}) == set()
    thrice = {"raw": runs_of(1, 1, 1), "lz4": runs_of(1.2, 1.2, 1.2), "zstd1": runs_of(1, 2, 2)}
    assert rounds.find_losers(LOOPBACK, thrice) == {"lz4"}
    full = {
        "raw": runs_of(1.06, wire=1_250_000),
        "lz4": runs_of(1.05, wire=1_250_000),
        "zstd1": runs_of(1.1, wire=1_000_000),
    }
    assert rounds.find_losers(KINDS_BY_OPTION["10m"], full) == {"raw"}


def test_a_codec_that_lost_to_a_lucky_run_returns() -> None:
    gigabit, wire = KINDS_BY_OPTION["1g"], 41_400_000
    fixed = {"raw": runs_of(0.347, wire=wire), "lz4": runs_of(0.35, wire=wire)}
    assert rounds.find_contenders(gigabit, fixed, 2) == ["raw"]
    fixed["raw"] = runs_of(0.347, 0.39, 0.4, wire=wire)
    assert rounds.find_contenders(gigabit, fixed, 3) == ["lz4"]


def test_the_best_codec_is_one_of_those_that_ran_every_round() -> None:
    ways = {"adaptive": runs_of(2, 2, 2), "raw": runs_of(1.01), "lz4": runs_of(1, 2, 2)}
    row = adaptive.summarize_cell(Dataset("logs", MIB, Path("source")), ways, {})
    assert (row["best_fixed"], row["rounds_by_way"]["raw"]) == ("lz4", 1)


@pytest.mark.parametrize(
    ("usable", "half"), [({0, 1}, (1,)), ({2, 3, 5}, (5,)), (set(range(64)), (60, 61, 62, 63))]
)
def test_half_the_cpu_time_is_half_of_what_the_threads_can_fill(
    usable: set[int], half: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: usable)
    assert choose_cpus(KINDS_BY_OPTION["1g-half"].cpu_share) == half
    assert choose_cpus(KINDS_BY_OPTION["1g"].cpu_share) == ()


def test_a_cell_repeats_only_the_contenders(tmp_path: Path) -> None:
    data = Dataset("dirty-8", MIB, Path("source"), base=Path("base"))
    seconds = {"adaptive": 9.0, "raw": 5.0, "lz4": 1.0, "zstd1": 1.3, "zstd3": 2.0}
    ends = Mock(place=OpenLink(LOOPBACK))
    ends.transfer.side_effect = lambda _, way, *rest: TransferResult(seconds[way.name], 1, 1.0)
    row = adaptive.measure_cell(ends, data, tmp_path / "target", None, brief=True)
    runs = Counter(call.args[1].name for call in ends.transfer.call_args_list)
    assert runs == {"adaptive": 5, "raw": 1, "lz4": 5, "zstd1": 3, "zstd3": 2}
    assert (row["best_fixed"], row["ratio_to_zstd_adapt"]) == ("lz4", None)
