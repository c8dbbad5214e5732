"""Answers peer calls from the start of a component, although their handlers come later."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, cast

from novacron.component import JsonObject
from novacron.orchestration.frame.peers import Peers, RequestHandler


class _Routes:
    def __init__(
        self, peers: Peers, methods: Iterable[str], prepare: Callable[[], Awaitable[object]]
    ) -> None:
        self._peers = peers
        self._prepare = prepare
        self._handlers: dict[str, RequestHandler | None] = dict.fromkeys(methods)
        for method in self._handlers:
            peers.register_handler(method, partial(self._handle, method))

    def register_handler(self, method: str, handler: RequestHandler) -> None:
        if method not in self._handlers:
            raise LookupError(f"the component does not declare the peer call {method}")
        self._handlers[method] = handler

    async def _handle(self, method: str, node: str, body: JsonObject) -> JsonObject:
        await self._prepare()
        if (handler := self._handlers[method]) is None:
            raise LookupError(f"the component declares the peer call {method}, but has no handler")
        return await handler(node, body)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._peers, name)


def serve_on_demand(
    peers: Peers, methods: Iterable[str], prepare: Callable[[], Awaitable[object]]
) -> Peers:
    """Serve *methods* from now on, and return *peers* for registering their handlers.

    *prepare* precedes each call. It has the handlers registered, or raises for the caller.
    """
    return cast("Peers", _Routes(peers, methods, prepare))
