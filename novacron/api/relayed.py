"""Serves the calls that other nodes pass to this voter. Each enters the gate like a direct one."""

from __future__ import annotations

import ipaddress
import json
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from pydantic import ValidationError

from novacron.api.errors import StreamInvalidError
from novacron.api.logins.relay import FOR_DIRECTORY, RelayedRequest, RelayedResponse
from novacron.api.operations.tokens import RELAYED_IF_NEEDED
from novacron.api.rest.call import PREFIX
from novacron.http.asgi import Message, Scope, find_header
from novacron.orchestration.nodes.calls import IF_MATCH, IF_NONE_MATCH

if TYPE_CHECKING:
    from novacron.api.gate import ApiGate
    from novacron.api.logins.accounts import Accounts


async def serve_relayed(gate: ApiGate, accounts: Accounts, node: str, body: bytes) -> bytes:
    """Run the request *body* of the peer *node*, and return the response to it."""
    scope, content = _as_http_request(gate, node, body)
    service = await accounts.load()
    before = service and service.collections.last_commit
    sent: list[Message] = []

    async def receive() -> Message:
        return {"type": "http.request", "body": content, "more_body": False}

    async def send(message: Message) -> None:
        sent.append(message)

    await gate(scope, receive, send)
    after = service.collections.last_commit if service else None
    response = RelayedResponse(
        status=sent[0]["status"],
        body=json.loads(b"".join(message["body"] for message in sent[1:])),
        retry_after=float(find_header(sent[0]["headers"], b"retry-after") or 0),
        revision=None if after is None or after == before else (after.epoch, after.number),
        etag=(find_header(sent[0]["headers"], b"etag") or b"").decode().strip('"'),
    )
    return response.model_dump_json().encode()


def _as_http_request(gate: ApiGate, node: str, body: bytes) -> tuple[Scope, bytes]:
    operations = {
        one.name: one
        for one in gate.router.operations
        if one.at_voter or one.name in RELAYED_IF_NEEDED
    }
    try:
        relayed = RelayedRequest.model_validate_json(body)
        called = relayed.name.removeprefix(IF_MATCH).removeprefix(IF_NONE_MATCH)
        called = called.removeprefix(FOR_DIRECTORY)
        operation, fields = operations[called], dict(relayed.request)
        in_path = {name: str(fields.pop(name)) for name in operation.path_fields}
        if any("/" in value for value in in_path.values()):
            raise ValueError("a field would lead to another operation")
        ipaddress.ip_address(relayed.address)
    except (ValidationError, KeyError, ValueError) as exc:
        # Omit the values: they may be secrets.
        raise StreamInvalidError(
            "cannot parse a request that another node passed to this voter",
            why=f"the nodes may run different releases ({type(exc).__name__})",
            remedy="upgrade the older of the two nodes",
        ) from None
    bearer = [(b"authorization", f"Bearer {relayed.credential}".encode())]
    condition = [(b"if-match", tag.encode()) for tag in relayed.if_match]
    condition += [(b"if-none-match", b"*")] if relayed.name.startswith(IF_NONE_MATCH) else []
    query = {} if operation.has_body else fields
    texts = {name: one if isinstance(one, str) else json.dumps(one) for name, one in query.items()}
    scope = {
        "type": "http",
        "method": operation.method,
        "scheme": "https",  # The other node has checked its client's connection.
        "path": PREFIX + operation.path.format(**in_path),
        "query_string": urlencode(texts).encode(),
        "headers": (bearer if relayed.credential else []) + condition,
        "client": (relayed.address, 0),
        "state": {"via": node},
    }
    return scope, json.dumps(fields).encode()
