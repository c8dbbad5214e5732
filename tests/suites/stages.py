"""Runs the commands of a set, some beside each other, and prints the time of each."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.suites.table import ROOT

MAKE = "make", "--no-print-directory"
PYTHON = ".venv/bin/python"
COSTS = "OPTIONS=--costs=50"
# Nodes, etcd and guests use the CPU for as long as a test lasts. With more workers than CPUs each
# test lasts longer, and a starved node takes its peers for unreachable.
JOBS = f"JOBS={len(os.sched_getaffinity(0))}"


class StoppedError(Exception):
    """A stage that the others need has failed."""


def _machine_cpu_seconds() -> float:
    user, nice, system, _, _, irq, softirq = Path("/proc/stat").read_text().split()[1:8]
    return sum(map(int, (user, nice, system, irq, softirq))) / os.sysconf("SC_CLK_TCK")


class Stage:
    """A running command. The output of one in the *background* is printed when it is waited for."""

    def __init__(self, name: str, command: Sequence[str], *, background: bool) -> None:
        self.name = name
        self.status: int | None = None
        self.cpu_seconds = self.wall_seconds = 0.0
        self._output = tempfile.TemporaryFile() if background else None  # noqa: SIM115
        self._began = time.monotonic()
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=self._output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self._ended = threading.Event()
        threading.Thread(target=self._reap, daemon=True).start()

    def _reap(self) -> None:
        _, status, usage = os.wait4(self._process.pid, 0)
        self.cpu_seconds = usage.ru_utime + usage.ru_stime
        self.wall_seconds = time.monotonic() - self._began
        self.status = self._process.returncode = os.waitstatus_to_exitcode(status)
        self._ended.set()

    def wait(self) -> bool:
        self._ended.wait()
        if self._output is not None and not self._output.closed:
            with self._output as output:
                output.seek(0)
                print(output.read().decode(errors="replace"), end="", flush=True)
        return self.status == 0

    def interrupt(self) -> None:
        """As Ctrl-C does, after which the tests stop their nodes and VMs."""
        if self.status is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGINT)


class Stages:
    def __init__(self) -> None:
        self._all: list[Stage] = []
        self._began = time.monotonic()
        self._cpu_before = _machine_cpu_seconds()

    def begin(self, name: str, *command: str) -> Stage:
        self._all.append(Stage(name, command, background=True))
        return self._all[-1]

    def finish(self, stage: Stage) -> bool:
        self._announce(stage.name)
        return stage.wait()

    def run(self, name: str, *command: str) -> bool:
        self._announce(name)
        self._all.append(Stage(name, command, background=False))
        return self._all[-1].wait()

    def prepare(self, name: str, *command: str) -> None:
        if not self.run(name, *command):
            raise StoppedError

    def failed(self) -> list[str]:
        return [stage.name for stage in self._all if stage.status]

    def end(self) -> None:
        """Interrupt whatever still runs, and wait for it."""
        running = [stage for stage in self._all if stage.status is None]
        for stage in running:
            stage.interrupt()
        for stage in running:
            self.finish(stage)

    def report(self) -> None:
        self._announce("Time of each stage")
        print("  CPU s  wall s")
        for stage in self._all:
            verdict = "" if stage.status == 0 else f" (exit status {stage.status})"
            print(f"{stage.cpu_seconds:7.0f} {stage.wall_seconds:7.0f}  {stage.name}{verdict}")
        cpu, wall = _machine_cpu_seconds() - self._cpu_before, time.monotonic() - self._began
        print(f"{cpu:7.0f} {wall:7.0f}  The whole machine; stages overlap")
        sys.stdout.flush()

    def _announce(self, name: str) -> None:
        print(f"\n== {name} ({time.monotonic() - self._began:.0f} s)", flush=True)


def run_stages(plan: Callable[[Stages], None]) -> int:
    """Run the stages of *plan*, and return the exit status for all of them."""
    os.chdir(ROOT)
    for narrowing in "ARGS", "MAKEFLAGS", "PYTEST_ADDOPTS", "KILLS":
        os.environ.pop(narrowing, None)
    # A test whose program is missing then fails, instead of being skipped.
    os.environ["CI"] = "true"
    # A shell ignores SIGINT for what it starts in the background, and so would the stages.
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    stages, interrupted = Stages(), []
    try:
        with contextlib.suppress(StoppedError):
            plan(stages)
    except KeyboardInterrupt:
        interrupted = ["interrupted"]
    finally:
        stages.end()
    stages.report()
    if failures := stages.failed() + interrupted:
        print("\n== FAILED:", ", ".join(failures))
    return int(bool(failures))
