"""The outermost ASGI application, and the probes, which need no login and so reveal little."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

import trio

from novacron.component import NodeState, NodeView
from novacron.http.asgi import (
    AsgiApp,
    Receive,
    Scope,
    Send,
    find_header,
    respond_json,
    respond_problem,
)

if TYPE_CHECKING:
    from novacron.api.gate import ApiGate
    from novacron.http.reverse_proxy import ReverseProxy

PROBES = ("/livez", "/readyz", "/startupz")
GRPC = (b"application/grpc", b"application/grpc+proto")


class Frontend:
    """Serves the probes, and passes all other requests to gRPC or to *inner*."""

    def __init__(self, node: NodeView, inner: ApiGate) -> None:
        self._node = node
        self._inner = inner
        self._grpc: AsgiApp | None = None
        self.reverse_proxy: ReverseProxy | None = None
        self.draining = False  # Set during shutdown: the readiness probe then always fails.

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        if (proxy := self.reverse_proxy) is not None:
            if await proxy.redirect_bare_prefix(scope, send):
                return
            proxy.rewrite(scope)
        if scope["path"] in PROBES:
            await self._serve_health_probe(scope, send)
        elif (
            scope.get("http_version") == "2"
            and find_header(scope["headers"], b"content-type") in GRPC
        ):
            await (self._grpc or await self._load_grpc())(scope, receive, send)
        else:
            await self._inner(scope, receive, send)

    async def _load_grpc(self) -> AsgiApp:
        """Import the gRPC service on first use, in a thread, to keep protobuf out of boot."""
        service = await trio.to_thread.run_sync(import_module, "novacron.api.grpc.service")
        self._grpc = self._grpc or service.Grpc(self._inner, self.check_probe)
        return self._grpc

    async def _serve_health_probe(self, scope: Scope, send: Send) -> None:
        if scope["method"] not in ("GET", "HEAD"):
            await respond_problem(
                send,
                405,
                "Method Not Allowed",
                "probes accept only GET and HEAD",
                code="api.method",
                headers=[(b"allow", b"GET, HEAD")],
            )
            return
        passed, state = self.check_probe(scope["path"])
        await respond_json(send, 200 if passed else 503, {"state": state})

    def check_probe(self, path: str) -> tuple[bool, str]:
        """Return whether the probe at *path* passes, and the state that it reports."""
        node = self._node
        if path == "/livez":
            return (True, "alive") if node.alive() else (False, "dead")
        state = node.state
        if path == "/startupz":
            # Passes once READY was reached; the other probes cover later states.
            return node.ready_seconds is not None, state.value
        if self.draining:
            return False, NodeState.STOPPING.value
        return state in (NodeState.READY, NodeState.DEGRADED), state.value
