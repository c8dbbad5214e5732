"""Nodes on shared servers, as processes."""

from __future__ import annotations

import json
from typing import Any

import pytest

from bench.backends import rest_load
from bench.backends.proxied import Backends
from tests.chaos.loop_waits import LoopWaits
from tests.integration.node_process import ANY_HOST, NodeProcess
from tests.sampling import stride

ATTENTIVE = {
    "retry": {"delay": 0.1, "max_delay": 0.3},
    "health": {"interval": 0.3, "deep_interval": 0.6, "cache": 0.1},
}
"""The section ``boot`` of nodes that notice soon what a server does: all there is to wait for here."""


def pace_load(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thin a bench's load on three nodes to a fifth, except in ``make test-release``.

    At full rate its nine callers, with a TLS handshake for each call, saturate a small machine.
    """
    monkeypatch.setattr(rest_load, "_PAUSE_SECONDS", rest_load._PAUSE_SECONDS * stride(5))


def start_node(
    backends: Backends,
    name: str,
    *arguments: str,
    waits: LoopWaits | None = None,
    **settings: Any,
) -> NodeProcess:
    """A node in the directory *name* below that of *backends*, started and not waited for.
    *settings* are sections that take the place of those of the common configuration."""
    directory = backends.directory / name
    directory.mkdir(exist_ok=True)
    path = directory / "node.json"
    path.write_text(json.dumps({**backends.configuration(), **settings}))
    return NodeProcess(
        directory / "data",
        *ANY_HOST,
        "--config",
        str(path),
        *arguments,
        module=("novacron.boot",) if waits is None else waits.module,
    )
