"""Which tests of a sample each suite runs, and in which order."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.suites.table import ROOT

SLOW = "import pytest\n@pytest.mark.slow\n"
SAMPLE = {
    "suites.toml": """
        gate = ["test_early.py", "test_unit.py", "vm", "vmx"]
        long = ["test_server.py", "vm/disks"]
        release.trials = ["vmx/test_trial.py"]
        slow_paths = ["vm", "test_server.py"]
        main_paths.vms = ["vm/test_start.py::test_main", "vm/disks/test_whole.py"]
        qemu10.disks = ["vm/test_start.py::test_main_again", "test_unit.py::test_unit"]
    """,
    "test_early.py": "def test_early(): pass",
    "test_server.py": "open('imported', 'w').close()\ndef test_server(): pass",
    "test_unit.py": f"def test_unit(): pass\n{SLOW}def test_marked(): pass",
    "vm/disks/test_whole.py": f"def test_whole(): pass\n{SLOW}def test_marked_in_whole(): pass",
    "vm/test_start.py": f"{SLOW}def test_main(): pass\ndef test_main_again(): pass",
    "vm/test_stop.py": "open('imported', 'w').close()\ndef test_stop(): pass",
    "vmx/test_namesake.py": "def test_namesake(): pass",
    "vmx/test_trial.py": "open('imported', 'w').close()\ndef test_trial(): pass",
}
QUICK = {"early", "unit", "whole", "main", "namesake"}

Selected = Callable[..., list[str]]


@pytest.fixture
def selected(tmp_path: Path) -> Selected:
    """The tests of the sample that pytest would run with these arguments, in their order."""
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\nmarkers = slow\n")
    for name, text in SAMPLE.items():
        (tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tests" / name).write_text(text)

    def collect(*arguments: str) -> list[str]:
        output = subprocess.check_output(
            [
                sys.executable,
                "-m",
                "pytest",
                "--collect-only",
                "-q",
                "-p",
                "tests.suites.plugin",
                *arguments,
            ],
            cwd=tmp_path,
            env={"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            text=True,
        )
        return re.findall(r"::test_(\w+)", output)

    return collect


def test_the_quick_suite_imports_only_files_with_quick_tests(
    selected: Selected, tmp_path: Path
) -> None:
    assert set(selected("--suite", "quick")) == QUICK
    assert not (tmp_path / "imported").exists()


def test_the_suite_of_qemu_10_imports_and_runs_only_what_it_names(
    selected: Selected, tmp_path: Path
) -> None:
    assert set(selected("--suite", "qemu10")) == {"main_again", "unit"}
    assert not (tmp_path / "imported").exists()


def test_each_other_test_runs_in_the_set_that_names_its_nearest_path(selected: Selected) -> None:
    assert set(selected("--suite", "gate")) == {"marked", "main_again", "stop"}
    assert set(selected("--suite", "long")) == {"server", "marked_in_whole"}


@pytest.mark.parametrize("choice", [["tests/vm"], ["-k", "whole"], ["-m", "slow"]])
def test_a_slow_test_runs_where_it_is_named(selected: Selected, choice: list[str]) -> None:
    assert "marked_in_whole" in selected("--suite", "quick", *choice)


def test_slow_files_can_come_first_and_stay_whole(selected: Selected) -> None:
    order = selected("--slow-first")
    assert set(order[-5:-2]) == {"server", "stop", "trial"}
    assert order[-2:] == ["early", "namesake"]
    assert order[order.index("unit") + 1] == "marked"
