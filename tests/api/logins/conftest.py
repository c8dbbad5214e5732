from __future__ import annotations

import pytest

from novacron.api.logins import accounts, checks, oidc, relay
from tests.api.conftest import PEER_SECONDS
from tests.api.logins.people import cheap_hashes as cheap_hashes


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the product's limits, a busy voter or provider counts as unreachable."""
    monkeypatch.setattr(accounts, "QUORUM_TIMEOUT_SECONDS", PEER_SECONDS)
    monkeypatch.setattr(checks, "LOOKUP_TIMEOUT_SECONDS", PEER_SECONDS)
    monkeypatch.setattr(oidc, "TIMEOUT_SECONDS", PEER_SECONDS)
    monkeypatch.setattr(relay, "CATCH_UP_SECONDS", PEER_SECONDS)
