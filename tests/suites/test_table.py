"""Every file of tests is in one set, and the gate has a main path of every feature."""

from __future__ import annotations

import re
import tomllib
from collections import Counter
from itertools import chain
from pathlib import Path

import pytest

from tests.suites.table import GATE, LONG, RELEASE, ROOT, Table

TESTS = ROOT / "tests"
TABLE = tomllib.loads((TESTS / "suites.toml").read_text())
IN_SETS = [*TABLE[GATE], *TABLE[LONG], *chain(*TABLE[RELEASE].values())]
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


@pytest.fixture(scope="module")
def sets() -> dict[str, str | None]:
    table = Table.read()
    return {file: table.set_of(file) for file in table.files()}


def test_every_file_of_tests_is_in_a_set(sets: dict[str, str | None]) -> None:
    assert not [file for file in sets if not sets[file]], "name them in tests/suites.toml"


def test_no_path_is_in_two_sets() -> None:
    assert not [path for path, count in Counter(IN_SETS).items() if count > 1]


def test_the_set_of_a_file_runs_it(sets: dict[str, str | None]) -> None:
    """Only the release set names each file to pytest."""
    collected = [file for file in sets if sets[file] in (GATE, LONG)]
    assert not [file for file in collected if not Path(file).name.startswith("test_")]


def test_every_named_path_has_tests(sets: dict[str, str | None]) -> None:
    paths = {str(path) for file in sets for path in (file, *Path(file).parents)}
    assert not [path for path in (*IN_SETS, *TABLE["slow_paths"]) if f"tests/{path}" not in paths]


def test_tests_are_found_in_files_of_any_name(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    for name, text in {
        "suites.toml": (TESTS / "suites.toml").read_text(),
        "borrowed.py": "from story import (\n    test_one,\n)",
        "classes.py": "class TestOne: pass",
        "helper.py": "def latest_one(): pass",
        "story.py": "async def test_one(): pass",
    }.items():
        (tmp_path / "tests" / name).write_text(text)
    table = Table.read(tmp_path)
    assert table.files() == ["tests/borrowed.py", "tests/classes.py", "tests/story.py"]
    assert table.set_of("tests/story.py") is None


def test_every_feature_has_a_main_path() -> None:
    missing = FEATURES - {feature for feature, paths in TABLE["main_paths"].items() if paths}
    assert not missing, "name a test of each in tests/suites.toml"


def test_every_operation_on_disks_runs_on_qemu_10() -> None:
    missing = ON_QEMU10 - {operation for operation, paths in TABLE["qemu10"].items() if paths}
    assert not missing, "name a test of each in tests/suites.toml"


@pytest.mark.parametrize("table", ["main_paths", "qemu10"])
def test_the_named_tests_exist(table: str) -> None:
    for entry in chain(*TABLE[table].values()):
        file, _, name = entry.partition("::")
        assert name or table == "main_paths", f"{entry} names no test"
        source = (TESTS / file).read_text()
        assert name in re.findall(r"^(?:async )?def (test_\w+)", source, re.M) or not name, entry
        if not name:
            assert not re.search(r"^pytestmark = .*\bslow\b", source, re.M), f"{entry} is all slow"
