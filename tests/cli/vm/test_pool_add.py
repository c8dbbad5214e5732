"""``novacron pool add --shared``."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers

Run = Callable[..., tuple[int, str, str]]
ADDED = {"name": "team", "path": "/mnt/team", "nodes": ["a", "b"], "notes": []}
LINE = "added pool team at /mnt/team on a, b\n"
WARNING = "file locks in pool team are only local on b"


@pytest.fixture
def add(run: Run, node: DataDirectory, rest: Answers) -> Run:
    def add(fields: dict[str, object], *options: str) -> tuple[int, str, str]:
        rest.by_path["/api/v1/shared-pools"] = (201, ADDED | fields)
        command = ("pool", "add", "team", "--shared", "/mnt/team", *options)
        return run("--data-dir", str(node.root), *command)

    return add


@pytest.mark.parametrize("fields", [{"warnings": []}, {}], ids=["passed", "older node"])
def test_without_warnings_one_line_is_printed(add: Run, fields: dict[str, object]) -> None:
    assert add(fields) == (0, LINE, "")


def test_a_warning_goes_to_standard_error_and_the_command_succeeds(add: Run) -> None:
    assert add({"warnings": [WARNING]}) == (0, LINE, f"novacron: warning: {WARNING}\n")


def test_json_has_the_warning(add: Run) -> None:
    status, out, err = add({"warnings": [WARNING]}, "--json")
    assert (status, json.loads(out)["warnings"], err) == (0, [WARNING], "")


def test_the_fence_is_named_with_its_time_and_its_lack_is_a_warning(add: Run) -> None:
    line = "a fail-over waits up to 90 s for the lost host's NFS locks\n"
    assert add({"fence": "locks", "fence_seconds": 90.0, "fence_risk": ""}) == (0, LINE + line, "")
    unfenced = {"fence": "none", "fence_seconds": 0.0, "fence_risk": "it has no fence"}
    assert add(unfenced) == (0, LINE, "novacron: warning: it has no fence\n")
