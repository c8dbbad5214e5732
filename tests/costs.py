"""Lists the test files that take the most CPU time, with `--costs N`.

A file is charged for its worker and for the processes and forks that the worker has waited for. What
outlives its parent, such as the QEMU of a killed node, shows only in the time of the whole stage.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator

import pytest

from tests.integration import fork_server


def _cpu_seconds() -> float:
    times = os.times()
    children = times.children_user + times.children_system + fork_server.cpu_seconds()
    return times.user + times.system + children


class Costs:
    def __init__(self, listed: int) -> None:
        self._listed = listed
        self._charged = 0.0
        self._cpu: Counter[str] = Counter()
        self._wall: Counter[str] = Counter()

    def pytest_collection_finish(self) -> None:
        self._charged = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        before, self._charged = self._charged, _cpu_seconds()
        # An attribute of the report travels with it from the worker.
        report.cpu_seconds = self._charged - before
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        self._cpu[file] += getattr(report, "cpu_seconds", 0.0)  # A crashed worker reports none.
        self._wall[file] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section("the test files with the most CPU time")
        terminalreporter.line("  CPU s  wall s")
        for file, cpu in self._cpu.most_common(self._listed):
            terminalreporter.line(f"{cpu:7.1f} {self._wall[file]:7.1f}  {file}")
        terminalreporter.line(
            f"{self._cpu.total():7.1f} {self._wall.total():7.1f}  all {len(self._cpu)} files"
        )


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--costs", type=int, metavar="N", help="list the N files that take the most CPU time"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.costs:
        config.pluginmanager.register(Costs(config.option.costs))
