from __future__ import annotations

import pytest

from novacron.security.access import passwords


def test_a_hash_stays_valid_when_the_cost_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = passwords.hash_password("correct horse")
    monkeypatch.setattr(passwords, "COST", (16, 8, 1))
    assert passwords.verify_password("correct horse", stored)
    cheap = passwords.hash_password("correct horse")
    assert cheap != passwords.hash_password("correct horse")
    assert not passwords.verify_password("correct horse ", cheap)
    assert not passwords.verify_password("correct horse", None)
