from __future__ import annotations

from collections.abc import Iterator

import pytest

from bench.backends.proxied import Backends
from tests.chaos.nodes import ATTENTIVE


@pytest.fixture(scope="package")
def backends(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Backends]:
    """Both servers behind their proxies, healthy; a test mends what it breaks."""
    directory = tmp_path_factory.mktemp("backends")
    with Backends(directory) as found:
        yield found


@pytest.fixture
def attentive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes that a bench starts notice soon what a server does."""
    configuration = Backends.configuration
    monkeypatch.setattr(
        Backends, "configuration", lambda self: configuration(self) | {"boot": ATTENTIVE}
    )
