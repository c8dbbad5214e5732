"""The encoding bench moves every data set in every way, compares it, and says what went wrong."""

from __future__ import annotations

import json
import os
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from bench import __main__ as entry
from bench.harness import BenchError
from bench.hde import adaptive, rounds, zstd_adapt
from bench.hde.data import MIB, Dataset, write_dirty
from bench.hde.link import KINDS, KINDS_BY_OPTION, OpenLink, choose_cpus, emulate_link, parse_kinds
from bench.hde.pair import ADAPTIVE, FIXED, WITHOUT_BASE, TransferResult, start_pair
from bench.nodes.loopback_cluster import child_pids
from tests.lab.privilege import needs_lab
from tests.sampling import soak_only
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow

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


def test_links_are_named_shortly() -> None:
    assert parse_kinds("10m, LOOPBACK") == (KINDS[0], KINDS[3])
    with pytest.raises(BenchError, match="unknown link '2g'"):
        parse_kinds("1g,2g")


@pytest.mark.parametrize(
    ("usable", "half"), [({0, 1}, (1,)), ({2, 3, 5}, (5,)), (set(range(64)), (60, 61, 62, 63))]
)
def test_half_the_cpu_time_is_half_of_what_the_threads_can_fill(
    usable: set[int], half: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: usable)
    assert choose_cpus(KINDS_BY_OPTION["1g-half"].cpu_share) == half
    assert choose_cpus(KINDS_BY_OPTION["1g"].cpu_share) == ()


def test_one_cpu_cannot_be_halved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: {0})
    with pytest.raises(BenchError, match="at least two CPUs"):
        choose_cpus(0.5)


def test_every_thread_of_both_ends_keeps_to_the_links_cpus(no_leaks: None) -> None:
    cpu = max(os.sched_getaffinity(0))
    before = set(child_pids(os.getpid()))
    with start_pair(OpenLink(LOOPBACK, cpus=(cpu,))):
        ends = set(child_pids(os.getpid())) - before
        threads = [int(task.name) for pid in ends for task in Path(f"/proc/{pid}/task").iterdir()]
        assert len(threads) > len(ends) == 2
        assert all(os.sched_getaffinity(thread) == {cpu} for thread in threads)


@pytest.fixture
def data(tmp_path: Path) -> Dataset:
    source, base = tmp_path / "source", tmp_path / "base"
    base.write_bytes((b"some text that repeats itself, number %07d\n" * MIB)[: 6 * MIB])
    write_dirty(source, base, 8, 1)
    return Dataset("dirty-8", 6 * MIB, source, base)


@soak_only
def test_each_way_moves_the_same_bytes_over_a_link_of_its_own(
    data: Dataset, tmp_path: Path, no_leaks: None
) -> None:
    target = tmp_path / "target"
    with start_pair(OpenLink(LOOPBACK)) as ends:
        wire = {
            way.name: ends.transfer(data, way, target, DEADLINE).wire_bytes
            for way in (ADAPTIVE, *FIXED, WITHOUT_BASE)
        }
        assert not target.exists()
        peer = zstd_adapt.transfer(data, ends.place, target, ends.congestion, DEADLINE)
    assert not target.exists()
    # Eight words a page: the difference is some fiftieth of the content, with which all begin.
    assert max(wire[way.name] for way in (ADAPTIVE, *FIXED)) < data.size / 20
    assert wire["zstd1"] < wire["zstd1_alone"] < data.size
    assert 0 < peer.wire_bytes < data.size
    assert min(peer.seconds, peer.cpu_seconds) > 0


def test_changed_bytes_and_a_missing_file_are_found(
    data: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, no_leaks: None
) -> None:
    target = tmp_path / "target"
    with start_pair(OpenLink(LOOPBACK)) as ends:
        monkeypatch.setattr(zstd_adapt, "files_equal", lambda one, other: False)
        with pytest.raises(BenchError, match="zstd corrupted dirty-8"):
            zstd_adapt.transfer(data, ends.place, target, "", DEADLINE)
        gone = Dataset("gone", MIB, tmp_path / "gone")
        with pytest.raises(BenchError, match="No such file"):
            zstd_adapt.transfer(gone, ends.place, target, "", DEADLINE)
        target.unlink(missing_ok=True)
        with pytest.raises(BenchError, match=r"No such file.*gone"):
            ends.transfer(gone, ADAPTIVE, target, DEADLINE)
        target.unlink(missing_ok=True)
        ends.reset()
        assert ends.transfer(data, ADAPTIVE, target, DEADLINE).wire_bytes > 0


