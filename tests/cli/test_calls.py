"""What the runner does for a command that declares its request, shown with the storage commands."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.vm.stand_in import TASK, task_view

Run = Callable[..., tuple[int, str, str]]
API = "/api/v1"


@pytest.fixture
def command(run: Run, node: DataDirectory, rest: Answers) -> Run:
    return lambda *words: run("--data-dir", str(node.root), *words)


def test_a_sentence_is_printed_unless_json_or_quiet_is_given(command: Run, rest: Answers) -> None:
    rest.otherwise = (200, {"deleted": "1"})
    words = ("replica", "delete", "a/{b}\x1b")
    assert command(*words) == (0, "deleted the replica of a/{b}\ufffd\n", "")
    assert command(*words, "--quiet") == (0, "", "")
    assert json.loads(command(*words, "--quiet", "--json")[1]) == {"deleted": "1"}
    assert set(rest.deleted) == {f"{API}/replicas/a%2F%7Bb%7D%1B"}


def test_a_query_omits_the_parameters_that_are_not_given(command: Run, rest: Answers) -> None:
    rest.otherwise = (200, {"deleted": "fast"})
    assert command("pool", "remove", "fast")[0] == 0
    assert command("pool", "remove", "fast", "--force")[0] == 0
    assert rest.deleted == [f"{API}/pools/fast", f"{API}/pools/fast?force=true"]


def test_columns_become_a_table_or_the_text_for_no_rows(command: Run, rest: Answers) -> None:
    rest.by_path[f"{API}/replicas"] = (200, {"replicas": []})
    assert command("replica") == (0, "no replicas\n", "")
    entry = {"url": "u", "image": "i", "name": "n"}
    rest.by_path[f"{API}/image-catalog"] = (200, {"catalog": [entry]})
    assert command("image", "catalog")[1].split() == ["NAME", "IMAGE", "URL", "n", "i", "u"]


@pytest.mark.parametrize("output", [(), ("--json",)])
def test_the_response_decides_the_exit_status(
    command: Run, rest: Answers, output: tuple[str, ...]
) -> None:
    for clean in (True, False):
        rest.otherwise = (200, {"clean": clean, "findings": []})
        assert command("pool", "check", "fast", *output)[0] == (0 if clean else 1)
    assert rest.posted[0] == (f"{API}/pools/check", {"pool": "fast", "repair": False})


def test_a_task_ends_with_its_notes_and_no_wait_prints_its_id(command: Run, rest: Answers) -> None:
    result = {"copied_at": 1_800_000_000.0, "warning": "a port was dropped"}
    rest.otherwise = (202, {"task": task_view(state="done", result=result)})
    assert command("replica", "clone", "db", "db-2")[1].splitlines()[1:] == ["a port was dropped"]
    assert command("replica", "clone", "db", "db-2", "--no-wait") == (0, f"{TASK}\n", "")
    assert rest.posted[0] == (f"{API}/replicas/db/clone", {"name": "db-2"})
