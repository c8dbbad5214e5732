from __future__ import annotations

import runpy
from pathlib import Path

from tests.api.routes import ACTIONS, PUBLIC, described, rule_of


def test_the_reference_of_the_interface_is_what_the_routes_say(repository: Path) -> None:
    generator = runpy.run_path(str(repository / "tools/generate/rest.py"))
    page = (repository / "docs/reference/rest.md").read_text()
    assert page == generator["rendered"](), "run make docs"


def test_every_route_is_described_with_its_role_its_parameters_and_its_errors() -> None:
    made = described()
    assert set(ACTIONS) == {
        (method.upper(), path)
        for path, operations in made["paths"].items()
        for method in operations
    }
    for path, operations in made["paths"].items():
        in_path = {part[1:-1] for part in path.split("/") if part.startswith("{")}
        for method, operation in operations.items():
            rule = rule_of(method.upper(), path)
            assert operation["description"]
            assert operation["x-role"] == (rule.role.value if rule.role else "")
            assert [list(one) for one in operation["security"]] == (
                [["token"]] * ((method.upper(), path) not in PUBLIC) + [["certificate"]] * rule.node
            )
            named = {p["name"] for p in operation["parameters"] if p["in"] == "path"}
            assert named == in_path


def test_the_document_refers_to_schemas_it_has() -> None:
    made = described()
    text = repr(made)
    named = {part.partition("'")[0] for part in text.split("'#/components/schemas/")[1:]}
    assert named <= made["components"]["schemas"].keys()
    assert len(
        {row["operationId"] for path in made["paths"].values() for row in path.values()}
    ) == len(ACTIONS)
