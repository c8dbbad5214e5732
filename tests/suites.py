"""Divides the tests into the quick and the slow suite by `suites.toml`, and orders them.

A third suite repeats some of either on QEMU 10.
"""

from __future__ import annotations

import os
import tomllib
import zlib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import pytest


@dataclass(frozen=True)
class Table:
    """Its paths start at the root of the checkout, as pytest's node ids do."""

    slow_paths: frozenset[str]
    main_paths: frozenset[str]
    on_qemu10: frozenset[str]

    @classmethod
    def read(cls, root: Path) -> Table:
        table = tomllib.loads((root / "tests/suites.toml").read_text())
        return cls(
            frozenset(f"tests/{path}" for path in table["slow_paths"]),
            _entries(table["main_paths"]),
            _entries(table.get("qemu10", {})),
        )

    def is_slow_path(self, path: str) -> bool:
        return not self.slow_paths.isdisjoint(_with_parents(path))

    def is_in(self, suite: str, item: pytest.Item) -> bool:
        if suite == "qemu10":
            return _is_named(item, self.on_qemu10)
        return self.is_quick(item) == (suite == "quick")

    def is_quick(self, item: pytest.Item) -> bool:
        if _is_named(item, self.main_paths):
            return True
        if item.get_closest_marker("slow"):
            return False
        return _file(item) in self.main_paths or not self.is_slow_path(_file(item))


TABLE = pytest.StashKey[Table]()
LISTED = pytest.StashKey[set[str]]()
"""The files of `--files-from`, and their directories."""


def _entries(by_feature: dict[str, list[str]]) -> frozenset[str]:
    return frozenset(f"tests/{entry}" for entries in by_feature.values() for entry in entries)


def _is_named(item: pytest.Item, entries: frozenset[str]) -> bool:
    return not entries.isdisjoint((item.nodeid, item.nodeid.partition("[")[0]))


def _holds_any(path: str, entries: frozenset[str]) -> bool:
    return any(f"{entry}/".startswith((f"{path}/", f"{path}::")) for entry in entries)


def _with_parents(path: str) -> Iterable[str]:
    return path, *map(str, PurePosixPath(path).parents)


def _file(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]


def _suite(config: pytest.Config) -> str | None:
    """None for all tests. What a path, -k or -m chooses need not be quick."""
    option = config.option
    chosen = config.args_source is config.ArgsSource.ARGS or option.keyword or option.markexpr
    return None if chosen and option.suite in ("quick", "qemu10") else option.suite


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--suite",
        choices=("quick", "slow", "qemu10"),
        help="run only these tests; a path, -k or -m overrides quick and qemu10",
    )
    parser.addoption(
        "--files-from", type=Path, metavar="FILE", help="run only the test files that FILE lists"
    )
    parser.addoption(
        "--slow-first", action="store_true", help="begin with the files that take longest"
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[TABLE] = Table.read(config.rootpath)
    if listed := config.option.files_from:
        config.stash[LISTED] = {
            path for file in listed.read_text().splitlines() for path in _with_parents(file)
        }


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    """The listed files need not have a test of the suite."""
    if LISTED in session.config.stash and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spares each worker the import of files that have no test to run."""
    path = Path(os.path.relpath(collection_path, config.rootpath)).as_posix()
    if LISTED in config.stash and path not in config.stash[LISTED]:
        return True
    suite, table = _suite(config), config.stash[TABLE]
    if suite == "quick" and table.is_slow_path(path) and not _holds_any(path, table.main_paths):
        return True
    if suite == "qemu10" and not _holds_any(path, table.on_qemu10):
        return True
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    table = config.stash[TABLE]
    if suite := _suite(config):
        others = {item for item in items if not table.is_in(suite, item)}
        items[:] = [item for item in items if item not in others]
        config.hook.pytest_deselected(items=list(others))
    if config.option.slow_first:
        _put_slow_files_first(items, table)


def _put_slow_files_first(items: list[pytest.Item], table: Table) -> None:
    """The quick files then keep every worker busy until the last trial ends.

    The slow ones are mixed, the same way in each run: in the order of their folders, all workers
    would boot guests at one time and wait for time-outs at another.
    """
    marked = {_file(item) for item in items if item.get_closest_marker("slow")}

    def place(file: str) -> tuple[int, int]:
        if file in marked:
            return 0, zlib.crc32(file.encode())
        return (1, zlib.crc32(file.encode())) if table.is_slow_path(file) else (2, 0)

    places = {file: place(file) for file in set(map(_file, items))}
    items.sort(key=lambda item: places[_file(item)])
