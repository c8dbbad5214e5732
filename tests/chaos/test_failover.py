"""Three nodes, two of them joined by token, through the fail-over of the database they share."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.backends.failover import run_failovers
from tests.chaos.nodes import pace_load

pytestmark = pytest.mark.slow


def test_nodes_go_on_with_the_promoted_server_and_nothing_acknowledged_is_lost(
    tmp_path: Path, attentive: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    pace_load(
        monkeypatch
    )  # Uses tests.sampling, the name by which `make test-release` finds this file.
    found = run_failovers(
        tmp_path,
        synchronous=True,
        rounds=1,
        outage=0.5,
        lag=0.5,
        calm=0.5,
        durable=False,
        two_primaries=False,
    )
    assert found["writes_acknowledged"] > 0
    assert found["writes_lost"] == 0
    assert found["calls_without_answer"] == 0
    assert set(found["statuses"]["/api/v1/tokens"]) <= {"201", "503", "504"}
    for path in ("/livez", "/readyz", "/api/v1/status"):
        assert set(found["statuses"][path]) == {"200"}
