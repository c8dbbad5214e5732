"""What today's code offers to those who use it, in the form :mod:`tests.compat.difference` compares."""

from __future__ import annotations

import importlib
import json
import pkgutil
import re
import runpy
from pathlib import Path
from typing import Any

import novacron
from novacron.config.reference import json_schema
from novacron.errors import NovaCronError
from novacron.security.access.policy import RULES, Rule
from tests.api.routes import described
from tests.compat import protobuf
from tests.compat.commands import commands
from tests.compat.schemas import Schema, plain
from tests.compat.signatures import modules

ROOT = Path(__file__).resolve().parents[2]
SURFACES = Path(__file__).with_name("surfaces")
_PROGRAMS = re.compile(r"\.(__main__|migrations)(\.|$)")
"""Modules that do something when they are imported."""

LADDER = ("viewer", "operator", "admin")

PROMISED_DEFAULT = re.compile(
    r"(address|port|hosts|engine|tls|plaintext|encryption|path|directories|data_dir|certificate"
    r"|private_key|master_key|name|user|database)$"
)
"""Keys whose default is part of what a node does for others; the rest only tune."""


def today() -> dict[str, Any]:
    """All of it but the answers of running nodes."""
    return {
        "command": commands(),
        "key": keys(),
        "route": routes(),
        "rpc": protobuf.methods(),
        "message": protobuf.messages(),
        "code": codes(),
        "metric": metrics(),
        "action": {name: {"role": _roles(rule)} for name, rule in RULES.items()},
        "component": components(),
        "module": modules(),
    }


def recorded() -> list[dict[str, Any]]:
    """The surface of each release."""
    return [json.loads(path.read_text()) for path in sorted(SURFACES.glob("*.json"))]


def keys() -> dict[str, Any]:
    """Every configuration key."""
    schema = json_schema()
    found: dict[str, Any] = {}

    def walk(name: str, of: Schema) -> None:
        section = of
        if "$ref" in of:
            section = schema["$defs"][of["$ref"].rpartition("/")[2]]
        if "properties" in section:
            for inner, member in section["properties"].items():
                walk(f"{name}.{inner}".lstrip("."), member)
            return
        takes = plain(of, schema["$defs"])
        if not PROMISED_DEFAULT.search(name):
            takes.pop("default", None)
        found[name] = {"takes": takes} | ({"reloadable": True} if of.get("reloadable") else {})

    walk("", schema)
    return found


def routes() -> dict[str, Any]:
    """Every call of the REST interface, from its own description."""
    made = described()
    schemas = made["components"]["schemas"]
    found = {}
    for path, operations in made["paths"].items():
        for method, operation in operations.items():
            parameters = operation.get("parameters", ())
            call: dict[str, Any] = {
                "role": _including(operation["x-role"]),
                "authentication": [name for one in operation["security"] for name in one],
                "parameter": {
                    one["name"]: {"in": one["in"], "takes": plain(one["schema"], schemas)}
                    for one in parameters
                },
                "needs": [one["name"] for one in parameters if one["required"]],
                "status": [code for code in operation["responses"] if code != "default"],
            }
            if "requestBody" in operation:
                body = operation["requestBody"]["content"]["application/json"]["schema"]
                call["takes"] = plain(body, schemas)
            found[f"{method.upper()} {path}"] = call
    return found


def _roles(rule: Rule) -> list[str]:
    return _including(rule.role.value if rule.role else "") + (["node"] if rule.node else [])


def _including(role: str) -> list[str]:
    """*role*, and those above it."""
    if role in LADDER:
        return [*LADDER[LADDER.index(role) :]]
    return [role] if role else []


def metrics() -> dict[str, Any]:
    """By name; those of the event loop itself are for its developers."""
    found = _generator("metrics")["metrics"]()
    return {
        name: {"kind": kind, "label": list(labels)}
        for name, (kind, _, labels) in found.items()
        if not name.startswith("novacron_trio_")
    }


def import_product() -> list[str]:
    """Import every module, and return their names."""
    found = pkgutil.walk_packages(novacron.__path__, "novacron.")
    return [
        importlib.import_module(one.name).__name__
        for one in found
        if not _PROGRAMS.search(one.name)
    ]


def codes() -> list[str]:
    """What errors, and the problem documents made from them, are told apart by."""
    import_product()

    def below(kind: type[NovaCronError]) -> set[type[NovaCronError]]:
        return {kind}.union(*map(below, kind.__subclasses__()))

    # Tests have errors of their own.
    kinds = [kind for kind in below(NovaCronError) if kind.__module__.startswith("novacron.")]
    return sorted({kind.code for kind in kinds})


def components() -> list[str]:
    return [definition.name for definition in _generator("boot_graph")["definitions"]()]


def _generator(page: str) -> dict[str, Any]:
    """The program that writes a generated page."""
    return runpy.run_path(str(ROOT / f"tools/generate/{page}.py"))
