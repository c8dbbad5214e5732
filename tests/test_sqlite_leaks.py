"""A connection that stays open fails its own file of tests, and no other."""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.waiting import DEADLINE

FILES = {
    "conftest.py": """
import sqlite3, pytest
from tests import sqlite_leaks
sqlite_leaks.SETTLE_SECONDS = 0

@pytest.fixture(scope="session")
def shared():
    connection = sqlite3.connect(":memory:")
    yield connection
    connection.close()

@pytest.fixture(scope="session")
def careless():
    return sqlite3.connect("careless.db")
""",
    "test_1_drops.py": """
import sqlite3, threading

def open_and_forget():
    sqlite3.connect("dropped.db")

def test_drops():
    thread = threading.Thread(target=open_and_forget)
    thread.start()
    thread.join()

def test_last():
    pass
""",
    "test_2_tidy.py": """
import gc, sqlite3, pytest

@pytest.fixture(scope="module")
def own():
    connection = sqlite3.connect(":memory:")
    yield connection
    connection.close()

def test_collects():
    gc.collect()

def test_uses(own, shared, careless):
    shared.execute("SELECT 1")
""",
    "test_3_last.py": """
def test_still_open(shared):
    shared.execute("SELECT 1")
""",
}


def test_a_leak_is_reported_for_its_file_or_fixture_with_its_origin(tmp_path, repository):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-Werror", "-p", "tests.sqlite_leaks"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(repository), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=DEADLINE,
    )
    assert "5 passed, 2 errors" in done.stdout, done.stdout + done.stderr
    _, dropped, careless = done.stdout.split("ERROR at teardown of ")
    assert dropped.startswith("test_last")
    assert "test_1_drops.py left 1 " in dropped
    assert "dropped.db, opened during test_1_drops.py::test_drops" in dropped
    assert 'in open_and_forget\n    sqlite3.connect("dropped.db")' in dropped
    assert "the fixture careless left 1 " in careless


def test_a_connection_keeps_its_class_and_its_thread():
    class Own(sqlite3.Connection):
        pass

    with closing(sqlite3.connect(":memory:", factory=Own)) as own, ThreadPoolExecutor() as others:
        assert type(own) is Own
        with pytest.raises(sqlite3.ProgrammingError, match="thread"):
            others.submit(own.execute, "SELECT 1").result()
