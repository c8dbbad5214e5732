"""A feature asks what state a VM is in, and does not work it out from the parts."""

from __future__ import annotations

import ast
from typing import get_args

from novacron.vm.spec import Move
from tests.architecture.tree import ROOT, python_files

MOVE_STATES = frozenset(get_args(Move.model_fields["state"].annotation))
READS_MOVE_STATES = {"spec.py", "catalog/records.py"}
"""The catalog reads the JSON of other nodes' VMs, which a later release may have written."""


def move_state_tests(source: str) -> list[int]:
    """The lines that compare or match something with a value of ``Move.state``."""
    return [
        node.lineno
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Compare | ast.MatchValue)
        and any(
            isinstance(part, ast.Constant) and part.value in MOVE_STATES for part in ast.walk(node)
        )
    ]


def test_the_search_finds_each_test_of_a_migrations_state() -> None:
    ways = [
        'vm.move.state != "arrived"',
        '(move.id, move.state) == (id, "leaving")',
        'state in ("arriving", "leaving")',
        'match move.state:\n    case "arriving": pass',
        'Move(state="leaving")',
    ]
    assert sorted(move_state_tests("\n".join(ways))) == [1, 2, 3, 5]


def test_only_the_vm_interprets_the_state_of_its_migration() -> None:
    """Ask ``Vm.is_migrating``, ``is_arriving`` or ``is_leaving``, or ``Move.has_arrived``."""
    found = [
        f"{path}:{line}"
        for path in python_files("novacron")
        if not any(map(path.match, READS_MOVE_STATES))
        and any(state in (ROOT / path).read_text() for state in MOVE_STATES)
        for line in move_state_tests((ROOT / path).read_text())
    ]
    assert found == []
