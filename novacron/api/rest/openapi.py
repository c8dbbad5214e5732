"""Builds the OpenAPI document on demand, for the reference and for ``served_openapi``."""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from typing import Any, cast

from pydantic import BaseModel
from pydantic.json_schema import JsonSchemaMode, models_json_schema

from novacron import __version__
from novacron.api.operations.operation import Operation, Services
from novacron.api.operations.tags import TAGS, tag_of
from novacron.api.rest.call import PREFIX
from novacron.api.websocket.streams import StreamOperation, Streams
from novacron.errors import MISSING_KINDS
from novacron.security.access.policy import RULES
from novacron.security.access.roles import Role

REFERENCE = "#/components/schemas/{model}"

DESCRIPTION = """\
The API of one NovaCron node. Every call except the three probes and those that log a person in requires a token
(`Authorization: Bearer …`, from `novacron token create` or a login) or a node's client certificate.
A call about a VM or task can be sent to any node and is forwarded as needed; `{vm}` may also be
NAME@NODE. Where a call accepts the header `Novacron-Node`, it selects the node that handles the call;
`Novacron-Project` selects its project.
Errors are problem documents (RFC 9457).
OpenAPI cannot describe WebSockets: `/api/v1/vms/{vm}/console`, `/api/v1/vms/{vm}/screen`,
`/api/v1/vms/{vm}/port/{port}` and the event stream `/api/v1/events`. See `x-novacron.streams` for their parameters."""

PROBLEM = {
    "type": "object",
    "description": "RFC 9457",
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string"},
        "instance": {"type": "string", "description": "The request id, as in X-Request-Id."},
        "code": {"type": "string", "description": "Stable error code, for use by programs."},
        "remedy": {"type": "string"},
        "elsewhere": {
            "type": "object",
            "description": "With status 404 for a VM that was not deleted. Its `kind` is site (it "
            "has left for that `site`), copy (that `site` runs it) or project.",
            "additionalProperties": {"type": "string"},
        },
        "missing": {
            "type": "string",
            "enum": list(MISSING_KINDS),
            "description": "With status 404, the kind of thing that is missing.",
        },
        "outcome": {"type": "string", "description": "`unknown`: a change may have been made."},
        "key": {"type": "string", "description": "The configuration key concerned."},
        "node": {
            "type": "string",
            "description": "The node on which the error happened, if not the one that was asked.",
        },
        "incident": {"type": "string", "description": "The id to search for in the node's log."},
        "errors": {
            "type": "array",
            "description": "The validation errors of an invalid request.",
            "items": {
                "type": "object",
                "properties": {"where": {"type": "string"}, "message": {"type": "string"}},
                "required": ["where", "message"],
            },
        },
    },
}


def build_document(operations: Iterable[Operation]) -> dict[str, Any]:
    """Build the OpenAPI document for *operations*, with request and response schemas."""
    schemas: dict[str, Any] = {"Problem": PROBLEM}
    paths: dict[str, Any] = {}
    for operation in operations:
        described = _describe_operation(operation, schemas)
        paths.setdefault(PREFIX + operation.path, {})[operation.method.lower()] = described
    return {
        "openapi": "3.1.0",
        "info": {"title": "NovaCron", "description": DESCRIPTION, "version": __version__},
        "tags": [{"name": tag.name, "description": tag.description} for tag in TAGS],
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
            "streams": [
                describe_stream(row)
                for row in Streams(cast(Services, None)).list_stream_operations()
            ],
        },
    }


def name_call(name: str) -> dict[str, Any]:
    """Return the members of an OpenAPI operation that follow from its *name*."""
    tag = tag_of(name)
    return {
        "operationId": name,
        "summary": name.replace(".", " "),
        "tags": [tag.name] if tag else [],
    }


def describe_stream(row: StreamOperation) -> dict[str, Any]:
    """Describe a stream for the document's ``x-novacron`` extension."""
    schema = row.request_record().model_json_schema(ref_template=REFERENCE)
    return {
        "name": row.name,
        "path": PREFIX + row.path,
        "action": row.action,
        "description": inspect.getdoc(row.handler),
        "parameters": [
            _to_openapi_parameter(name, of, schema, f"{{{name}}}" in row.path)
            for name, of in schema.get("properties", {}).items()
        ],
    }


def _describe_operation(operation: Operation, schemas: dict[str, Any]) -> dict[str, Any]:
    """Return the OpenAPI description of *operation*, adding its schemas to *schemas*."""
    name, rule = operation.request, RULES[operation.action]
    records: list[tuple[type[BaseModel], JsonSchemaMode]] = [
        (operation.request_record(), "validation")
    ]
    if operation.answer not in schemas:  # Many operations return a task, whose schema is large.
        records.append((operation.answer_record(), "serialization"))
    _, generated = models_json_schema(records, ref_template=REFERENCE)
    request_schema = generated["$defs"].pop(name)
    schemas.update(generated["$defs"])
    described: dict[str, Any] = {
        **name_call(operation.name),
        "description": inspect.getdoc(operation.handler),
        "parameters": _list_openapi_parameters(operation, request_schema),
        "responses": {
            str(operation.status): {
                "description": "Task started" if operation.status == 202 else "Success",
                "content": json_content(operation.answer),
            },
            "default": {
                "description": "Any error",
                "content": {
                    "application/problem+json": json_content("Problem")["application/json"]
                },
            },
        },
        "security": [{"token": []}] * (rule.role is not Role.ANONYMOUS)
        + ([{"certificate": []}] if rule.node else []),
        "x-role": rule.role.value if rule.role is not None else "",
    }
    if operation.has_body and (body := _body_schema(operation, request_schema)):
        schemas[name] = body
        described["requestBody"] = {
            "required": bool(body.get("required")),
            "content": json_content(name),
        }
    return described


def json_content(name: str) -> dict[str, Any]:
    """Return the OpenAPI ``content`` object for a JSON body with the schema *name*."""
    return {"application/json": {"schema": {"$ref": REFERENCE.format(model=name)}}}


def _list_openapi_parameters(
    operation: Operation, request_schema: dict[str, Any]
) -> list[dict[str, Any]]:
    return [
        _to_openapi_parameter(name, schema, request_schema, name in operation.path_fields)
        for name, schema in request_schema.get("properties", {}).items()
        if name in operation.path_fields or not operation.has_body
    ]


def _to_openapi_parameter(
    name: str, schema: dict[str, Any], request_schema: dict[str, Any], in_path: bool
) -> dict[str, Any]:
    return {
        "name": name,
        "in": "path" if in_path else "query",
        "required": name in request_schema.get("required", ()),
        "description": schema.get("description", ""),
        "schema": {
            key: value for key, value in schema.items() if key not in ("description", "title")
        },
    }


def _body_schema(operation: Operation, request_schema: dict[str, Any]) -> dict[str, Any] | None:
    """Return the request schema without its path fields, or None if no fields remain."""
    properties = {
        name: schema
        for name, schema in request_schema.get("properties", {}).items()
        if name not in operation.path_fields
    }
    if not properties:
        return None
    required = [name for name in request_schema.get("required", ()) if name in properties]
    body = {**request_schema, "properties": properties}
    body.pop("required", None)
    return {**body, "required": required} if required else body
