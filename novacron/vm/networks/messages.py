"""The protocol between the node and the network service.

A connection carries one request and one response, each a JSON object in one packet. A request is
``{"kind": KIND, FIELD: VALUE, …}``. A response is ``{"result": {…}}``, perhaps with a descriptor,
or ``{"error": {…}}``. Requests are parsed strictly: a service that ignored a field, such as a
filter, would falsely report success. Results may gain fields.
"""

from __future__ import annotations

import json
from typing import Any, ClassVar, get_args, get_type_hints

from novacron.errors import NovaCronError
from novacron.record import Record
from novacron.vm.errors import VmInvalidError, VmUnavailableError

UNIT = "novacron-network.service"
MAX_MESSAGE_BYTES = 65536


class Ping(Record):
    """A request for the service's :class:`Status`."""

    kind: ClassVar[str] = "ping"


class OpenTap(Record):
    """A request for the descriptor of a new tap."""

    kind: ClassVar[str] = "open_tap"
    bridge: str


Request = Ping | OpenTap


class Status(Record):
    version: str  # the service's release
    bridges: list[str]  # the allowed ones


def encode_request(request: Request) -> bytes:
    """Encode a request to the network service as JSON."""
    return json.dumps({"kind": request.kind, **request._asdict()}).encode()


def decode_request(packet: bytes) -> Request:
    """Parse a request. Raises VmUnavailableError if this release does not know it."""
    try:
        fields = json.loads(packet)
    except (ValueError, RecursionError):
        fields = None
    if isinstance(fields, dict):
        kind = fields.pop("kind", None)
        field_types = {name: type(value) for name, value in fields.items()}
        for record in get_args(Request):
            types = get_type_hints(record)
            if record.kind == kind and field_types == {
                name: types[name] for name in record._fields
            }:
                request: Request = record(**fields)
                return request
    raise VmUnavailableError(
        "the network service does not understand the request",
        why="the service and the node may run different releases",
        remedy=f"systemctl restart {UNIT}; VMs keep running",
    )


def encode_success_response(result: dict[str, Any]) -> bytes:
    return json.dumps({"result": result}).encode()


def encode_error_response(error: NovaCronError) -> bytes:
    names = ("code", "what", "why", "remedy", "key")
    return json.dumps({"error": {name: getattr(error, name) for name in names}}).encode()


def decode_response(packet: bytes) -> dict[str, Any]:
    """Parse a response; return its result or raise its VmError. ValueError if malformed."""
    match json.loads(packet):
        case {"result": dict(result)}:
            return result
        case {"error": {"code": code, "what": what, "why": why, "remedy": remedy, "key": key}}:
            kind = VmInvalidError if code == VmInvalidError.code else VmUnavailableError
            raise kind(what, why=why, remedy=remedy, key=key)
    raise ValueError("malformed response: neither a result nor an error")
