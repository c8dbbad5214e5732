"""The dependency graph of components: order, cycles, critical path, and the start schedules. Pure.

Edges run from a component to those that must be settled (ready, failed or skipped) before it
starts. Required and optional dependencies differ only in what a failure means.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence

from novacron.errors import BootError, InvalidError

Edges = Mapping[str, Sequence[str]]


class GraphError(BootError, InvalidError):
    """The dependency graph is invalid; raised before any side effect."""

    code = "boot.graph"


class UnknownDependencyError(GraphError):
    code = "boot.graph.unknown_dependency"


class DuplicateComponentError(GraphError):
    code = "boot.graph.duplicate"


class CycleError(GraphError):
    """A dependency cycle; ``cycle`` lists a shortest one, with its first member repeated last."""

    code = "boot.graph.cycle"

    def __init__(self, cycle: Sequence[str]) -> None:
        self.cycle = tuple(cycle)
        super().__init__(
            "cannot order the components",
            why="dependency cycle: " + " -> ".join(cycle),
            remedy="remove one of these dependencies",
        )


def check_dependencies_exist(edges: Edges) -> None:
    """Raise UnknownDependencyError if a dependency is not in the graph."""
    for name, targets in edges.items():
        for target in targets:
            if target not in edges:
                raise UnknownDependencyError(
                    f"component {name} depends on {target}",
                    why="no such component is registered",
                    remedy="register the component, or make the dependency optional (`| None`)",
                )


def topological_order(edges: Edges) -> list[str]:
    """Sort names, dependencies first, stably. Raises UnknownDependencyError or CycleError."""
    check_dependencies_exist(edges)
    flow = DataflowSchedule(edges)
    order = flow.begin()
    for name in order:  # Kahn's algorithm: the list grows during iteration.
        order += flow.settle(name)
    if len(order) < len(edges):
        raise CycleError(shortest_cycle(edges))
    return order


def shortest_cycle(edges: Edges) -> list[str]:
    """Return a shortest dependency cycle (deterministic), with its first member repeated last."""
    cycles = [cycle for name in edges if (cycle := _find_cycle_through_node(name, edges))]
    if not cycles:
        raise ValueError("the dependency graph has no cycle")
    return min(cycles, key=len)


def _find_cycle_through_node(start: str, edges: Edges) -> list[str] | None:
    """Return a shortest dependency cycle that contains component *start*, if any."""
    paths, seen = deque([[start]]), set[str]()
    while paths:
        path = paths.popleft()
        if start in edges[path[-1]]:
            return [*path, start]
        paths += ([*path, target] for target in sorted(set(edges[path[-1]]) - seen))
        seen.update(edges[path[-1]])
    return None


def internal_edges(edges: Edges) -> Edges:
    """Return *edges* without dependencies outside the graph, such as on an earlier phase."""
    return {name: [one for one in targets if one in edges] for name, targets in edges.items()}


def levels(edges: Edges) -> list[list[str]]:
    """Group components into levels, each depending only on lower levels."""
    depth: dict[str, int] = {}
    groups: list[list[str]] = []
    for name in topological_order(edges):
        level = max((depth[target] + 1 for target in edges[name]), default=0)
        depth[name] = level
        if level == len(groups):
            groups.append([])
        groups[level].append(name)
    return groups


def finish_times(edges: Edges, durations: Mapping[str, float]) -> dict[str, float]:
    """Return each component's finish time if it starts as soon as its dependencies are ready."""
    finish: dict[str, float] = {}
    for name in topological_order(edges):
        finish[name] = durations[name] + max((finish[one] for one in edges[name]), default=0.0)
    return finish


def critical_path(edges: Edges, durations: Mapping[str, float]) -> tuple[list[str], float]:
    """Return the longest dependency chain and its total duration."""
    finish = finish_times(edges, durations)
    path: list[str] = []
    while candidates := edges[path[-1]] if path else list(finish):
        path.append(max(candidates, key=lambda name: finish[name]))
    return path[::-1], max(finish.values(), default=0.0)


class DataflowSchedule:
    """The schedule that starts each component the moment its last dependency is settled."""

    def __init__(self, edges: Edges) -> None:
        self._waiting = {name: len(set(targets)) for name, targets in edges.items()}
        self._dependents: dict[str, list[str]] = {name: [] for name in edges}
        for name, targets in edges.items():
            for target in set(targets):
                self._dependents[target].append(name)

    def begin(self) -> list[str]:
        """Return the components that can start immediately."""
        return [name for name, count in self._waiting.items() if count == 0]

    def settle(self, name: str) -> list[str]:
        """Mark *name* as settled (once), and return the components that can now start."""
        startable = []
        for dependent in self._dependents[name]:
            self._waiting[dependent] -= 1
            if self._waiting[dependent] == 0:
                startable.append(dependent)
        return startable


class StagedSchedule:
    """A schedule that starts group after group, with a barrier between them."""

    def __init__(self, groups: Iterable[list[str]]) -> None:
        self._groups = iter(groups)

    def begin(self) -> list[str]:
        """Open the next group of components, and return them for starting."""
        group = next(self._groups, [])
        self._open = set(group)
        return group

    def settle(self, name: str) -> list[str]:
        """Mark a component as settled; return the next group to start once its own is done."""
        self._open.discard(name)
        return [] if self._open else self.begin()


SCHEDULES: dict[
    str, Callable[[Edges], DataflowSchedule | StagedSchedule]
] = {  # by ``boot.schedule``; per phase
    "dataflow": DataflowSchedule,
    "level": lambda edges: StagedSchedule(levels(edges)),
    "sequential": lambda edges: StagedSchedule([name] for name in topological_order(edges)),
}
