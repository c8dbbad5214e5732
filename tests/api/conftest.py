"""Name these fixtures as parameters: pytest-trio does not run an async one for ``usefixtures``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from novacron.api.operations import cluster_reader
from novacron.orchestration.nodes import forwarder, neighbours, own
from tests.api.calling import Performed, watch_operations
from tests.api.nodes import Node, Pair, paired, running
from tests.api.transfers import Sender
from tests.api.vm_layer import Guest, Vm, create_vm
from tests.remembered_host import remembered_host as remembered_host

PEER_SECONDS = 20.0
"""Below ``api.request_timeout``. With the product's limits, a busy peer counts as unreachable."""


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    """A real node on its own, without VMs."""
    async with running(tmp_path / "node") as made:
        yield made


@pytest.fixture
async def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    """The real nodes a and b of one cluster, without VMs."""
    for module in (forwarder, neighbours):
        monkeypatch.setattr(module, "QUERY_TIMEOUT_SECONDS", PEER_SECONDS)
    monkeypatch.setattr(neighbours.Neighbours.query_all, "__defaults__", (PEER_SECONDS,))
    monkeypatch.setattr(cluster_reader, "TIMEOUT_SECONDS", PEER_SECONDS)
    monkeypatch.setattr(own, "POOL_TIMEOUT_SECONDS", PEER_SECONDS)
    async with paired(tmp_path) as made:
        yield made


@pytest.fixture
async def web(node: Node) -> Vm:
    """The stopped VM web on the fixture ``node``."""
    return await create_vm(node)


@pytest.fixture
async def web_on_b(pair: Pair) -> Vm:
    """The stopped VM web on node b of the fixture ``pair``."""
    return await create_vm(pair.b)


@pytest.fixture
def guest(monkeypatch: pytest.MonkeyPatch) -> Guest:
    return Guest(monkeypatch)


@pytest.fixture
def performed(monkeypatch: pytest.MonkeyPatch) -> list[Performed]:
    return watch_operations(monkeypatch)


@pytest.fixture
def sender(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Sender:
    return Sender(pair, monkeypatch)
