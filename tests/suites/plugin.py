"""Lets pytest run one suite of `tests/suites.toml`, with `--suite`.

`quick` is `make test`. `gate` and `long` are the other tests in the files of those sets, and
`qemu10` repeats some tests on QEMU 10.
"""

from __future__ import annotations

import os
import zlib
from pathlib import Path

import pytest

from tests.suites.table import GATE, LONG, Table

QUICK, QEMU10 = "quick", "qemu10"
TABLE = pytest.StashKey[Table]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--suite",
        choices=(QUICK, GATE, LONG, QEMU10),
        help="run only these tests; a path, -k or -m overrides quick and qemu10",
    )
    parser.addoption(
        "--slow-first", action="store_true", help="begin with the files that take longest"
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[TABLE] = Table.read(config.rootpath)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spares each worker the import of files that have no test to run."""
    path = Path(os.path.relpath(collection_path, config.rootpath)).as_posix()
    suite, table = _suite(config), config.stash[TABLE]
    if suite == QUICK:
        return (table.is_slow_path(path) and not _holds_any(path, table.main_paths)) or None
    if suite == QEMU10:
        return not _holds_any(path, table.on_qemu10) or None
    if suite and collection_path.is_file():
        return table.set_of(path) != suite or None
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    table = config.stash[TABLE]
    if suite := _suite(config):
        others = {item for item in items if not _is_in(suite, item, table)}
        items[:] = [item for item in items if item not in others]
        config.hook.pytest_deselected(items=list(others))
    if config.option.slow_first:
        _put_slow_files_first(items, table)


def _suite(config: pytest.Config) -> str | None:
    """None for all tests. What a path, -k or -m chooses need not be quick."""
    option = config.option
    chosen = config.args_source is config.ArgsSource.ARGS or option.keyword or option.markexpr
    return None if chosen and option.suite in (QUICK, QEMU10) else option.suite


def _is_in(suite: str, item: pytest.Item, table: Table) -> bool:
    if suite == QEMU10:
        return _is_named(item, table.on_qemu10)
    if _is_quick(item, table):
        return suite == QUICK
    return suite == table.set_of(_file(item))


def _is_quick(item: pytest.Item, table: Table) -> bool:
    if _is_named(item, table.main_paths):
        return True
    if item.get_closest_marker("slow"):
        return False
    return _file(item) in table.main_paths or not table.is_slow_path(_file(item))


def _is_named(item: pytest.Item, entries: frozenset[str]) -> bool:
    return not entries.isdisjoint((item.nodeid, item.nodeid.partition("[")[0]))


def _holds_any(path: str, entries: frozenset[str]) -> bool:
    return any(f"{entry}/".startswith((f"{path}/", f"{path}::")) for entry in entries)


def _file(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]


def _put_slow_files_first(items: list[pytest.Item], table: Table) -> None:
    """The quick files then keep every worker busy until the last slow one ends.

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
