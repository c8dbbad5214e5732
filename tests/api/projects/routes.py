"""Makes any call of the table by any protocol, and returns what came back in one form."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

import httpx
import trio
from google.protobuf.json_format import MessageToDict
from trio_websocket import ConnectionClosed, ConnectionRejected, WebSocketConnection

from novacron.api.grpc.methods import list_grpc_methods
from novacron.api.operations import Operation
from novacron.api.websocket.streams import StreamOperation, Streams
from novacron.api.websocket.upload import END
from novacron.http.websocket import unwrap_group
from tests.api.grpc.client import Client, connected, grpc, waited
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import Json
from tests.api.routes import OPERATIONS
from tests.api.websocket.test_streams import opened

Row = Operation | StreamOperation
STREAMS = Streams(None).list_stream_operations()
ROWS = {row.name: row for row in (*OPERATIONS, *STREAMS)}
METHODS = {method.name: method for method in list_grpc_methods(OPERATIONS, STREAMS)}
QUIET_SECONDS = 0.02
"""How long to listen for events that must not come."""


@dataclass(frozen=True)
class Route:
    """How a call of *row* travels."""

    row: Row
    protocol: str
    """REST, WebSocket, or the name of a gRPC method."""
    entry: str
    """The node that the client connects to."""
    named: str = ""
    """The node that the call asks for."""
    is_at_home: bool = True
    """Whether it surely reaches the node that has the resources."""

    def __str__(self) -> str:
        return f"{self.row.name} by {self.protocol} at {self.entry} {self.named}".strip()


def routes_of(row: Row) -> list[Route]:
    """Each protocol: to the node with the resources, to the other, and through that by name."""
    protocols = [name for name, method in METHODS.items() if method.row is row]
    is_stream = isinstance(row, StreamOperation)
    protocols += ["WebSocket"] * is_stream
    protocols += ["REST"] * (not is_stream or row.uploads or row.downloads)
    home, other = "ab" if row.name.removeprefix("plan.").startswith("replica.") else "ba"
    ways = [(home, "", True)]
    # Each node takes a second to build that document, which is the same on all.
    ways += [(other, "", False)] * (row.name != "interface.read")
    ways += [(other, home, True)] * (is_stream or row.forwardable)
    return [Route(row, protocol, *way) for way in ways for protocol in protocols]


def path_fields(row: Row) -> list[str]:
    return [part[1:-1] for part in row.path.split("/") if part.startswith("{")]


@dataclass(frozen=True)
class Answer:
    code: str
    """That of the error, or empty."""
    content: Any

    def __str__(self) -> str:
        return f"{self.code or 'success'} {json.dumps(self.content)}"


class Clients:
    """The connections to both nodes, which all callers share."""

    def __init__(self, pair: Pair) -> None:
        self._nodes = {node.name: node for node in (pair.a, pair.b)}
        self._rest: dict[str, httpx.AsyncClient] = {}
        self._grpc: dict[str, Client] = {}

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Clients]:
        async with AsyncExitStack() as stack:
            for name, node in self._nodes.items():
                self._rest[name] = await stack.enter_async_context(node.client())
                self._grpc[name] = await stack.enter_async_context(connected(node))
            yield self

    async def call(self, route: Route, secret: str, fields: Json, project: str = "") -> Answer:
        """The field ``data`` is the content of an upload."""
        headers = {"authorization": f"Bearer {secret}"}
        headers |= {"novacron-node": route.named} if route.named else {}
        if project and isinstance(route.row, StreamOperation) and route.protocol not in METHODS:
            fields = fields | {"project": project}
        elif project:
            headers["novacron-project"] = project
        if route.protocol == "REST":
            return await _by_rest(self._rest[route.entry], route.row, headers, fields)
        if route.protocol == "WebSocket":
            return await _by_websocket(self._nodes[route.entry], route.row, headers, fields)
        return await waited(_by_grpc, self._grpc[route.entry], route.protocol, headers, fields)


def _path_and_rest(row: Row, fields: Json) -> tuple[str, Json]:
    taken = {*path_fields(row), "data"}
    return row.path.format(**fields), {key: fields[key] for key in fields.keys() - taken}


def _refusal(problem: Json) -> Answer:
    return Answer(problem["code"], {key: problem[key] for key in problem.keys() - {"instance"}})


async def _by_rest(client: httpx.AsyncClient, row: Row, headers: Json, fields: Json) -> Answer:
    path, rest = _path_and_rest(row, fields)
    if isinstance(row, StreamOperation):
        method, given = (
            "PUT" if row.uploads else "GET",
            {"params": rest, "content": fields.get("data")},
        )
    else:
        method, given = row.method, {"json" if row.has_body else "params": rest}
    response = await client.request(method, path, headers=headers, **given)
    if response.is_error:
        return _refusal(response.json())
    is_json = response.headers["content-type"] == "application/json"
    return Answer("", response.json() if is_json else response.content.decode("latin-1"))


async def _by_websocket(node: Node, row: StreamOperation, headers: Json, fields: Json) -> Answer:
    path, rest = _path_and_rest(row, fields)
    try:
        async with opened(node, f"{path}?{urlencode(rest)}", None, **headers) as stream:
            messages = await _exchange(stream, row, fields)
    except Exception as exc:
        if not isinstance(rejected := unwrap_group(exc), ConnectionRejected):
            raise
        return _refusal(json.loads(rejected.body))
    last = messages[-1] if messages and isinstance(messages[-1], dict) else {}
    if "error" in last:
        return _refusal(last["error"])
    return Answer("", last if row.uploads else messages)


async def _exchange(stream: WebSocketConnection, row: StreamOperation, fields: Json) -> list[Any]:
    """Return a stream's messages until it ends, or for the endless events until it is quiet."""
    messages: list[Any] = []
    try:
        for message in (fields["data"], END) if row.uploads else ():
            await stream.send_message(message)
    except ConnectionClosed:
        pass  # The reason is among the messages.
    with trio.move_on_after(QUIET_SECONDS if row.resumable else float("inf")):
        try:
            while True:
                message = await stream.get_message()
                is_text = isinstance(message, str)
                messages.append(json.loads(message) if is_text else message.decode("latin-1"))
        except ConnectionClosed:
            pass
    return messages


