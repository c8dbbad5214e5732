"""Notes the result and the CPU time of each test file at its end, with `--outcomes FILE`.

A full run of the gate can then go on after an interruption or a fix.
"""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path

import pytest


class Outcomes:
    def __init__(self, target: Path) -> None:
        self._target = target
        self._left: Counter[str] = Counter()
        self._failed: set[str] = set()
        self._cpu: Counter[str] = Counter()

    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        # Every worker collects the same tests, and none runs before all have collected.
        if not self._left:
            self._left.update(one.partition("::")[0] for one in ids)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._note(report.nodeid.partition("::")[0], passed=False)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        self._cpu[file] += getattr(report, "cpu_seconds", 0.0)  # From `--costs`.
        if report.failed:
            self._failed.add(file)
            self._note(file, passed=False)
        if report.when == "teardown":
            self._left[file] -= 1
            if self._left[file] == 0 and file not in self._failed:
                self._note(file, passed=True)

    def _note(self, file: str, *, passed: bool) -> None:
        with self._target.open("a") as target:
            print(json.dumps([file, passed, self._cpu[file]]), file=target)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--outcomes", type=Path, metavar="FILE", help="note each file's result here")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.outcomes and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Outcomes(config.option.outcomes))
