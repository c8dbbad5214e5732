"""Three nodes on one PostgreSQL and one Redis, two of them joined by token, through the loss of each."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.backends.cluster import run_outages
from bench.backends.proxied import MAX_STALENESS_SECONDS
from tests.chaos.nodes import pace_load

pytestmark = pytest.mark.slow


def test_nothing_acknowledged_is_lost_and_nothing_revoked_outlives_the_bound(
    tmp_path: Path, attentive: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    pace_load(
        monkeypatch
    )  # Uses tests.sampling, the name by which `make test-release` finds this file.
    # Redis is away for longer than the bound, and each server goes while a token is being revoked.
    found = run_outages(tmp_path, rounds=1, outage=MAX_STALENESS_SECONDS + 0.5, calm=1.5)
    assert found["writes_acknowledged"] > 0
    assert found["writes_lost"] == 0
    assert found["revocations"] > 0
    # Until a call was made, not until it was answered: a busy machine makes nothing staler.
    assert found["worst_staleness_s"] <= MAX_STALENESS_SECONDS
    assert found["calls_without_answer"] == 0
    # The database being away is no defect of a node: it says so, and is whole again afterwards.
    assert set(found["statuses"]["/api/v1/tokens"]) <= {"201", "503", "504"}
    for path in ("/livez", "/readyz", "/api/v1/status"):
        assert set(found["statuses"][path]) == {"200"}
