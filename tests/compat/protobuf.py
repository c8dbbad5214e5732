"""The gRPC interface as a client compiled against it depends on it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto

from novacron.api.grpc.messages import FILES


def methods() -> dict[str, Any]:
    """By the path that a client calls."""
    return {
        f"{file.package}.{service.name}/{method.name}": {
            "request": "stream " * method.client_streaming + method.input_type.lstrip("."),
            "response": "stream " * method.server_streaming + method.output_type.lstrip("."),
        }
        for file in FILES.values()
        for service in file.service
        for method in service.method
    }


def messages() -> dict[str, Any]:
    """The number and type of every field, by the full name of its message."""
    return {
        name: {"field": {field.name: _declaration(field) for field in message.field}}
        for file in FILES.values()
        if file.package.startswith("novacron.")
        for name, message in _with_nested(file.package, file.message_type)
    }


def _with_nested(
    scope: str, found: Iterable[DescriptorProto]
) -> Iterator[tuple[str, DescriptorProto]]:
    for message in found:
        name = f"{scope}.{message.name}"
        yield name, message
        yield from _with_nested(name, message.nested_type)


def _declaration(field: FieldDescriptorProto) -> dict[str, Any]:
    scalar = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    repeated = "repeated " * (field.label == FieldDescriptorProto.LABEL_REPEATED)
    return {"number": field.number, "type": repeated + (field.type_name.lstrip(".") or scalar)}
