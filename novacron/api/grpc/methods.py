"""Maps operations to gRPC methods, and defines the names shared with the .proto file."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Literal

from novacron.api.operations import Operation
from novacron.api.websocket.streams import StreamOperation
from novacron.record import Record

PACKAGE = "novacron.v1"
SERVICE = f"{PACKAGE}.NovaCron"
EXTRA_FIELD = "other_fields"  # Holds the undeclared fields of an open record.
WRAPPER_FIELD = "values"  # Sole field of a list or map wrapper, which tells "empty" from "unset".

Kind = Literal["unary", "watch", "upload", "download", "duplex"]

# Long-polling operations and their server-streaming methods.
WATCHES = {"event.list": "EventWatch", "task.read": "TaskWatch"}


class GrpcMethod(Record):
    name: str
    kind: Kind
    row: Operation | StreamOperation

    @property
    def is_client_streaming(self) -> bool:
        return self.kind in ("upload", "duplex")

    @property
    def is_server_streaming(self) -> bool:
        return self.kind in ("watch", "download", "duplex")


def list_grpc_methods(
    operations: Iterable[Operation], streams: Iterable[StreamOperation]
) -> Iterator[GrpcMethod]:
    for operation in operations:
        yield GrpcMethod(to_camel_case(operation.name), "unary", operation)
        if operation.name in WATCHES:
            yield GrpcMethod(WATCHES[operation.name], "watch", operation)
    for row in streams:
        if row.name == "event.follow":
            continue  # Covered by EventWatch, with typed messages.
        kind: Kind = "upload" if row.uploads else "download" if row.downloads else "duplex"
        yield GrpcMethod(to_camel_case(row.name), kind, row)


def to_camel_case(name: str) -> str:
    return "".join(part.capitalize() for part in re.split("[._-]", name))
