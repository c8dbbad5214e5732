"""No modules import each other in a circle, not even for types or inside a function."""

from __future__ import annotations

from graphlib import CycleError, TopologicalSorter

import grimp
import pytest


def find_circle(graph: grimp.ImportGraph) -> list[str]:
    """One circle, each module importing the next; empty if there is none."""
    importers = {name: graph.find_modules_that_directly_import(name) for name in graph.modules}
    try:
        TopologicalSorter(importers).prepare()
    except CycleError as error:
        return list(error.args[1])
    return []


def test_the_search_finds_a_circle() -> None:
    graph = grimp.ImportGraph()
    for importer, imported in ("ab", "bc", "ac", "cd"):
        graph.add_import(importer=importer, imported=imported)
    assert find_circle(graph) == []
    graph.add_import(importer="d", imported="c")
    assert set(find_circle(graph)) == {"c", "d"}


@pytest.mark.slow
def test_no_modules_import_each_other_in_a_circle() -> None:
    graph = grimp.build_graph("novacron", exclude_type_checking_imports=False, cache_dir=None)
    circle = find_circle(graph)
    assert not circle, "move what they share down, or declare a Protocol: " + " -> ".join(circle)