def _by_grpc(client: Client, name: str, headers: Json, fields: Json) -> Answer:
    """Blocks. Of a watch, which may never end, only the first message is read."""
    method = METHODS[name]
    service = client.messages.DESCRIPTOR.services_by_name["NovaCron"]
    kind = getattr(client.messages, service.methods_by_name[name].input_type.name)
    request = kind(**_wrapped(kind, fields), **{"end": True} if method.kind == "upload" else {})
    try:
        result = getattr(client.stub, name)(
            iter([request]) if method.is_client_streaming else request,
            metadata=[*headers.items()],
        )
        if method.kind == "watch":
            first = next(result)
            result.cancel()
            return Answer("", _plain(first))
        if method.is_server_streaming:
            return Answer("", [_plain(one) for one in result])
        return Answer("", _plain(result))
    except grpc.RpcError as error:
        trailers = dict(error.trailing_metadata())
        trailers.pop("x-request-id", None)
        return Answer(trailers["novacron-code"], [error.code().name, error.details(), trailers])


def _wrapped(kind: Any, fields: Json) -> Json:
    """Put lists into the messages that tell an empty one from none."""

    def is_wrapper(name: str) -> bool:
        message = kind.DESCRIPTOR.fields_by_name[name].message_type
        return message is not None and [*message.fields_by_name] == ["values"]

    return {name: {"values": one} if is_wrapper(name) else one for name, one in fields.items()}


def _plain(message: Any) -> Any:
    if isinstance(data := getattr(message, "data", None), bytes) and data:
        return data.decode("latin-1")
    return MessageToDict(message, preserving_proto_field_name=True)
