"""Every not-found error says which kind of thing is missing."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from novacron.errors import MISSING_KINDS, VmConflictError, VmNotFoundError, missing_of
from novacron.tasks.references import MISSING_BY_WORD
from tests.architecture.tree import ROOT, sources_with

KINDS = set(MISSING_KINDS) - {"unknown"}
LOOKUPS = {"unknown_error": 0, "find": 3, "_by_name_or_id": 2}
"""The functions that derive the kind from an argument, and its position."""


def classes_without_kind(sources: list[str]) -> set[str]:
    """Return the not-found classes that leave the kind to each call."""
    pattern = r"^class (\w+)\(([^)]*)\):\n((?:    .*\n|\n)*)"
    classes = [one for source in sources for one in re.findall(pattern, source, re.MULTILINE)]
    found, known = {"NotFoundError"}, set()
    while found != known:
        known = set(found)
        for name, bases, body in classes:
            if known & set(re.findall(r"\w+", bases)) and "    missing = " not in body:
                found.add(name)
    return found


def faults(source: str, classes: set[str]) -> Iterator[int]:
    """Yield the lines that make a not-found error without a documented kind."""
    for node in ast.walk(ast.parse(source)):
        if not isinstance(node, ast.Call):
            continue
        name = getattr(node.func, "id", None) or getattr(node.func, "attr", "")
        if name in classes:
            kind = next((one.value for one in node.keywords if one.arg == "missing"), None)
            if kind is None or (isinstance(kind, ast.Constant) and kind.value not in KINDS):
                yield node.lineno
        elif len(node.args) > max(2, LOOKUPS.get(name, 99)):
            word = re.match(r"""f?['"](\w+)""", ast.unparse(node.args[LOOKUPS[name]]))
            if word and word[1] not in MISSING_BY_WORD:
                yield node.lineno


def test_every_not_found_error_has_a_kind() -> None:
    classes = classes_without_kind([*sources_with("class ").values()])
    assert "VmNotFoundError" in classes
    found = [
        f"{path}:{line}"
        for path, source in sources_with(
            *(f"{name}(" for name in classes), "references import"
        ).items()
        for line in faults(source, classes)
    ]
    assert found == []


@pytest.mark.parametrize(
    "source",
    [
        "raise VmNotFoundError('no widget')",
        "raise errors.VmNotFoundError('no widget', missing='widget')",
        "class Gone(VmError, NotFoundError):\n    code = 'gone'\nraise Gone('no widget')",
        "find(reference, known, str, 'widget', 'novacron widget list')",
        "raise unknown_error(f'widget of {vm}', reference, 'novacron widget list')",
    ],
)
def test_an_error_without_a_kind_is_found(source: str) -> None:
    assert len([*faults(source, {"VmNotFoundError", *classes_without_kind([source])})]) == 1


def test_the_guide_lists_exactly_the_kinds() -> None:
    listed = (ROOT / "docs/reference/api.md").read_text().split("The kinds are:")[1].split(".")[0]
    assert tuple(re.findall(r"`(\w+)`", listed)) == MISSING_KINDS


def test_the_kind_survives_rewording_and_stays_within_the_set() -> None:
    reworded = VmNotFoundError("cannot restore web")
    reworded.__cause__ = VmNotFoundError("no volume", missing="volume")
    assert missing_of(reworded) == {"missing": "volume"}
    assert missing_of(VmNotFoundError("no widget", missing="widget")) == {"missing": "unknown"}
    assert missing_of(VmConflictError("busy", missing="vm")) == {}
