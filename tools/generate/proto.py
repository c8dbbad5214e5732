"""Generate novacron.proto from the API operations, and compile its descriptors.

Field numbers are read from the existing file: a field keeps its number, a new one gets the next,
and the number of a removed or retyped field is reserved.
"""

from __future__ import annotations

import inspect
import json
import re
import tempfile
import textwrap
from collections.abc import Iterable
from importlib.resources import files
from pathlib import Path
from typing import Any, cast

from google.protobuf import descriptor_pb2, struct_pb2, text_format
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2
from grpc_tools import protoc

from novacron.api.grpc.methods import (
    EXTRA_FIELD,
    PACKAGE,
    WRAPPER_FIELD,
    GrpcMethod,
    list_grpc_methods,
    to_camel_case,
)
from novacron.api.operations import Operation, response_models
from novacron.api.rest.router import Router
from novacron.api.websocket.streams import Streams
from novacron.security.access.policy import RULES

PROTO = Path(__file__).resolve().parents[2] / "novacron/api/grpc/novacron.proto"

HEAD = f"""\
// The gRPC API of a NovaCron node. `make docs` writes this file and keeps its field numbers.
//
// Metadata: "authorization: Bearer TOKEN"; "novacron-node: NODE" forwards the call to another node.
// Unset request fields take their defaults. Null response fields are unset.

syntax = "proto3";

package {PACKAGE};

import "google/protobuf/struct.proto";

option java_multiple_files = true;
option java_outer_classname = "NovaCronProto";
"""
SCALARS = {
    "string": "string",
    "integer": "int64",
    "number": "double",
    "boolean": "bool",
    "bytes": "bytes",
}
STRUCT, VALUE = "google.protobuf.Struct", "google.protobuf.Value"
DATA = {"type": "bytes", "description": "Up to 1 MiB."}
END = {"type": "boolean", "description": "Set in the last message to mark the file as complete."}
CHUNK = {
    "description": "A chunk of a stream.",
    "properties": {
        "data": DATA,
        "sha256": {
            "type": "string",
            "description": "Checksum of all data, in a download's last message.",
        },
        "name": {"type": "string", "description": "Of saved files, in the first message."},
        "size_bytes": {"type": "integer", "description": "Likewise, unless it is an archive."},
        "left_out": {
            "type": "array",
            "items": {"type": "string"},
            "description": "What an archive of saved files lacks, in the last message.",
        },
    },
    "required": ["data", "sha256"],
}
DESCRIPTION_OVERRIDES = {
    "EventWatch": "Stream events as they occur. The first message is sent immediately. To resume, pass the last `next` as `after`.",
    "TaskWatch": "Stream a task's current state and every change until the task ends.",
    "ImageUpload": "Upload an image from the client.",
    "SavedDownload": "Download a file or a folder from a backup, a snapshot or another site's copy.",
    "VmExport": "Export a VM as an archive, for backup or import elsewhere.",
}
"""Descriptions for methods that their handler's docstring does not fit."""
CLIENT_STREAM_NOTE = " The first message has the parameters, the others `data`."

Schema = dict[str, Any]


class Messages:
    """The messages of the .proto file, with field numbers from its previous text *before*."""

    def __init__(self, before: str) -> None:
        self._before = dict(re.findall(r"^message (\w+) \{$(.*?)^\}", before, re.M | re.S))
        self._shapes: dict[str, list[str]] = {}
        self.texts: dict[str, list[str]] = {}

    def add(self, name: str, schema: Schema, is_request: bool) -> None:
        """Add the messages for a record and its nested records."""
        definitions = schema.get("$defs", {})
        for inner, record in definitions.items():
            if "properties" in record:
                self._add(_message_name(inner, is_request), record, definitions, is_request)
        if "$ref" not in schema:
            self._add(name, schema, definitions, is_request)

    def _add(self, name: str, record: Schema, definitions: Schema, is_request: bool) -> None:
        properties = dict(record.get("properties", {}))
        if record.get("additionalProperties") and not is_request:
            properties[EXTRA_FIELD] = {
                "type": "object",
                "description": "Any additional fields of the REST response.",
            }
        fields, wrappers = {}, []
        for field, schema in properties.items():
            kind = _protobuf_type(schema, definitions, is_request)
            nullable = {"type": "null"} in schema.get("anyOf", ())
            if kind in SCALARS.values():
                if is_request or nullable:
                    kind = f"optional {kind}"
            elif is_request and _is_collection(kind) and (nullable or schema.get("default")):
                wrappers.append(
                    f"  message {to_camel_case(field)} {{ {kind} {WRAPPER_FIELD} = 1; }}"
                )
                kind = to_camel_case(field)
            required = is_request and field in record.get("required", ())
            fields[f"{kind} {field}"] = _describe_field(schema, required, is_request)
        if self._shapes.setdefault(name, list(fields)) != list(fields):
            raise SystemExit(f"two different records are called {name}: rename one")
        self.texts[name] = [
            *_format_comment(record.get("description", ""), ""),
            f"message {name} {{",
            *wrappers,
            *_number_fields(fields, self._before.get(name, "")),
            "}",
        ]


