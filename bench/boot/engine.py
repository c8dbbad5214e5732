"""Worker that runs the real boot engine on synthetic components, with JSON input and output."""

from __future__ import annotations

import gc

# As the node does while it boots.
gc.disable()

import json  # noqa: E402
import resource  # noqa: E402
import sys  # noqa: E402
import time  # noqa: E402
from collections.abc import Callable, Sequence  # noqa: E402
from typing import Any  # noqa: E402

import trio  # noqa: E402

from bench.boot.graphs import Graph  # noqa: E402
from novacron.boot import events  # noqa: E402
from novacron.boot.engine import BootEngine  # noqa: E402
from novacron.boot.node_view import EngineView  # noqa: E402
from novacron.boot.options import EngineOptions  # noqa: E402
from novacron.boot.registry import ComponentDefinition  # noqa: E402
from novacron.component import Component, Criticality, Phase  # noqa: E402

_TIMEOUT_SECONDS = 3600.0
"""Long enough that no deadline affects a measurement."""


class Sleeper(Component):
    """A component that only sleeps for *seconds* at start-up; with 0 it does not yield."""

    criticality = Criticality.CRITICAL
    start_timeout = _TIMEOUT_SECONDS

    def __init__(self, name: str, phase: Phase, seconds: float) -> None:
        self.name = name  # type: ignore[misc]
        self.phase = phase  # type: ignore[misc]
        self._seconds = seconds

    async def initialize(self, nursery: trio.Nursery) -> None:
        if self._seconds > 0:
            await trio.sleep(self._seconds)

    async def shutdown(self) -> None:
        return


def build_definitions(graph: Graph) -> list[ComponentDefinition]:
    return [
        ComponentDefinition(
            name=node.name,
            phase=Phase(node.phase),
            criticality=Criticality.CRITICAL,
            requires=node.requires,
            wants=(),
            component=Sleeper(node.name, Phase(node.phase), node.seconds),
        )
        for node in graph.nodes
    ]


def run_engine(parts: Sequence[ComponentDefinition], options: EngineOptions) -> dict[str, float]:
    """Boot *parts* to READY, stop them, and return both durations in seconds.

    Raises RuntimeError if the engine does not become READY or does not stop cleanly.
    """
    moments: dict[str, float] = {}
    stop: Callable[[str], None] = lambda reason: None  # noqa: E731

    def publish(event: events.Event) -> None:
        if isinstance(event, events.NodeReady):
            moments["ready"] = time.perf_counter()
            stop("measured")

    view = EngineView("bench", 0, time.time())
    began = time.perf_counter()
    engine = BootEngine(parts, options, view, publish=publish)
    stop = engine.request_stop
    code = trio.run(engine.run)
    ended = time.perf_counter()
    if code != 0 or "ready" not in moments:
        raise RuntimeError(f"the engine exited with code {code}: {view.failure}")
    return {"start": moments["ready"] - began, "stop": ended - moments["ready"]}


def options_for(schedule: Any, max_concurrency: int) -> EngineOptions:
    return EngineOptions(
        schedule=schedule,
        max_concurrency=max_concurrency,
        deadlines=dict.fromkeys(Phase, _TIMEOUT_SECONDS),
        total=_TIMEOUT_SECONDS,
        health=None,
    )


def main() -> None:
    request = json.load(sys.stdin)
    graph = Graph.from_json(request["graph"])
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    options = options_for(request["schedule"], request["max_concurrency"])
    result = run_engine(build_definitions(graph), options)
    result["baseline_mib"] = before
    result["peak_mib"] = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(json.dumps(result))


if __name__ == "__main__":
    main()
