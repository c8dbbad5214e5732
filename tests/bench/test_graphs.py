from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bench.boot.graphs import (
    Graph,
    Node,
    node_graph,
    random_graph,
    reference_graph,
)
from tests.boot.reports import small_report


def simulated(graph: Graph) -> float:
    """Seconds under dataflow with no limit: each node's end, phase after phase, by iteration."""
    total = 0.0
    for phase in ("pre_init", "core", "services", "post_init"):
        members = {node.name: node for node in graph.nodes if node.phase == phase}
        ends: dict[str, float] = {}
        while len(ends) < len(members):
            for node in members.values():
                before = [name for name in node.requires if name in members]
                if node.name not in ends and all(name in ends for name in before):
                    ends[node.name] = max((ends[n] for n in before), default=0) + node.seconds
        total += max(ends.values(), default=0.0)
    return total


def test_the_reference_graph_allows_what_its_times_allow() -> None:
    graph = reference_graph()
    assert graph.total_seconds == pytest.approx(17.3)
    assert graph.critical_path == pytest.approx(8.3)
    assert graph.max_speedup == pytest.approx(2.084, abs=0.001)


@given(st.integers(1, 60), st.integers(0, 1000))
@settings(max_examples=50)
def test_a_random_graph_is_the_same_each_time_and_its_critical_path_is_what_dataflow_takes(
    components: int, seed: int
) -> None:
    graph = random_graph(components, seed)
    assert graph == random_graph(components, seed)
    assert len(graph.nodes) == components
    assert graph.critical_path == pytest.approx(simulated(graph))
    assert 1.0 - 1e-9 <= graph.max_speedup <= components + 1e-9


def test_scaling_changes_times_and_nothing_else() -> None:
    graph = reference_graph().scaled(0.5)
    assert graph.total_seconds == pytest.approx(17.3 / 2)
    assert graph.max_speedup == pytest.approx(reference_graph().max_speedup)


def test_the_nodes_graph_is_its_reports() -> None:
    graph = node_graph(small_report())
    assert graph.critical_path == pytest.approx(0.064)
    [database] = [node for node in graph.nodes if node.name == "database"]
    assert database == Node("database", "core", pytest.approx(0.013), ("security",))
