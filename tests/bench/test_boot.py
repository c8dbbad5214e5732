"""The boot bench on the real node, once, for the shape of what it prints; never for its figures."""

from __future__ import annotations

import json

import pytest

from bench import __main__ as entry
from bench.boot import ready

pytestmark = pytest.mark.slow


def test_a_boot_is_measured_against_a_floor_of_exactly_its_modules(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(ready, "_WARM_UP_RUNS", 0)
    monkeypatch.setattr(ready, "_IDLE_SECONDS", 0.0)
    monkeypatch.setattr(ready, "_MIN_SAMPLES", 1)
    assert entry.main(["boot", "--runs", "1", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    for name in ("import_floor", "boot", "first_boot", "boot_seen_from_outside", "stop_ms"):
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
    assert result["rss_mib"] > 10
    assert result["peers"] == {}
