"""Typed calls between nodes: each method is declared once, with its request and its response."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from math import inf
from typing import Generic, TypeVar

import trio
from pydantic import BaseModel, ConfigDict, ValidationError

from novacron.component import JsonObject
from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peers import TIMEOUT_SECONDS, Peers
from novacron.vm.errors import VmUnavailableError


class PeerMessage(BaseModel):
    """A peer request or response. Unknown fields are ignored, and new ones need a default."""

    model_config = ConfigDict(extra="ignore", frozen=True, defer_build=True, populate_by_name=True)


class Empty(PeerMessage):
    """A message without fields."""


Request = TypeVar("Request", bound=BaseModel)
Response = TypeVar("Response", bound=BaseModel)
Message = TypeVar("Message", bound=BaseModel)
Caller = TypeVar("Caller")
Callee = TypeVar("Callee")
Result = TypeVar("Result")


async def ask_each(
    nodes: Iterable[Callee],
    ask: Callable[[Callee], Awaitable[Result]],
    *,
    limit_seconds: float = inf,
) -> tuple[dict[Callee, Result], dict[Callee, NovaCronError]]:
    """Run *ask* for all *nodes* at once; return the results and the failures, as they arrived.

    Unlike a call's timeout, *limit_seconds* includes the time to connect. A node that exceeds it
    fails with NetworkError.
    """
    results: dict[Callee, Result] = {}
    failures: dict[Callee, NovaCronError] = {}

    async def ask_node(node: Callee) -> None:
        with trio.move_on_after(limit_seconds) as limit:
            try:
                results[node] = await ask(node)
            except NovaCronError as exc:
                failures[node] = exc
        if limit.cancelled_caught:
            failures[node] = NetworkError(f"no response within {limit_seconds:g} s")

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(ask_node, node)
    return results, failures


class PeerCall(Generic[Request, Response]):
    def __init__(
        self,
        method: str,
        request: type[Request],
        response: type[Response],
        *,
        omit_none: bool = False,
    ) -> None:
        self._omit_none = omit_none
        self.method = method
        self._request = request
        self._response = response

    async def call(
        self, peers: Peers, node: str, request: Request, *, timeout_seconds: float = TIMEOUT_SECONDS
    ) -> Response:
        """Call this method on the node with id *node* and return its response.

        Raises NetworkError on timeout (the request may have been carried out), UnknownRequestError
        if the node's release lacks the method, PeerStartingError if the node is still starting at
        the timeout, and VmError for a refusal or an invalid response.
        """
        body = await peers.request(
            node, self.method, self._message_to_json(request), within=timeout_seconds
        )
        return self._parse_message(self._response, body, "response")

    async def call_each(
        self,
        peers: Peers,
        nodes: Iterable[str],
        request: Request,
        *,
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> tuple[dict[str, Response], dict[str, NovaCronError]]:
        """Call all *nodes* at once; return the responses and the failures, both by node id."""
        return await ask_each(
            nodes, lambda node: self.call(peers, node, request, timeout_seconds=timeout_seconds)
        )

    def serve(self, peers: Peers, handler: Callable[[str, Request], Awaitable[Response]]) -> None:
        """Register *handler*, which gets the calling node's id and its request."""
        peers.register_handler(self.method, self.json_handler(handler))

    def json_handler(
        self, handler: Callable[[Caller, Request], Awaitable[Response]]
    ) -> Callable[[Caller, JsonObject], Awaitable[JsonObject]]:
        """Wrap *handler* to take and return this method's messages as JSON."""

        async def handle_json_request(caller: Caller, body: JsonObject) -> JsonObject:
            return self._message_to_json(
                await handler(caller, self._parse_message(self._request, body, "request"))
            )

        return handle_json_request

    def _parse_message(self, model: type[Message], body: JsonObject, role: str) -> Message:
        try:
            return model.model_validate(body)
        except ValidationError as exc:
            first = exc.errors()[0]
            field = ".".join(map(str, first["loc"])) or "message"
            raise VmUnavailableError(
                f"invalid {self.method} {role} from another node",
                why=f"{field}: {first['msg']}",
                remedy="run the same release on both nodes; `novacron doctor` compares them",
            ) from exc

    def _message_to_json(self, message: BaseModel) -> JsonObject:
        return message.model_dump(mode="json", by_alias=True, exclude_none=self._omit_none)
