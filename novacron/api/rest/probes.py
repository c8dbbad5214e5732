"""The three probes, and what stands in front of the interface.

They answer without authentication, and cost a comparison. They say no more than a load balancer needs:
names of components are for those who may ask for them.
"""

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
    from novacron.api.rest.gate import Gate
    from novacron.http.reverse_proxy import ReverseProxy

PROBES = ("/livez", "/readyz", "/startupz")
GRPC = (b"application/grpc", b"application/grpc+proto")


class Front:
    """Answers the probes itself and hands everything else to *inner*."""

    def __init__(self, node: NodeView, inner: Gate) -> None:
        self._node = node
        self._inner = inner
        self._grpc: AsgiApp | None = None
        self.reverse_proxy: ReverseProxy | None = None
        self.draining = False
        """Set when the API stops accepting: not ready, whatever the node says."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        if (proxy := self.reverse_proxy) is not None:
            if await proxy.redirected(scope, send):
                return
            proxy.rewrite(scope)
        if scope["path"] in PROBES:
            await self._probe(scope, send)
        elif (
            scope.get("http_version") == "2"
            and find_header(scope["headers"], b"content-type") in GRPC
        ):
            await (self._grpc or await self._load_grpc())(scope, receive, send)
        else:
            await self._inner(scope, receive, send)

    async def _load_grpc(self) -> AsgiApp:
        """With the first call, and in a thread: no boot needs Protocol Buffers."""
        service = await trio.to_thread.run_sync(import_module, "novacron.api.grpc.service")
        self._grpc = self._grpc or service.Grpc(self._inner, self.verdict)
        return self._grpc

    async def _probe(self, scope: Scope, send: Send) -> None:
        if scope["method"] not in ("GET", "HEAD"):
            await respond_problem(
                send,
                405,
                "Method Not Allowed",
                "probes are read with GET",
                code="api.method",
                headers=[(b"allow", b"GET, HEAD")],
            )
            return
        passed, state = self.verdict(scope["path"])
        await respond_json(send, 200 if passed else 503, {"state": state})

    def verdict(self, path: str) -> tuple[bool, str]:
        """Whether the probe at *path* passes, and the state it reports."""
        node = self._node
        if path == "/livez":
            return (True, "alive") if node.alive() else (False, "dead")
        state = node.state
        if path == "/startupz":
            # READY was reached once; what became of the node since is the other probes' matter.
            return node.ready_seconds is not None, state.value
        if self.draining:
            return False, NodeState.STOPPING.value
        return state in (NodeState.READY, NodeState.DEGRADED), state.value
