"""Fails the file of tests that leaves an SQLite connection open, and shows where it was opened.

Python warns of such a connection when it collects it, which fails whichever test is running then.
So each is kept here until it is closed. What a fixture of the session or of a package opens while
it is set up may stay open until that fixture ends.
"""

from __future__ import annotations

import functools
import gc
import itertools
import os
import sqlite3
import sys
import time
import traceback
from collections.abc import Generator, Iterator
from types import CodeType
from typing import Any, NamedTuple

import pytest

SETTLE_SECONDS = 10.0
"""Longest wait for an abandoned thread to close its connection."""
MAX_FRAMES = 20
MAX_SHOWN = 5


class _Origin(NamedTuple):
    path: object
    test: str
    frames: list[tuple[CodeType, int]]

    def describe(self) -> str:
        stack = [(code.co_filename, line, code.co_name, None) for code, line in self.frames]
        lines = "".join(traceback.format_list(stack[::-1]))
        return f"{self.path}, opened during {self.test}:\n{lines}"


_Opened = dict[sqlite3.Connection, _Origin]

_owners: list[_Opened] = [{}]
"""What the current file has opened, and then each wider fixture that is being set up."""
_reported: list[sqlite3.Connection] = []
"""Never collected, and not closed either: a thread may still use them."""


def _is_open(connection: sqlite3.Connection) -> bool:
    try:
        # Any thread may read it, and it does not touch the handle that another may be closing.
        _ = connection.isolation_level
    except sqlite3.ProgrammingError:
        return False
    return True


def _forget_closed(opened: _Opened) -> None:
    for connection in list(opened):
        if not _is_open(connection):
            opened.pop(connection, None)


def _require_closed(opened: _Opened, owner: str) -> None:
    _forget_closed(opened)
    if opened:
        gc.collect()  # A generator that was dropped closes what it holds.
    give_up = time.monotonic() + SETTLE_SECONDS
    while opened and time.monotonic() < give_up:
        time.sleep(0.01)
        _forget_closed(opened)
    if leaked := opened.copy():
        for connection in leaked:
            _reported.append(connection)
            opened.pop(connection, None)
        shown = "\n".join(one.describe() for one in list(leaked.values())[:MAX_SHOWN])
        pytest.fail(f"{owner} left {len(leaked)} SQLite connections open\n\n{shown}", pytrace=False)


def pytest_configure(config: pytest.Config) -> None:
    connect = sqlite3.connect

    @functools.wraps(connect)
    def connect_and_note(database: Any, *args: Any, **options: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = connect(database, *args, **options)
        # Not the frames themselves, which would keep their variables alive.
        callers = itertools.islice(traceback.walk_stack(sys._getframe(1)), MAX_FRAMES)
        frames = [(frame.f_code, line) for frame, line in callers]
        opened = _owners[-1]
        _forget_closed(opened)
        opened[connection] = _Origin(database, os.environ.get("PYTEST_CURRENT_TEST", "?"), frames)
        return connection

    patch = pytest.MonkeyPatch()
    patch.setattr(sqlite3, "connect", connect_and_note)
    config.add_cleanup(patch.undo)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    if request.scope not in ("session", "package"):
        return (yield)
    opened: _Opened = {}
    # Added before the fixture's own teardown, so it runs after that.
    request.addfinalizer(lambda: _require_closed(opened, f"the fixture {request.fixturename}"))
    _owners.append(opened)
    try:
        return (yield)
    finally:
        _owners.pop()


@pytest.fixture(scope="module", autouse=True)
def _sqlite_connections_closed(request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    _require_closed(_owners[0], request.node.nodeid)
