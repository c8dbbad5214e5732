"""A task's traits stand on its class, and no other module knows kinds of task by name."""

from __future__ import annotations

import ast
import subprocess
import sys

import pytest

from novacron.orchestration.host.claim_rules import Use, Verdict, use_of_task, verdict
from novacron.tasks import traits
from novacron.tasks.kinds_snapshot import SNAPSHOT
from novacron.tasks.record import Task, TaskArguments
from tests.architecture.tree import ROOT, product_sources
from tests.tasks.plain_traits import PLAIN
from tests.waiting import DEADLINE
from tools.generate import tasks as generator

NAME_OPERATIONS = ("api/", "cli/", "security/access/", "orchestration/checks/selftest/")
"""Many operations have the name of the task that they start, and these packages list operations."""
CLIENTS = {
    "novacron/cli/cluster/maintain/checks.py": 1,
    "novacron/cli/declarative/cluster.py": 1,
    "novacron/cli/losses.py": 1,
    "novacron/cli/sites/recovery.py": 1,
    "novacron/cli/vm/migrate.py": 1,
}
"""How often these commands name a kind. Like any client of the API, they read its results by kind."""


def named_kinds(source: str, *, names_operations: bool = False) -> list[int]:
    """Return the lines that name a kind of task by its text, or list several classes' kinds."""

    def is_text(node: ast.AST) -> bool:
        return isinstance(node, ast.Constant) and node.value in SNAPSHOT

    tree = ast.parse(source)
    # A table of operations is suspect only where something that is called a kind is looked up in it.
    tables = {
        ast.unparse(node.target if isinstance(node, ast.AnnAssign) else node.targets[0])
        for node in tree.body
        if isinstance(node, ast.Assign | ast.AnnAssign) and any(map(is_text, ast.walk(node)))
    }

    def names_kind(node: ast.AST) -> bool:
        return any(is_text(part) or getattr(part, "id", "") in tables for part in ast.walk(node))

    def is_kind(node: ast.AST) -> bool:
        name = getattr(node, "id", None) or getattr(node, "attr", None)
        key = getattr(node.slice, "value", None) if isinstance(node, ast.Subscript) else None
        return "kind" in (name, key)

    lines, allowed = set(), set()
    for node in ast.walk(tree):
        match node:
            case ast.Assign(targets=[ast.Name(id="KIND")], value=value):
                allowed.add(value)
            case ast.Call(func=function, args=arguments):
                allowed.update(arguments)  # the name of an operation that is called or audited
                if any(map(is_kind, [*arguments, getattr(function, "value", function)])):
                    is_lookup = getattr(function, "attr", "") in ("get", "startswith")
                    lines |= {node.lineno} if is_lookup and names_kind(node) else set()
            case ast.Compare(left=left) if is_kind(left) and names_kind(node):
                lines.add(node.lineno)
            case ast.Subscript(value=table, slice=key) if is_kind(key) and names_kind(table):
                lines.add(node.lineno)
            case ast.Match(subject=subject, cases=cases) if is_kind(subject):
                lines |= {case.pattern.lineno for case in cases if names_kind(case.pattern)}
            case ast.Tuple(elts=parts) | ast.List(parts) | ast.Set(parts) | ast.Dict(keys=parts):
                if sum(getattr(part, "attr", "") == "KIND" for part in parts) > 1:
                    lines.add(node.lineno)
            case ast.Constant() if is_text(node) and not names_operations and node not in allowed:
                lines.add(node.lineno)
    return sorted(lines)


def test_no_module_keeps_names_of_tasks() -> None:
    found = []
    for path, source in product_sources().items():
        may_name = ".KIND" in source or not SNAPSHOT.keys().isdisjoint(source.split('"'))
        if may_name and ROOT / path != generator.SNAPSHOT:
            names_operations = str(path).removeprefix("novacron/").startswith(NAME_OPERATIONS)
            lines = named_kinds(source, names_operations=names_operations)
            if len(lines) != CLIENTS.get(str(path), 0):
                found.append(f"{path}: lines {lines}")
    assert not found, "ask for a trait instead; see novacron/tasks/traits.py"


