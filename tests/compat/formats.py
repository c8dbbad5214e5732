"""What marks the stored and wire formats. They are searched for, so that a new one needs no entry."""

from __future__ import annotations

import ast
import hashlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from tests.compat.surface import import_product

_CONSTANT = re.compile(r"(\w*_)?(FORMAT|VERSION|MAGIC|SCHEMA)")
_IN_C = re.compile(r"(?m)^(?:#define| +) *(\w*(?:VERSION|MAGIC)) (?:= )?(\w+)")
_IN_DOCUMENT = re.compile(r'"(?:version|format)": \d+|\b(?:version|format): Literal\[[\d, ]+\]')
SQL_SCHEMA = "novacron/database/sqlite/snapshot.sql"


def markers(root: Path) -> dict[str, dict[str, Any]]:
    """By file: version numbers, magic values, and digests of SQL schemas."""
    found = {SQL_SCHEMA: {"schema": _digest((root / SQL_SCHEMA).read_text())}}
    for path in root.glob("novacron/**/*.py"):
        found[str(path.relative_to(root))] = _in_python(path.read_text())
    for folder in "native/include", "native/launcher", "native/src", "guest":
        for path in root.glob(f"{folder}/**/*.[ch]"):
            found[str(path.relative_to(root))] = dict(_IN_C.findall(path.read_text()))
    return {file: values for file, values in sorted(found.items()) if values}


def _in_python(source: str) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if re.search(r"(FORMAT|VERSION|MAGIC|SCHEMA)\b(: .*)? = ", source):
        found |= _constants(ast.parse(source).body)
    if inline := _IN_DOCUMENT.findall(source):
        found["documents"] = sorted(set(inline))
    return found


def _constants(body: list[ast.stmt], scope: str = "") -> Iterator[tuple[str, str]]:
    for statement in body:
        match statement:
            case ast.ClassDef(name=name):
                yield from _constants(statement.body, f"{scope}{name}.")
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=value)
                | ast.AnnAssign(target=ast.Name(id=name), value=value)
            ) if _CONSTANT.fullmatch(name):
                # Not `ast.unparse`, whose text differs between versions of Python.
                if isinstance(value, ast.JoinedStr):
                    parts = (one.value for one in value.values if isinstance(one, ast.Constant))
                    yield scope + name, _digest("".join(parts))
                elif isinstance(value, ast.Constant):
                    is_sql = name.endswith("SCHEMA")
                    yield scope + name, _digest(value.value) if is_sql else repr(value.value)


def _digest(sql: str) -> str:
    words = re.sub(r"--.*", "", sql).split()
    return hashlib.sha256(" ".join(words).encode()).hexdigest()[:12]


def models() -> dict[str, list[str]]:
    """The fields of every model, among them the stored VM, the cluster's records and peer calls."""
    return {
        f"{module}.{name}": [field.alias or key for key, field in value.model_fields.items()]
        for module in import_product()
        for name, value in sorted(vars(sys.modules[module]).items())
        if isinstance(value, type) and issubclass(value, BaseModel)
        if value.__module__ == module and name.isidentifier()
    }