@soak_only
def test_a_way_that_fails_is_reported_and_the_others_are_measured(
    data: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(*args: object) -> TransferResult:
        raise BenchError("it broke")

    monkeypatch.setattr(zstd_adapt, "transfer", fails)
    with start_pair(OpenLink(LOOPBACK)) as ends:
        row = adaptive.measure_cell(ends, data, tmp_path / "target", 1)
    assert row["errors"] == {"zstd_adapt": "it broke"}
    assert row["ratio_to_best"] > 0
    assert (row["data"], row["link"], row["rounds"]) == ("dirty-8", "loopback", 1)


def test_a_cell_repeats_only_the_contenders(data: Dataset, tmp_path: Path) -> None:
    seconds = {"adaptive": 9.0, "raw": 5.0, "lz4": 1.0, "zstd1": 1.3, "zstd3": 2.0}
    ends = Mock(place=OpenLink(LOOPBACK))
    ends.transfer.side_effect = lambda _, way, *rest: TransferResult(seconds[way.name], 1, 1.0)
    row = adaptive.measure_cell(ends, data, tmp_path / "target", None, brief=True)
    runs = Counter(call.args[1].name for call in ends.transfer.call_args_list)
    assert runs == {"adaptive": 5, "raw": 1, "lz4": 5, "zstd1": 3, "zstd3": 2}
    assert (row["best_fixed"], row["ratio_to_zstd_adapt"]) == ("lz4", None)


@soak_only
@needs_lab
@pytest.mark.parametrize("name", ["10m", "1g"])
def test_a_link_with_a_rate_holds_what_is_sent_to_it(
    name: str, data: Dataset, tmp_path: Path, no_leaks: None
) -> None:
    kind = KINDS_BY_OPTION[name]
    assert kind.rate_bps is not None
    with emulate_link(kind) as place, start_pair(place) as ends:
        for way in (FIXED[0], WITHOUT_BASE):
            result = ends.transfer(data, way, tmp_path / "target", DEADLINE)
            # What may pass at once, after a pause, is no more than this.
            burst = max(64 * 1024, kind.rate_bps / 8 * 0.004) + 64 * 1024
            assert result.seconds > (result.wire_bytes - burst) * 8 / kind.rate_bps
        peer = zstd_adapt.transfer(data, place, tmp_path / "target", ends.congestion, DEADLINE)
    assert peer.seconds > (peer.wire_bytes - burst) * 8 / kind.rate_bps


@soak_only
def test_hde_prints_one_json_object_with_its_figures(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    arguments = ["--data", "logs,zeros", "--links", "loopback", "--rounds", "1", "--size", "8M"]
    arguments.append("--no-micro")
    assert entry.main(["hde", *arguments, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert [row["data"] for row in result["cells"]] == ["logs", "zeros"]
    for row in result["cells"]:
        assert (row["link"], row["size_bytes"], row["verified"]) == ("loopback", 8 * MIB, True)
        for way in ("adaptive", "raw", "lz4", "zstd1", "zstd3", "zstd_adapt"):
            assert row[f"{way}_s"] > 0
        best = row[f"{row['best_fixed']}_s"]
        assert best == min(row[f"{way.name}_s"] for way in FIXED)
        assert row["ratio_to_best"] == pytest.approx(best / row["adaptive_s"], rel=0.02)
    logs, zeros = result["cells"]
    assert zeros["wire_bytes"] < logs["wire_bytes_by_way"]["zstd1"] < 4 * MIB
    assert zeros["coding"]["zero"]["bytes"] == 8 * MIB
    ratios = [row["ratio_to_best"] for row in result["cells"]]
    assert result["worst_ratio_to_best"] == min(ratios)
    assert result["geomean_ratio_to_best"] > 0
    assert (result["left_out"], result["micro"]) == ([], None)
    text = adaptive.as_text(result)
    assert "zeros" in text
    assert f"worst {min(ratios):.3f}" in text
    adaptive.plot(result, tmp_path / "hde.svg")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--rounds", "0"], "--rounds must be at least 1"),
        (["--data", "videos"], "unknown data set 'videos'"),
        (["--links", "2g"], "unknown link '2g'"),
        (["--size", "big"], "'big' is not a size"),
        (["--data", "random", "--links", "loopback", "--size", "1M"], "all measurements failed"),
    ],
)
def test_a_bench_that_cannot_measure_says_why(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert entry.main(["hde", *arguments]) == 1
    assert message in capsys.readouterr().err
