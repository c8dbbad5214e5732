"""The README's first commands on the Debian release of the matrix."""

from __future__ import annotations

import pytest

from tests.host import builds


@pytest.mark.timeout(3600)
def test_a_checkout_builds_a_node_and_a_guest(suite: str) -> None:
    with builds.build_machine(suite) as (_, shell):
        shell("make run-packages install; .venv/bin/python -m guest")
        assert "NovaCron guest ready" in shell("make demo ARGS=--once", network=False)
