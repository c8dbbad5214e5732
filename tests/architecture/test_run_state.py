"""A feature asks what state a VM is in, and does not work it out from the parts."""

from __future__ import annotations

import ast
import inspect
from pathlib import Path
from typing import get_args

from novacron.orchestration.host import run_state
from novacron.orchestration.host.power import VmPower
from novacron.vm.spec import Move
from tests.architecture.tree import ROOT, sources_with

MOVE_STATES = frozenset(get_args(Move.model_fields["state"].annotation))
READS_MOVE_STATES = {"spec.py", "vm_catalog/records.py"}
"""The catalog reads the JSON of other nodes' VMs, which a later release may have written."""
FOR_FEATURES = {"Phase", "RunState", "restarts_after"}
COLLECTIONS = {"dict", "set", "list", "Counter", "defaultdict", "deque"}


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
    quoted = (state + quote for state in MOVE_STATES for quote in "'\"")
    found = [
        f"{path}:{line}"
        for path, source in sources_with(*quoted).items()
        if not any(map(path.match, READS_MOVE_STATES))
        for line in move_state_tests(source)
    ]
    assert found == []


def ways_to_change_a_run_state(source: str) -> list[int]:
    """The lines that import a step or the table of run states, or reach for ``VmPower``'s table."""
    lines = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom | ast.Import):
            for alias in node.names:
                parts = {*f"{getattr(node, 'module', '')}.{alias.name}".split(".")}
                if parts & {"run_state", "run_table"} and alias.name not in FOR_FEATURES:
                    lines.append(node.lineno)
        elif getattr(node, "attr", "") == "_states" and ast.unparse(node).endswith("power._states"):
            lines.append(node.lineno)
    return lines


def collections_kept(source: str) -> list[str]:
    """The attributes to which *source* assigns a new collection."""
    literals = ast.Dict | ast.Set | ast.List | ast.DictComp | ast.SetComp | ast.ListComp
    return [
        target.attr
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Assign | ast.AnnAssign)
        if isinstance(node.value, literals)
        or (isinstance(node.value, ast.Call) and ast.unparse(node.value.func) in COLLECTIONS)
        for target in (node.targets if isinstance(node, ast.Assign) else [node.target])
        if isinstance(target, ast.Attribute)
    ]


def test_the_searches_find_each_way_around_the_run_state() -> None:
    ways = [
        "from host import run_state",
        "from host.run_state import exited",
        "import host.run_table",
        "self._power._states.apply(id, step)",
        "from host.run_state import RunState",
    ]
    assert sorted(ways_to_change_a_run_state("\n".join(ways))) == [1, 2, 3, 4]
    kept = "self.a: dict[str, int] = {}\nself.b = set()\nself.c = RunTable()\nd = {}"
    assert collections_kept(kept) == ["a", "b"]


def test_no_feature_changes_a_run_state() -> None:
    """Ask ``VmPower.state``, and report to ``VmPower``, which applies the step."""
    found = [
        f"{path}:{line}"
        for path, source in sources_with("run_state", "run_table", "._states").items()
        if (ROOT / path).parent != Path(run_state.__file__).resolve().parent
        for line in ways_to_change_a_run_state(source)
    ]
    assert found == []


def test_power_keeps_no_collection_beside_the_run_states() -> None:
    """What it must know about each VM is a field of ``RunState``."""
    assert collections_kept(inspect.getsource(VmPower)) == []
