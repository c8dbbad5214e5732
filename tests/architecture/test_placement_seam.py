"""One decision says whether a VM may go to a host, and one module builds what it is given."""

from __future__ import annotations

import ast

from tests.architecture.tree import mentions, sources_with

INPUTS = "novacron.placement.hosts"
CANDIDATES = "orchestration/scheduler/candidates.py"
RULES = "placement/rules.py"
CLUSTER_TEST = "orchestration/checks/selftest/boots.py"
"""It reports what a host lacks, and places no VM by that."""


def trees(*words: str) -> dict[str, ast.Module]:
    """The modules with any of *words* that have to do with placement, or with the status of hosts."""
    return {
        "/".join(path.parts[1:]): ast.parse(source)
        for path, source in sources_with(*words).items()
        if mentions(source, ("novacron.placement", "HostStatus", "eighbour"))
    }


def builders_of(name: str) -> set[str]:
    found = set()
    for path, tree in trees(f"{name}(", f"{name} as ").items():
        aliases = {f"hosts.{name}"} | {
            alias.asname or name
            for node in ast.walk(tree)
            if isinstance(node, ast.ImportFrom) and node.module == INPUTS
            for alias in node.names
            if alias.name == name
        }
        calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
        if any(ast.unparse(call.func) in aliases for call in calls):
            found.add(path)
    return found


def readers_of(*attributes: str) -> set[str]:
    return {
        path
        for path, tree in trees(*(f".{name}" for name in attributes)).items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and node.attr in attributes
    }


def test_hosts_and_demands_are_built_in_one_module() -> None:
    assert builders_of("Host") == builders_of("Demands") == {CANDIDATES}


def test_needs_are_built_only_with_those_demands() -> None:
    assert builders_of("Need") == {
        "orchestration/scheduler/balancing/room.py",  # Only amounts, on hosts that are fit.
        CANDIDATES,
        "orchestration/scheduler/service.py",  # from `demands_of_new`
        "orchestration/sites/recovery/overflow.py",  # only takes room on the host that has the VM
    }


def test_only_the_rules_compare_a_hosts_packages_and_address_width_with_a_vms() -> None:
    reporter = "orchestration/nodes/own.py"
    assert readers_of("packages", "address_bits") == {RULES, CANDIDATES, CLUSTER_TEST, reporter}


def test_only_placement_works_out_a_hosts_cpu_features() -> None:
    importers = {
        path
        for path, tree in trees("possible_features").items()
        for node in ast.walk(tree)
        if isinstance(node, ast.alias) and node.name == "possible_features"
    }
    assert importers == {CANDIDATES, CLUSTER_TEST}
