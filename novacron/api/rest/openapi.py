"""The table of operations as an OpenAPI document: the source of the reference, and of what
:mod:`~novacron.api.rest.served_openapi` serves. Made when somebody asks for it, not at boot."""

from __future__ import annotations

import inspect
from collections.abc import Container, Iterable
from typing import TYPE_CHECKING, Any, cast

from pydantic import BaseModel
from pydantic.json_schema import models_json_schema

from novacron import __version__
from novacron.api.operations.operation import Operation
from novacron.api.rest.router import PREFIX
from novacron.security.access.policy import RULES

if TYPE_CHECKING:
    from novacron.api.component import Services

REFERENCE = "#/components/schemas/{model}"

DESCRIPTION = """\
The interface of one NovaCron node. Every call but the three probes needs a token
(`Authorization: Bearer …`, made with `novacron token create`) or a node's client certificate.
A call about a machine or a task may be made to any node, whichever has it; `{vm}` may also be
NAME@NODE. Where a call takes the header `Novacron-Node`, that names the node that is to answer.
Errors are problem documents (RFC 9457).
OpenAPI cannot describe WebSockets: `/api/v1/vms/{vm}/console`, `/api/v1/vms/{vm}/screen`,
`/api/v1/vms/{vm}/port/{port}` and the feed at `/api/v1/events`. `x-novacron.streams` has their parameters."""

PROBLEM = {
    "type": "object",
    "description": "RFC 9457",
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string"},
        "instance": {"type": "string", "description": "The call, as in X-Request-Id."},
        "code": {"type": "string", "description": "Stable; what programs decide on."},
        "remedy": {"type": "string"},
        "outcome": {"type": "string", "description": "`unknown`: a change may have been made."},
        "key": {"type": "string", "description": "The configuration key concerned."},
        "incident": {"type": "string", "description": "What to search the node's log for."},
        "errors": {
            "type": "array",
            "description": "The faults of an invalid request.",
            "items": {
                "type": "object",
                "properties": {"where": {"type": "string"}, "message": {"type": "string"}},
                "required": ["where", "message"],
            },
        },
    },
}


def document(operations: Iterable[Operation]) -> dict[str, Any]:
    """*operations*, with the schemas of what they take and answer."""
    # Here: it describes its own rows with what is below.
    from novacron.api.websocket.streams import Streams

    schemas: dict[str, Any] = {"Problem": PROBLEM}
    paths: dict[str, Any] = {}
    for operation in operations:
        described = _described(operation, schemas)
        paths.setdefault(PREFIX + operation.path, {})[operation.method.lower()] = described
    return {
        "openapi": "3.1.0",
        "info": {"title": "NovaCron", "description": DESCRIPTION, "version": __version__},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "certificate": {"type": "mutualTLS"},
            },
        },
        "x-novacron": {
            "roles": ["viewer", "operator", "admin", "node"],
            "streams": [row.described(PREFIX) for row in Streams(cast("Services", None)).rows()],
        },
    }


def parameters(record: type[BaseModel], in_path: Container[str]) -> list[dict[str, Any]]:
    """The fields of *record* as parameters of OpenAPI, in the path or in the query."""
    schema = record.model_json_schema(ref_template=REFERENCE)
    return [
        _parameter(name, of, schema, name in in_path)
        for name, of in schema.get("properties", {}).items()
    ]


def _described(operation: Operation, schemas: dict[str, Any]) -> dict[str, Any]:
    """*operation*; the schemas that it refers to are added to *schemas*."""
    name, rule = operation.request, RULES[operation.action]
    _, made = models_json_schema(
        [(operation.request_record(), "validation"), (operation.answer_record(), "serialization")],
        ref_template=REFERENCE,
    )
    asked = made["$defs"].pop(name)
    schemas.update(made["$defs"])
    described: dict[str, Any] = {
        "operationId": operation.name,
        "summary": operation.name.replace(".", " "),
        "description": inspect.getdoc(operation.handler),
        "parameters": _parameters(operation, asked),
        "responses": {
            str(operation.status): {
                "description": "A task goes on" if operation.status == 202 else "Done",
                "content": json_content(operation.answer),
            },
            "default": {
                "description": "Any error",
                "content": {
                    "application/problem+json": json_content("Problem")["application/json"]
                },
            },
        },
        "security": [{"token": []}] + ([{"certificate": []}] if rule.node else []),
        "x-role": rule.role.value if rule.role is not None else "",
    }
    if operation.has_body and (body := _body(operation, asked)):
        schemas[name] = body
        described["requestBody"] = {
            "required": bool(body.get("required")),
            "content": json_content(name),
        }
    return described


def json_content(name: str) -> dict[str, Any]:
    return {"application/json": {"schema": {"$ref": REFERENCE.format(model=name)}}}


def _parameters(operation: Operation, asked: dict[str, Any]) -> list[dict[str, Any]]:
    return [
        _parameter(name, schema, asked, name in operation.in_path)
        for name, schema in asked.get("properties", {}).items()
        if name in operation.in_path or not operation.has_body
    ]


def _parameter(
    name: str, schema: dict[str, Any], asked: dict[str, Any], in_path: bool
) -> dict[str, Any]:
    return {
        "name": name,
        "in": "path" if in_path else "query",
        "required": name in asked.get("required", ()),
        "description": schema.get("description", ""),
        "schema": {
            key: value for key, value in schema.items() if key not in ("description", "title")
        },
    }


def _body(operation: Operation, asked: dict[str, Any]) -> dict[str, Any] | None:
    """The schema of the body: what the path does not hold; None: there is nothing left."""
    properties = {
        name: schema
        for name, schema in asked.get("properties", {}).items()
        if name not in operation.in_path
    }
    if not properties:
        return None
    required = [name for name in asked.get("required", ()) if name in properties]
    body = {**asked, "properties": properties}
    body.pop("required", None)
    return {**body, "required": required} if required else body
