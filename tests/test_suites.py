"""Every test is in exactly one suite, and the quick one has a main path of every feature."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
TABLE = tomllib.loads((TESTS / "suites.toml").read_text())
FEATURES = {
    *("api", "apply", "backups", "boot", "ceph", "cli", "dwcp", "failover", "images", "migration"),
    *("networks", "replication", "scheduler", "snapshots", "vms", "web"),
    *(
        "sites" if file.parent.parent.name == "sites" else file.parent.name
        for file in TESTS.parent.glob("novacron/orchestration/*/**/component.py")
    ),
}
ON_QEMU10 = {
    *("snapshot", "merge", "clone", "resize", "move", "migration", "replica", "site_round"),
    *("backup", "restore", "one_instant"),
}

SLOW = "import pytest\n@pytest.mark.slow\n"
SAMPLE = {
    "suites.toml": """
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
                "tests.suites",
                *arguments,
            ],
            cwd=tmp_path,
            env={"PYTHONPATH": str(TESTS.parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            text=True,
        )
        return re.findall(r"::test_(\w+)", output)

    return collect


def test_every_feature_has_a_main_path() -> None:
    missing = FEATURES - {feature for feature, paths in TABLE["main_paths"].items() if paths}
    assert not missing, "name a test of each in tests/suites.toml"


@pytest.mark.parametrize("path", TABLE["slow_paths"])
def test_a_slow_path_has_tests(path: str) -> None:
    assert path == Path(path).as_posix()
    assert (TESTS / path).is_file() or any((TESTS / path).rglob("test_*.py"))


def test_every_operation_on_disks_runs_on_qemu_10() -> None:
    missing = ON_QEMU10 - {operation for operation, paths in TABLE["qemu10"].items() if paths}
    assert not missing, "name a test of each in tests/suites.toml"


@pytest.mark.parametrize(
    ("table", "feature"),
    [(table, one) for table in ("main_paths", "qemu10") for one in TABLE[table]],
)
def test_the_main_paths_of_a_feature_exist(table: str, feature: str) -> None:
    for entry in TABLE[table][feature]:
        file, _, name = entry.partition("::")
        assert name or table == "main_paths", f"{entry} names no test"
        source = (TESTS / file).read_text()
        assert name in re.findall(r"^(?:async )?def (test_\w+)", source, re.M) or not name, entry
        if not name:
            assert not re.search(r"^pytestmark = .*\bslow\b", source, re.M), f"{entry} is all slow"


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


def test_the_slow_suite_is_all_the_rest(selected: Selected) -> None:
    assert set(selected("--suite", "slow")) == set(selected()) - QUICK
    assert selected("--suite", "slow", "tests/test_unit.py") == ["marked"]


@pytest.mark.parametrize("choice", [["tests/vm"], ["-k", "whole"], ["-m", "slow"]])
def test_a_slow_test_runs_where_it_is_named(selected: Selected, choice: list[str]) -> None:
    assert "marked_in_whole" in selected("--suite", "quick", *choice)


def test_slow_files_can_come_first_and_stay_whole(selected: Selected) -> None:
    order = selected("--slow-first")
    assert set(order[-4:-2]) == {"server", "stop"}
    assert order[-2:] == ["early", "namesake"]
    assert order[order.index("unit") + 1] == "marked"
