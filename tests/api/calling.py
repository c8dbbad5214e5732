"""Calls through the whole application, with or without a socket, and their audit records."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
import trio

from novacron.api import Api
from novacron.api.component import reverse_proxy_from_settings
from novacron.api.gate import ApiGate
from novacron.api.operations import Operation
from novacron.api.rest.probes import Frontend
from novacron.api.rest.router import Router
from novacron.security import Role
from tests.api.nodes import Node


@asynccontextmanager
async def calling(
    node: Node, role: Role | None = None, *, certificate: bytes | None = None, **settings: Any
) -> AsyncIterator[httpx.AsyncClient]:
    api = node.api(**settings)
    gate = ApiGate(
        Router(api._services),
        api._services,
        api._buckets,
        max_request_bytes=api._settings.max_request_bytes,
        request_timeout=api._settings.request_timeout,
    )
    front = Frontend(node.view, gate)
    front.reverse_proxy = reverse_proxy_from_settings(api._settings)

    async def connection(scope: Any, receive: Any, send: Any) -> None:
        await front({**scope, "state": {"client_certificate": certificate}}, receive, send)

    headers = {"authorization": f"Bearer {await node.token(role)}"} if role else {}
    transport = httpx.ASGITransport(connection, client=("192.0.2.7", 5000))
    async with httpx.AsyncClient(
        transport=transport, base_url="http://node", headers=headers
    ) as client:
        yield client


@asynccontextmanager
async def serving(api: Api) -> AsyncIterator[trio.Nursery]:
    """Serve *api* on a port of its own, which the node publishes meanwhile."""
    before = api._node.addresses["rest"]
    async with trio.open_nursery() as nursery:
        try:
            await api.initialize(nursery)
            yield nursery
        finally:
            with trio.CancelScope(shield=True):
                await api.shutdown()
            api._node.publish_address("rest", before)
            nursery.cancel_scope.cancel()


@dataclass
class Performed:
    """A call that has passed the gate and validation, by REST or gRPC."""

    operation: Operation
    request: Any
    response: Any = None


def watch_operations(monkeypatch: pytest.MonkeyPatch) -> list[Performed]:
    """Return a list that grows with each operation that a node performs for a client."""
    performed, perform = [], Router.perform

    async def watched(router: Router, operation: Operation, request: Any, *rest: Any) -> Any:
        performed.append(call := Performed(operation, request))
        call.response = await perform(router, operation, request, *rest)
        return call.response

    monkeypatch.setattr(Router, "perform", watched)
    return performed


def base_url(node: Node, scheme: str = "http") -> str:
    return f"{scheme}://{node.view.addresses['rest']}"


def on_record(node: Node, action: str) -> list[dict[str, Any]]:
    return [record for record in records(node) if record["action"] == action]


async def concluded(node: Node, action: str) -> list[dict[str, Any]]:
    """The records of *action*, once the last call has its outcome, which follows its response."""
    while (found := on_record(node, action)) and found[-1]["outcome"] == "started":
        await trio.sleep(0.01)
    return found


def outcomes(node: Node, action: str) -> list[str]:
    return [record["outcome"] for record in on_record(node, action)]


async def until(node: Node, action: str, *expected: str) -> None:
    """Wait for the outcomes on record: the last is written after the client has heard of it."""
    while len(found := outcomes(node, action)) < len(expected):
        await trio.sleep(0.01)
    assert tuple(found) == expected, found


def records(node: Node) -> list[dict[str, Any]]:
    lines: list[dict[str, Any]] = []
    for path in sorted(node.directory.audit.glob("audit*.jsonl*")) or sorted(
        path for path in node.directory.audit.iterdir() if path.is_file()
    ):
        for line in path.read_text(errors="replace").splitlines():
            try:
                entry = json.loads(line)
            except ValueError:
                continue
            if isinstance(entry, dict) and "action" in entry:
                lines.append(entry)
    return lines
