"""No modules import each other in a circle, not even for types or inside a function."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from fnmatch import filter as filter_names
from graphlib import CycleError, TopologicalSorter
from posixpath import dirname, join, normpath

import grimp
import pytest

from tests.architecture.tree import ROOT, files

PAGE = "novacron/api/web/page"
SCRIPT_IMPORT = re.compile(r"""\b(?:from|import)\s*\(?\s*["'`](\.\.?/[^"'`]+)""")


def find_circle(imports: Mapping[str, Collection[str]]) -> list[str]:
    """One circle, each module importing the next; empty if there is none."""
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def script_imports(scripts: Mapping[str, str]) -> dict[str, set[str]]:
    """Which of *scripts* each one imports. A computed name stands for all that it can match."""
    return {
        name: {
            imported
            for path in SCRIPT_IMPORT.findall(text)
            for imported in filter_names(
                scripts, normpath(join(dirname(name), re.sub(r"\$\{.*\}", "*", path)))
            )
        }
        for name, text in scripts.items()
    }


def test_the_search_finds_a_circle() -> None:
    imports = {"a": "bc", "b": "c", "c": "d"}
    assert find_circle(imports) == []
    assert " ".join(find_circle(imports | {"d": "b"})) in ("b c d b", "c d b c", "d b c d")


@pytest.mark.slow
def test_no_modules_import_each_other_in_a_circle() -> None:
    graph = grimp.build_graph("novacron", exclude_type_checking_imports=False, cache_dir=None)
    circle = find_circle(
        {one: graph.find_modules_directly_imported_by(one) for one in graph.modules}
    )
    assert not circle, "move what they share down, or declare a Protocol: " + " -> ".join(circle)


@pytest.mark.slow
def test_no_folders_of_orchestration_import_each_other_in_a_circle() -> None:
    """A wing's own modules are one folder, and each of its parts is another."""
    graph = grimp.build_graph("novacron", exclude_type_checking_imports=False, cache_dir=None)
    folders = {
        one: one if graph.find_children(one) else one.rpartition(".")[0]
        for wing in graph.find_children("novacron.orchestration")
        for one in graph.find_descendants(wing)
    }
    imports: dict[str, set[str]] = {folder: set() for folder in folders.values()}
    for one, folder in folders.items():
        imported = graph.find_modules_directly_imported_by(one) & folders.keys()
        imports[folder] |= {folders[other] for other in imported} - {folder}
    assert "novacron.orchestration.storage" in imports["novacron.orchestration.storage.ceph"]
    circle = find_circle(imports)
    assert not circle, "move what they share down, or declare a hook: " + " -> ".join(circle)


@pytest.mark.parametrize(
    "statement",
    [
        'import {\n  logIn,\n} from "../views/login.js";',
        "import '../views/login.js';",
        'export { logIn } from "../views/login.js";',
        'const later = () => import("../views/login.js");',
        "const view = (name) => import(`../views/${name}.js`);",
    ],
)
def test_the_search_finds_a_circle_through_each_kind_of_script_import(statement: str) -> None:
    scripts = {"parts/api.js": "", "views/login.js": 'import { call } from "../parts/api.js";'}
    assert find_circle(script_imports(scripts)) == []
    assert set(find_circle(script_imports(scripts | {"parts/api.js": statement}))) == set(scripts)


def test_no_scripts_of_the_web_page_import_each_other_in_a_circle() -> None:
    own = [path for path in files() if path.is_relative_to(PAGE) and path.suffix == ".js"]
    imports = script_imports(
        {str(path.relative_to(PAGE)): (ROOT / path).read_text() for path in own}
    )
    assert set().union(*imports.values()) == imports.keys() - {"main.js", "reload.js"}
    circle = find_circle(imports)
    assert not circle, "move what they share down, or pass a function in: " + " -> ".join(circle)
