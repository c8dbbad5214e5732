"""Every handler returns a response type, which mypy checks and which no process pays for."""

from __future__ import annotations

import ast
import re
from typing import is_typeddict

from novacron import responses
from tests.api.routes import OPERATIONS
from tests.architecture.tree import sources_with

UNCHECKED = {"cast", "JsonObject"}
ONLY_FOR_TYPES = re.compile(r"\nif TYPE_CHECKING:(?:\n(?:    .*|$))*", re.MULTILINE)
MAY_IMPORT = re.compile(r"novacron(?:\.| import (?:\([^)]*|.*))responses")


def unchecked_lines(source: str) -> list[int]:
    """The lines at which a module of handlers could pass an untyped dict off as a response."""
    tree = ast.parse(source, type_comments=True)
    lines = [ignore.lineno for ignore in tree.type_ignores]
    for node in ast.walk(tree):
        name = getattr(node, "id", None) or getattr(node, "attr", None)
        returns = getattr(node, "returns", None)
        is_untyped = returns and ast.unparse(returns) in ("Any", "dict[str, Any]")
        if name in UNCHECKED or is_untyped:
            lines.append(node.lineno)
    return sorted(lines)


def imports_responses_at_run_time(source: str) -> bool:
    if not MAY_IMPORT.search(ONLY_FOR_TYPES.sub("", source)):  # Most files are spared the parser.
        return False
    pending: list[ast.AST] = [ast.parse(source)]
    for node in pending:
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            names = [f"{prefix}{alias.name}." for alias in node.names]
            if any(name.startswith("novacron.responses.") for name in names):
                return True
        elif isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            pending += node.orelse
        elif not isinstance(node, ast.expr):
            pending += ast.iter_child_nodes(node)
    return False


def test_every_handler_is_annotated_with_the_response_that_its_operation_promises() -> None:
    for row in OPERATIONS:
        assert row.handler.__annotations__["return"] == f"responses.{row.answer}", row.name
        assert is_typeddict(getattr(responses, row.answer)), row.name


def test_no_module_of_handlers_escapes_the_type_check() -> None:
    found = {
        str(path): unchecked_lines(source)
        for path, source in sources_with("    @operation(").items()
    }
    assert "novacron/api/operations/vms.py" in found
    assert {path: lines for path, lines in found.items() if lines} == {}


def test_only_the_schemas_load_the_response_types() -> None:
    loading = {
        path.name
        for path, source in sources_with("responses").items()
        if path.parts[1] != "responses" and imports_responses_at_run_time(source)
    }
    assert loading == {"response_models.py", "served_openapi.py"}


def test_the_search_finds_planted_escapes() -> None:
    planted = """\
def checked() -> responses.Deleted: return {"deleted": "1"}
def untyped() -> JsonObject: ...
def anything() -> Any: ...
found = cast("responses.Vm", {})
found = typing.cast("responses.Vm", {})
found = untyped()  # type: ignore[assignment]
"""
    assert unchecked_lines(planted) == [2, 3, 4, 5, 6]


def test_the_search_finds_planted_imports() -> None:
    assert imports_responses_at_run_time("from novacron import errors, responses")
    assert imports_responses_at_run_time("def f():\n    from novacron.responses.vms import Vm")
    assert imports_responses_at_run_time(
        "\nif TYPE_CHECKING:\n    import a\n\nelse:\n    from novacron import (\n responses)"
    )
    assert not imports_responses_at_run_time("if TYPE_CHECKING:\n    import novacron.responses")
