"""The processes and ports that benches and tests share."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from bench import processes
from bench.harness import BenchError
from bench.processes import MeasuredProcess
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow


def test_a_measured_process_counts_its_children_and_has_a_deadline(no_leaks: None) -> None:
    busy = "n=0; while [ $n -lt 100000 ]; do n=$((n+1)); done"
    with MeasuredProcess(["sh", "-c", f"({busy}); echo done"]) as process:
        finished = process.wait(DEADLINE)
        assert (finished.output, process.wait(DEADLINE)) == ("done\n", finished)
    assert 0 < finished.cpu_seconds <= 2 * finished.seconds
    with (
        MeasuredProcess(["sh", "-c", "echo working; sleep 1000"]) as slow,
        pytest.raises(BenchError, match=r"timed out.* 0\.05 s:\nworking"),
    ):
        slow.wait_output("working", DEADLINE)
        slow.wait(0.05)


def test_leaving_early_ends_the_process_and_its_children(no_leaks: None) -> None:
    with MeasuredProcess(["sh", "-c", "sleep 1000 & echo $!; wait"]) as process:
        child = Path("/proc", process.wait_output("\n", DEADLINE).strip())
    give_up = time.monotonic() + DEADLINE
    while child.exists() and child.joinpath("stat").read_text().split()[2] != "Z":
        assert time.monotonic() < give_up
        time.sleep(0.01)


def test_a_failing_process_is_told_with_its_last_words() -> None:
    with (
        MeasuredProcess(["sh", "-c", "echo no such luck >&2; exit 3"]) as process,
        pytest.raises(BenchError, match=r"\(3\):\nno such luck"),
    ):
        process.wait(DEADLINE)
    with pytest.raises(BenchError, match="start /no/such/program"):
        MeasuredProcess(["/no/such/program"])
    with (
        MeasuredProcess(["true"]) as silent,
        pytest.raises(BenchError, match="not print 'hello'"),
    ):
        silent.wait_output("hello", DEADLINE)


def test_parallel_workers_never_get_the_same_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTEST_XDIST_WORKER_COUNT", "4")
    shares = []
    for number in range(4):
        monkeypatch.setenv("PYTEST_XDIST_WORKER", f"gw{number}")
        shares.append(set(processes._ports_of_worker()))
        assert processes.free_port() in shares[-1]
    assert len(set.union(*shares)) == sum(map(len, shares))
