"""What the architecture page and each package say about the wings of orchestration is true."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

import pytest

from tests.architecture.tree import ROOT, python_files

PRODUCT = ROOT / "novacron"
ORCHESTRATION = PRODUCT / "orchestration"
PAGE = (ROOT / "docs/internals/architecture.md").read_text()
PACKAGES = [
    path.parent
    for path in python_files("novacron")
    if path.parts[1] == "orchestration" and path.name == "__init__.py"
]
PATH = r"[\w/]+(?:\.py|/)"


def floors() -> list[list[list[str]]]:
    """The picture from the top: the wings of each floor, each as its name and its parts."""
    rows = re.findall(r"^│(.*)│$", PAGE, re.MULTILINE)
    return [[room.replace("/", "").split() for room in row.split("│")] for row in rows]


def test_the_picture_shows_the_wings_on_the_floors_of_their_contract() -> None:
    linter = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    [layers] = [one["layers"] for one in linter["contracts"] if one["id"] == "wings"]
    wings = [layer for layer in layers if not (ORCHESTRATION / f"{layer}.py").exists()]
    assert [" | ".join(name for name, *_ in floor) for floor in floors()] == wings


def test_the_picture_shows_every_package() -> None:
    rooms = [room for floor in floors() for room in floor]
    drawn = {ORCHESTRATION / name / part for name, *parts in rooms for part in ("", *parts)}
    assert drawn | {ORCHESTRATION} == {ROOT / package for package in PACKAGES}


def test_every_wing_has_a_row_whose_files_are_in_that_folder() -> None:
    rows = dict(re.findall(r"^\| `([\w/]+/)` \| (.*)", PAGE, re.MULTILINE))
    assert {f"orchestration/{name}/" for floor in floors() for name, *_ in floor} <= rows.keys()
    named = [folder + name for folder, row in rows.items() for name in re.findall(PATH, row)]
    assert [path for path in named if not (PRODUCT / path).exists()] == []


@pytest.mark.parametrize("package", PACKAGES, ids=str)
def test_a_package_says_where_to_begin_and_names_only_what_exists(package: Path) -> None:
    text = ast.get_docstring(ast.parse((ROOT / package / "__init__.py").read_text())) or ""
    first = re.search(rf"Begin with[^`]*``({PATH})``", text)
    assert first, "say `Begin with` and name a module"
    assert (ROOT / package / first[1]).exists()
    bases = ROOT / package, ORCHESTRATION, PRODUCT
    named = re.findall(rf"``({PATH})``", text)
    assert [name for name in named if not any((base / name).exists() for base in bases)] == []


def test_no_logger_takes_its_name_from_its_module() -> None:
    """The names are released, so moving a file must not change them."""
    computed = re.compile(r'getLogger\(\s*[^\s")]')
    found = [
        path for path in python_files("novacron") if computed.search((ROOT / path).read_text())
    ]
    assert found == []