@pytest.mark.parametrize(
    ("source", "is_found", "is_found_among_operations"),
    [
        ('ENDING = ("vm.stop", "vm.delete")', True, False),
        ('ENDING = ("vm.stop", "vm.delete")\ntask.kind in ENDING', True, True),
        ('STATES = {"vm.stop": 1}\nSTATES.get(kind)', True, True),
        ('STATES = {"vm.stop": 1}\nSTATES[task["kind"]]', True, True),
        ('task.kind != "vm.settle"', True, True),
        ('kind.startswith(("vm.stop", "node."))', True, True),
        ('match kind:\n case "vm.stop": pass', True, True),
        ("STARTING = (StartTask.KIND, RestartTask.KIND)", True, True),
        ('action == "vm.stop"', True, False),
        ('class Stop:\n KIND = "vm.stop"', False, False),
        ("task.kind == StopTask.KIND", False, False),
        ('forward(node, "vm.create")', False, False),
    ],
)
def test_the_search_tells_names_of_tasks_from_those_of_operations(
    source: str, is_found: bool, is_found_among_operations: bool
) -> None:
    assert bool(named_kinds(source)) is is_found
    assert bool(named_kinds(source, names_operations=True)) is is_found_among_operations


@pytest.mark.parametrize("part", [traits.Traits, traits.Holding, traits.Reading, traits.Resource])
def test_no_trait_has_a_default(part) -> None:
    assert not part._defaults


def test_a_task_can_neither_omit_nor_inherit_its_traits() -> None:
    class Parent(TaskArguments):
        KIND = "test.parent"
        TRAITS = PLAIN

    for base in (TaskArguments, Parent):
        with pytest.raises(TypeError, match="Child has no TRAITS"):

            class Child(base):
                KIND = "test.child"


def test_the_snapshot_and_the_manual_are_current() -> None:
    assert generator.SNAPSHOT.read_text() == generator.rendered_snapshot(), "run `make docs`"
    assert generator.PAGE.read_text() == generator.rendered(), "run `make docs`"


def test_a_task_has_the_same_traits_before_its_feature_is_imported() -> None:
    program = (
        "import sys; from novacron.tasks import kinds\n"
        "print([kinds.traits_of(kind) for kind in kinds.SNAPSHOT])\n"
        "assert 'novacron.orchestration' not in sys.modules"
    )
    shown = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=DEADLINE)
    assert shown.strip() == str([task.TRAITS for task in generator.task_classes().values()])


def test_the_table_of_claims_does_what_each_task_declares() -> None:
    failovers = {Verdict.SHARES: "stays", Verdict.DISPLACES: "yields", Verdict.REFUSED: "suspended"}
    for kind, task in generator.task_classes().items():
        if holds := task.TRAITS.holds:
            use = use_of_task(kind)
            # No claim decides between a migration and a takeover, but the VM's owner key.
            declared = "suspended" if holds.failover == "competes" else holds.failover
            assert declared == failovers[verdict(Use.FAIL_OVER, use)], kind
            assert holds.is_brief is (verdict(Use.EDIT, use) is Verdict.WAITS), kind


def test_a_task_that_needs_no_pool_needs_no_whole_disks() -> None:
    """The agent would not check them."""
    for kind, task in generator.task_classes().items():
        if (holds := task.TRAITS.holds) and holds.pools == "none":
            assert not holds.needs_whole_disks, kind


def test_each_task_tells_the_audit_log_which_vms_it_brings() -> None:
    vms = [
        {"id": id, "name": id, "source_id": id, "source_name": id, **more}
        for id, more in {
            "taken": {},
            "skipped": {"is_skipped": True},
            "left": {"needs": ["room"]},
        }.items()
    ]
    task = Task(kind="any", holds=("first", "second"), arguments={"vms": vms, "restore": "parent"})
    classes = generator.task_classes()
    facts = {kind: facts for kind in classes if (facts := classes[kind].audit_facts(task))}
    arrivals = ("vm.create", "vm.import", "vm.import.foreign", "vm.recover", "vm.adopt")
    assert facts == {
        **{kind: {"id": "first"} for kind in (*arrivals, "backup.restore")},
        **{kind: {"new_id": "first"} for kind in ("vm.clone", "replica.clone")},
        "trash.restore": {"new_id": "second"},
        "source.import": {"ids": ["taken"]},
    }
    assert not classes["trash.restore"].audit_facts(Task(kind="any", holds=("first",)))
    audited = {kind: classes[kind].audited_task(task) for kind in classes}
    assert audited == dict.fromkeys(classes, task.id) | {"backup.restore_live": "parent"}
