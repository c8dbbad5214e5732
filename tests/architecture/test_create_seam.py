"""Each step of a create has one place. The types of the steps keep them in order."""

from __future__ import annotations

import ast
from pathlib import Path
from types import ModuleType

import pytest

from novacron.orchestration.host import admission
from novacron.orchestration.scheduler import planner, resolver
from novacron.orchestration.vms import provisioner
from tests.architecture.tree import sources_with


def places(*parts: str) -> set[tuple[str, str]]:
    """The modules and functions with a call whose text has all of *parts*."""
    found = set()
    for path, source in sources_with(parts[0]).items():
        for function in ast.walk(ast.parse(source)):
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                calls = (
                    ast.unparse(one) for one in ast.walk(function) if isinstance(one, ast.Call)
                )
                if any(all(part in call for part in parts) for call in calls):
                    found.add((".".join(path.with_suffix("").parts), function.name))
    return found


@pytest.mark.parametrize(
    ("call", "module", "functions"),
    [
        (["ResolvedRequest("], resolver, {"for_any_node", "for_this_node", "after_fetch"}),
        (["Purpose.CREATE", ".admit("], provisioner, {"admit"}),
        (["AdmittedPlan("], provisioner, {"admit"}),
        (["CreateTask(machine="], provisioner, {"create"}),
    ],
)
def test_a_step_is_taken_in_one_module(
    call: list[str], module: ModuleType, functions: set[str]
) -> None:
    assert places(*call) == {(module.__name__, name) for name in functions}


def test_a_plan_comes_from_the_planner_or_from_its_stored_task() -> None:
    assert places("CreatePlan(") == {
        (planner.__name__, "plan_vm"),
        (provisioner.__name__, "_run_create_task"),
    }


@pytest.mark.parametrize("module", [provisioner, admission], ids=lambda module: module.__name__)
def test_nothing_reads_the_request_after_it_is_planned(module: ModuleType) -> None:
    assert "CreateVm" not in Path(str(module.__file__)).read_text()