def _number_fields(fields: dict[str, str], before: str) -> Iterable[str]:
    found = re.findall(r"^  (?:optional )?(\w.*) = (\d+);$", before, re.M)
    numbers = {field: int(number) for field, number in found}
    reserved = [int(number) for number in re.findall(r"^  reserved (\d+);$", before, re.M)]
    highest = max([0, *numbers.values(), *reserved])
    for field, about in fields.items():
        number = numbers.pop(field.removeprefix("optional "), None) or (highest := highest + 1)
        yield from _format_comment(about, "  ")
        yield f"  {field} = {number};"
    for number in sorted([*reserved, *numbers.values()]):
        yield f"  reserved {number};"


def _message_name(record: str, is_request: bool) -> str:
    return f"{record}Input" if is_request else record


def _non_null_variants(schema: Schema) -> list[Schema]:
    return [one for one in schema.get("anyOf", [schema]) if one != {"type": "null"}]


def _is_collection(kind: str) -> bool:
    return kind.startswith(("repeated ", "map<"))


def _protobuf_type(schema: Schema, definitions: Schema, is_request: bool) -> str:
    """Return the protobuf type for a JSON schema, falling back to google.protobuf.Value."""
    if "anyOf" in schema:
        kinds = {_protobuf_type(one, definitions, is_request) for one in _non_null_variants(schema)}
        return kinds.pop() if len(kinds) == 1 else VALUE
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        is_record = "properties" in definitions[name]
        return (
            _message_name(name, is_request)
            if is_record
            else _protobuf_type(definitions[name], definitions, is_request)
        )
    kind = schema.get("type", "")
    if kind not in ("array", "object"):
        return SCALARS.get(kind, VALUE)
    inner = schema.get("items" if kind == "array" else "additionalProperties")
    each = (
        _protobuf_type(inner, definitions, is_request)
        if isinstance(inner, dict) and "anyOf" not in inner
        else VALUE
    )
    each = VALUE if _is_collection(each) else each
    if kind == "array":
        return f"repeated {each}"
    return STRUCT if each == VALUE else f"map<string, {each}>"


def _describe_field(schema: Schema, required: bool, is_request: bool) -> str:
    words = [schema.get("description", "")]
    # Strings, not enums: a newer node may return values unknown to the forwarding node.
    if values := [
        str(value) for one in _non_null_variants(schema) for value in one.get("enum", ())
    ]:
        words.append(f"One of: {', '.join(values)}.")
    if required:
        words.append("Required.")
    elif is_request and schema.get("default"):
        words.append(f"Default: {json.dumps(schema['default'])}.")
    return " ".join(words)


def _format_comment(text: str, indent: str) -> list[str]:
    return [f"{indent}// {line}" for line in textwrap.wrap(" ".join(text.split()), 95)]


def _render_rpc(method: GrpcMethod, messages: Messages) -> list[str]:
    row = method.row
    request = row.request_record().model_json_schema()
    request.pop("description", None)
    about = DESCRIPTION_OVERRIDES.get(method.name) or inspect.getdoc(row.handler) or ""
    if method.kind == "watch":
        del request["properties"]["wait"]
    if method.is_client_streaming:
        request["properties"]["data"] = DATA
        about += CLIENT_STREAM_NOTE
    if method.kind == "upload":
        request["properties"]["end"] = END
    messages.add(f"{method.name}Request", request, is_request=True)
    response, schema = "Chunk", CHUNK
    if isinstance(row, Operation) or row.uploads:
        record = row.answer_record() if isinstance(row, Operation) else response_models.TaskStarted
        response, schema = record.__name__, record.model_json_schema(mode="serialization")
    messages.add(response, schema, is_request=False)
    if role := RULES[row.action].role:
        about += f" Role: {role.value}."
    # With its package: a method may have the name of a message.
    takes = f"{'stream ' * method.is_client_streaming}{method.name}Request"
    gives = f"{'stream ' * method.is_server_streaming}{PACKAGE}.{response}"
    return [*_format_comment(about, "  "), f"  rpc {method.name}({takes}) returns ({gives});"]


def rendered(before: str) -> str:
    messages = Messages(before)
    nothing = cast(Any, None)
    lines = [HEAD, "service NovaCron {"]
    for method in list_grpc_methods(
        Router(nothing).operations, Streams(nothing).list_stream_operations()
    ):
        lines += _render_rpc(method, messages)
    lines.append("}")
    for _, text in sorted(messages.texts.items()):
        lines += ["", *text]
    return "\n".join([*lines, ""])


def compiled(proto: Path) -> bytes:
    """Compile *proto* into a descriptor set that includes health and reflection."""
    with tempfile.NamedTemporaryFile() as made:
        paths = [f"-I{proto.parent}", f"-I{files('grpc_tools') / '_proto'}"]
        if protoc.main(["protoc", *paths, f"-o{made.name}", proto.name]):
            raise SystemExit(f"{proto} does not compile")
        [own] = descriptor_pb2.FileDescriptorSet.FromString(made.read()).file
    standard = [
        descriptor_pb2.FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        for module in (struct_pb2, health_pb2, reflection_pb2)
    ]
    # Reflection v1 is v1alpha renamed; clients request either.
    text = text_format.MessageToString(standard[-1]).replace("v1alpha", "v1")
    first = text_format.Parse(text, descriptor_pb2.FileDescriptorProto())
    first.ClearField("options")
    return descriptor_pb2.FileDescriptorSet(file=[*standard, first, own]).SerializeToString()


if __name__ == "__main__":
    PROTO.write_text(rendered(PROTO.read_text()))
    PROTO.with_name("descriptors.binpb").write_bytes(compiled(PROTO))
