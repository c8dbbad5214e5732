"""The boot bench on the real node, once, for the shape of what it prints; never for its figures."""

from __future__ import annotations

import json

import pytest

from bench import __main__ as entry
from bench.boot import member, ready

pytestmark = pytest.mark.slow


def test_a_boot_is_measured_against_a_floor_of_exactly_its_modules(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(ready, "_WARM_UP_RUNS", 0)
    monkeypatch.setattr(ready, "_IDLE_SECONDS", 0.0)
    monkeypatch.setattr(ready, "_MIN_SAMPLES", 1)
    assert entry.main(["boot", "--runs", "1", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    timed = ("import_floor", "boot", "serving", "first_boot", "boot_seen_from_outside", "stop_ms")
    for name in (*timed, "all_loaded"):
        assert set(result[name]) == {"p50", "p95", "p99"}
        assert result[name]["p50"] > 0
    assert result["ratio_p50"] == pytest.approx(
        result["boot"]["p50"] / result["import_floor"]["p50"], abs=1e-3
    )
    assert {"pre_init", "core", "services", "post_init"} <= set(result["phases"])
    modules = result["floor_modules"]
    assert modules["count"] > 50
    assert (modules["failed"], modules["missing"], modules["extra"]) == ([], [], [])
    assert result["cpu_ms"]["boot"]["p50"] > 0
    assert result["cpu_ms"]["vm_list"]["p50"] > 0
    assert result["ratio_to_trio_pydantic"] == pytest.approx(
        result["boot"]["p50"] / result["trio_pydantic"]["p50"], abs=1e-3
    )
    for ratio, base in (
        ("serving_to_trio_pydantic", "trio_pydantic"),
        ("serving_to_ready", "boot"),
    ):
        expected = result["serving"]["p50"] / result[base]["p50"]
        assert result[ratio] == pytest.approx(expected, abs=1e-3)
    assert result["all_loaded"]["p50"] > result["boot"]["p50"]
    assert result["rss_mib"] > 10
    assert result["peers"] == {}


@pytest.mark.root("runs a cluster in a network namespace")
def test_a_restarted_voter_is_timed_until_it_answers_and_until_it_renews_its_lease(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(member, "_WARM_UP_RUNS", 0)
    options = ["--profile", "member", "--runs", "1", "--running", "1", "--stopped", "2"]
    assert entry.main(["boot", *options, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert set(result["member"]) == {"ready", "answer", "lease"}
    for name in ("answer", "lease"):
        expected = result["member"][name]["p50"] / result["serving"]["p50"]
        assert result[f"{name}_to_serving"] == pytest.approx(expected, abs=1e-3)
    assert "1 running and 2 stopped VMs" in ready.as_text(result)
