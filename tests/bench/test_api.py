from __future__ import annotations

import json
from pathlib import Path

import pytest

from bench import __main__ as entry
from bench.api import calls, plans
from tests.sampling import soak_only

pytestmark = pytest.mark.slow

BRIEF = ["api", "--rounds", "1", "--calls", "32", "--only"]


@soak_only
def test_rest_and_grpc_are_measured_beside_their_libraries(tmp_path: Path) -> None:
    saved = tmp_path / "api.json"
    assert entry.main([*BRIEF, "rest", "grpc", "--save", str(saved)]) == 0
    for face in ("rest", "grpc"):
        figures = json.loads(saved.read_text())[face]
        assert {"ratio_to_bare", "p99_ms"} <= figures.keys()
        assert figures["bare"]["calls_per_second"] > 0


def test_a_login_is_measured_beside_a_token(capsys: pytest.CaptureFixture[str]) -> None:
    assert entry.main([*BRIEF, "login", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    user, token = result["login"], result["login"]["token"]
    cost = user["cpu_us_per_call"] / token["cpu_us_per_call"]
    assert user["cpu_ratio_to_token"] == round(cost, 2)
    assert user["ratio_to_token"] == round(token["calls_per_second"] / user["calls_per_second"], 2)
    assert user["ratio_to_token"] == max(user["admin_ratio"], user["member_ratio"])
    assert calls.as_text(result).split()[:4] == ["login", "user", "token", "ratio_to_token"]


@soak_only
def test_a_members_list_is_measured_in_a_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    assert entry.main([*BRIEF, "projects", "--vms", "12", "--projects", "3", "--json"]) == 0
    figures = json.loads(capsys.readouterr().out)["projects"]
    assert figures["listed_vms"] == 4
    assert min(figures["list_filtered_ms"], figures["list_filtered_cpu_ms"]) > 0


@soak_only
def test_plans_are_measured_in_two_clusters(capsys: pytest.CaptureFixture[str]) -> None:
    assert entry.main([*BRIEF, "plans", "--vms", "12", "--json"]) == 0
    figures = json.loads(capsys.readouterr().out)["plans"]
    ratios = [figures[f"{name}_10000_ms"] / figures[f"{name}_100_ms"] for name in plans.PLANS]
    assert figures["plan_10000_to_100"] == round(max(ratios), 2)


def test_projects_must_be_of_one_size(capsys: pytest.CaptureFixture[str]) -> None:
    assert entry.main([*BRIEF, "projects", "--vms", "10", "--projects", "3"]) == 1
    assert "multiple of --projects" in capsys.readouterr().err


@soak_only
def test_refusals_are_not_counted_as_answers(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(calls.PATHS, "grpc", "/novacron.v1.NovaCron/Nothing")
    assert entry.main([*BRIEF, "grpc"]) == 1
    assert "API calls failed" in capsys.readouterr().err
