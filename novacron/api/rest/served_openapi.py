"""The served OpenAPI document: adds files, probes, logins, headers, prefix and lenient inputs."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final, cast

from novacron import responses
from novacron.api.operations.conditional import CREATIONS, gives_etag, takes_if_match
from novacron.api.operations.operation import Operation, Services
from novacron.api.rest.call import PREFIX, SESSION_PATH
from novacron.api.rest.openapi import build_document, describe_stream, json_content, name_call
from novacron.api.websocket.streams import StreamOperation, Streams
from novacron.security import Principal, Role
from novacron.security.access.policy import RULES
from novacron.vm.settings import REFERENCE_LIMITS

Object = dict[str, Any]

_FILE: Final = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
_ERROR: Final = {"$ref": "#/components/responses/Problem"}
_VM_AT_NODE: Final = (
    REFERENCE_LIMITS["pattern"].removesuffix("+$")
    + f"{{1,{REFERENCE_LIMITS['max_length']}}}(@[^@/]*)?$"
)

HEADERS: Final = {
    "Novacron-Project": "The project of the call: names without `PROJECT_` mean its VMs, images and networks, and lists show only those.",
    "Novacron-Node": "Name or id of the node that handles the call; the same as `/nodes/NODE` after `/api/v1`.",
    "Novacron-User": "The person using the token, percent-encoded, for the audit log.",
    "Idempotency-Key": "A unique text of up to 255 printable ASCII characters, such as a UUID. A repeat of the request with this key returns the first result, and changes nothing.",
    "If-Match": "The `ETag` of an earlier read. If the resource has changed since, the call is refused with 412.",
    "If-None-Match": "`*`: only create. If the resource exists, the call is refused with 412.",
    "traceparent": "The caller's trace (W3C Trace Context).",
}
RESPONSE_HEADERS: Final = {
    "ETag": "In a response: the version of the resource, for `If-Match`.",
    "Idempotent-Replayed": "In the response to a request with an `Idempotency-Key`: `true` for a repeat, else `false`.",
}
_CHOOSES_PROJECT: Final = Principal("token", "", Role.ADMIN, project="any")
_PROBES: Final = {
    "/livez": ("probe.live", "Whether the node is alive. On 503, restart the node."),
    "/readyz": ("probe.ready", "Whether the node accepts requests; a degraded node does."),
    "/startupz": ("probe.startup", "Whether the node has finished booting."),
}
_SESSION_CALLS: Final = {
    "get": ("session.read", "Whether the browser's cookie belongs to a valid session."),
    "post": ("session.open", "Log a browser in: the response sets a cookie to replace the token."),
    "delete": ("session.close", "Log a browser out."),
}
_SCHEMAS: Final = {  # Description, and the name and type of the only field.
    "Probe": ("The result of a probe.", "state", "string"),
    "Session": ("Whether a browser is logged in.", "open", "boolean"),
}


def served_document(operations: Sequence[Operation], path_prefix: str) -> Object:
    """Build the OpenAPI document of all plain HTTP calls, served under *path_prefix*."""
    document = build_document(operations)
    document["servers"] = [{"url": path_prefix.rstrip("/") or "/"}]
    paths, components = document["paths"], document["components"]
    schemas = components["schemas"]
    for operation in operations:
        call = paths[PREFIX + operation.path][operation.method.lower()]
        components["responses"] = {"Problem": call["responses"]["default"]}
        call["responses"]["default"] = _ERROR
        call["parameters"] += _openapi_header_parameters(operation)
        _add_conditions_and_replays(call["responses"], operation)
        strict = operation.request_record().model_config.get("strict")
        if "requestBody" in call and operation.forgiving and not strict:
            _allow_coercions(schemas[operation.request])
    for row in Streams(cast(Services, None)).list_stream_operations():
        if row.uploads or row.downloads:
            method = "put" if row.uploads else "get"
            paths.setdefault(PREFIX + row.path, {})[method] = _describe_file_call(row)
    for calls in (*(path.values() for path in paths.values()), document["x-novacron"]["streams"]):
        for call in calls:
            _allow_node_suffix_in_vm_parameter(call["parameters"])
    for stream in document["x-novacron"]["streams"]:
        _add_project_parameter(stream["parameters"])
    for name, schema in schemas.items():
        _move_defaults(schema)
        if hasattr(responses, name) and schema.get("additionalProperties") is False:
            # Later releases add fields, also to responses that an older node forwards.
            del schema["additionalProperties"]
    _document_probe_and_session_routes(paths, schemas)
    return document


def request_headers(row: Operation | StreamOperation) -> list[str]:
    """Return the names of those :data:`HEADERS` that have an effect on *row*."""
    has_effect = {
        "Novacron-Node": isinstance(row, StreamOperation) or row.forwardable,
        # The projects themselves are read whichever one is chosen.
        "Novacron-Project": row.access.needs_guard(_CHOOSES_PROJECT, None)
        and row.action != "project.read",
        "Novacron-User": RULES[row.action].changes,
        "Idempotency-Key": isinstance(row, Operation) and row.takes_idempotency_key,
        "If-Match": isinstance(row, Operation) and takes_if_match(row),
        "If-None-Match": isinstance(row, Operation) and row.name in CREATIONS,
        "traceparent": True,
    }
    return [name for name, applies in has_effect.items() if applies]


def _openapi_header_parameters(row: Operation | StreamOperation) -> list[Object]:
    return [_header_parameter(name) for name in request_headers(row)]


def _header_parameter(name: str) -> Object:
    return {
        "name": name,
        "in": "header",
        "required": False,
        "description": HEADERS[name],
        "schema": {"type": "string"},
    }


def _add_conditions_and_replays(answers: Object, operation: Operation) -> None:
    """Add the :data:`RESPONSE_HEADERS` that *operation* sends, and its status for a condition."""
    sends = {"ETag": gives_etag(operation), "Idempotent-Replayed": operation.takes_idempotency_key}
    if headers := {
        name: {"description": RESPONSE_HEADERS[name], "schema": {"type": "string"}}
        for name, applies in sends.items()
        if applies
    }:
        answers[str(operation.status)]["headers"] = headers
    if takes_if_match(operation) or operation.name in CREATIONS:
        answers["412"] = _ERROR


def _describe_file_call(row: StreamOperation) -> Object:
    """Describe a stream as a plain HTTP call whose request or response body is the file."""
    role = RULES[row.action].role
    call: Object = {
        **name_call(row.name),
        "description": row.request_record().__doc__,
        "parameters": describe_stream(row)["parameters"] + _openapi_header_parameters(row),
        "security": [{"token": []}],
        "x-role": role.value if role else "",
    }
    if row.uploads:
        started = {"description": "Task started", "content": json_content("TaskStarted")}
        return call | {
            "requestBody": {"required": True, "content": _FILE},
            "responses": {"202": started, "default": _ERROR},
        }
    if row.names_file:
        return call | {
            "description": "A file, or a folder as an archive. If that fails midway, the connection is aborted.",
            "responses": {"200": {"description": "The file", "content": _FILE}, "default": _ERROR},
        }
    return call | {
        "description": "The VM as a tar archive. If the export fails midway, the connection is aborted.",
        "responses": {"200": {"description": "The archive", "content": _FILE}, "default": _ERROR},
    }


def _document_probe_and_session_routes(paths: Object, schemas: Object) -> None:
    """Add the health probe and browser login routes to the OpenAPI document."""
    for name, (description, member, kind) in _SCHEMAS.items():
        schemas[name] = {
            "type": "object",
            "description": description,
            "properties": {member: {"type": kind}},
            "required": [member],
        }
    for path, (name, description) in _PROBES.items():
        call = _describe_simple_call(name, description, "Probe", needs_token=False)
        call["responses"]["503"] = {"description": "Probe failed", "content": json_content("Probe")}
        paths[path] = {"get": call}
    paths[SESSION_PATH] = {
        method: _describe_simple_call(name, description, "Session", needs_token=method != "get")
        for method, (name, description) in _SESSION_CALLS.items()
    }


def _describe_simple_call(name: str, description: str, schema: str, *, needs_token: bool) -> Object:
    """Return the OpenAPI description of a call without parameters, such as a probe."""
    return {
        **name_call(name),
        "description": description,
        "parameters": [],
        "responses": {
            "200": {"description": "Success", "content": json_content(schema)},
            "default": _ERROR,
        },
        "security": [{"token": []}] * needs_token,
    }


def _allow_node_suffix_in_vm_parameter(parameters: list[Object]) -> None:
    """Let the OpenAPI path parameter ``vm`` also accept the form ``NAME@NODE``."""
    for parameter in parameters:
        if (parameter["name"], parameter["in"]) == ("vm", "path"):
            parameter["schema"] = {"type": "string", "pattern": _VM_AT_NODE}
            parameter["description"] += " Use NAME@NODE to specify its node."


def _add_project_parameter(parameters: list[Object]) -> None:
    """Let a WebSocket choose its project in the query, since a browser can set no header."""
    if all(parameter["name"] != "project" for parameter in parameters):
        header = _header_parameter("Novacron-Project")
        parameters.append(header | {"name": "project", "in": "query"})


def _allow_coercions(schema: Object) -> None:
    """Let nullable numeric fields accept strings and booleans, as the first release did."""
    for member in schema["properties"].values():
        if any(one.get("type") in ("integer", "number") for one in member.get("anyOf", ())):
            member["anyOf"] += [{"type": "string"}, {"type": "boolean"}]


def _move_defaults(schema: Object) -> None:
    """Move schema defaults from ``default`` to ``x-default`` and the description.

    Else openapi-typescript requires them, and openapi-python-client sends them to older nodes.
    """
    for member in schema.get("properties", {}).values():
        if (default := member.pop("default", None)) is not None:
            member["x-default"] = default
            text = f"{member.get('description', '')} Default: {json.dumps(default)}."
            member["description"] = text.lstrip()
