from __future__ import annotations

import json
from pathlib import Path

import pytest

from bench import __main__ as entry
from bench.api import calls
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


@soak_only
def test_refusals_are_not_counted_as_answers(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(calls.PATHS, "grpc", "/novacron.v1.NovaCron/Nothing")
    assert entry.main([*BRIEF, "grpc"]) == 1
    assert "API calls failed" in capsys.readouterr().err
