"""Tables and pairs on a terminal that is narrow, and where there is none."""

from __future__ import annotations

import os
import sys

import pytest

from novacron.cli.output.tables import pairs, table
from novacron.cli.times import format_time

LONG = "the disk that holds the images of this pool has not answered for eleven minutes"


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Standard output is a terminal of 60 columns."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True, raising=False)
    monkeypatch.setenv("COLUMNS", "60")


def widest(text: str) -> int:
    return max(map(len, text.splitlines()))


def test_what_is_no_terminal_gets_all_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "60")
    assert LONG in table(("name", "why"), [["a", LONG]], optional=("why",))
    assert f"why: {LONG}" in pairs({"why": LONG})


@pytest.mark.usefixtures("terminal")
def test_the_least_important_columns_go_before_cells_are_hard_to_read() -> None:
    row = ["web", "running", "x" * 30, "y" * 30]
    shown = table(("name", "state", "one", "two"), [row], optional=("one",))
    assert widest(shown) == 60
    assert shown.count("…") == 2
    shown = table(("name", "state", "one", "two", "three"), [[*row, "z" * 30]], optional=("one",))
    assert shown.splitlines()[0].split() == ["NAME", "STATE", "TWO", "THREE"]
    assert widest(shown) == 60


@pytest.mark.usefixtures("terminal")
def test_columns_are_left_out_from_the_right_when_nothing_else_helps() -> None:
    columns = [f"column{number}" for number in range(12)]
    shown = table(columns, [["z" * 20] * 12])
    assert widest(shown) <= 60
    assert shown.splitlines()[1].startswith("z" * 20)


@pytest.mark.usefixtures("terminal")
def test_prose_is_continued_below_and_a_path_keeps_its_end() -> None:
    shown = table(("name", "state", "message"), [["pool", "degraded", LONG]], wrap_last=True)
    assert widest(shown) <= 60
    assert " ".join(shown.split()).endswith("eleven minutes")
    assert shown.splitlines()[2].startswith(" " * 16)
    path = "/srv/" + "images/" * 9 + "web.qcow2"
    assert table(("id", "path"), [["a", path]]).endswith("images/web.qcow2")


@pytest.mark.usefixtures("terminal")
def test_pairs_are_continued_below_their_beginning() -> None:
    shown = pairs({"state": "ready", "warnings": [{"name": "disk", "why": LONG}]})
    assert widest(shown) <= 60
    assert shown.splitlines()[-1].startswith(" " * 10)
    address = "https://" + "a" * 70
    assert address in pairs({"address": address})


def test_times_are_the_clocks_and_names_stay_what_they_are() -> None:
    at = "2026-05-04T10:00:01Z"
    shown = table(("name", "created", "created_at"), [[at, at, 1_777_888_801.0]])
    assert shown.splitlines()[1].startswith(f"{at}  {format_time(1_777_888_801.0)}")
    assert at not in pairs({"not_after": at})
    assert at in pairs({"message": at})


def test_a_terminal_of_one_column_is_no_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(os, "get_terminal_size", lambda *args: os.terminal_size((1, 1)))
    monkeypatch.setenv("COLUMNS", "1")
    assert table(("name", "why"), [["web", LONG]], wrap_last=True)
    assert table((), []) == ""
    assert pairs({"why": LONG})
