"""The feed of events, over real sockets."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
import trio
import trio.testing
from trio_websocket import ConnectionClosed, WebSocketConnection

from novacron.api.websocket import feed, streams
from novacron.http import websocket
from novacron.security import Role
from novacron.tasks.events import MAX_EVENTS, Events
from tests.api.calling import base_url, serving
from tests.api.nodes import Node
from tests.api.vm_layer import Guest, Vm, parts
from tests.api.websocket.test_streams import opened, refusal
from tests.waiting import DEADLINE


@pytest.fixture
async def events(node: Node, request: pytest.FixtureRequest) -> AsyncIterator[Events]:
    async with serving(node.api(tls=getattr(request, "param", "off"))):
        yield parts(node).events


async def take(stream: WebSocketConnection, count: int = 1) -> list[Any]:
    return [json.loads(await stream.get_message()) for _ in range(count)]


async def rest_of(stream: WebSocketConnection) -> tuple[list[Any], int]:
    """What still comes, and the code that it is closed with."""
    found = []
    try:
        while True:
            found += await take(stream)
    except ConnectionClosed as closed:
        return found, closed.reason.code


async def get(node: Node, path: str) -> httpx.Response:
    headers = {"authorization": f"Bearer {await node.token(Role.VIEWER)}"}
    async with httpx.AsyncClient(headers=headers, timeout=DEADLINE, verify=False) as client:
        return await client.get(f"{base_url(node)}/api/v1{path}")


@pytest.mark.parametrize(
    ("query", "subjects"),
    [("", "1234"), ("kind=vm,task", "134"), ("name=WEB", "14"), ("kind=vm&name=3", "3")],
)
async def test_a_client_gets_the_records_that_rest_has(
    node: Node, events: Events, query: str, subjects: str
) -> None:
    events.publish("vm", "0", "web")
    before = events.number - 1
    async with opened(node, f"/events?{query}", Role.VIEWER) as stream:
        events.publish("vm", "1", "web", state="running")
        events.publish("image", "2", '=<b>"\r\n')
        events.publish("vm", "3", "db")
        events.publish("task", "4", "web")
        found = await take(stream, len(subjects))
    assert "".join(event["subject"] for event in found) == subjects
    assert found == (await get(node, f"/events?after={before}&{query}")).json()["events"]


async def test_a_client_is_told_what_cannot_be_replayed(node: Node, events: Events) -> None:
    first = events.number
    for _ in range(MAX_EVENTS + 1):
        events.publish("vm", "1", "web")
    async with opened(node, f"/events?after={first}") as stream:
        assert (await take(stream))[0]["number"] == first + 1
    async with opened(node, f"/events?after={first - 1}") as stream:
        lost, oldest = await take(stream, 2)
        assert (lost, oldest["number"]) == ({"lost": True}, first + 1)
    async with opened(node, f"/events?after={2 * first}") as stream:
        assert await take(stream) == [{"lost": True}]
        events.publish("vm", "1", "new")
        assert (await take(stream))[0]["name"] == "new"


@pytest.mark.parametrize("events", ["off", "on"], indirect=True)
async def test_those_who_keep_up_are_written_to_at_once_also_when_the_first_has_left(
    node: Node, events: Events, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with opened(node, "/events") as first, opened(node, "/events") as second:
        await first.aclose()
        await trio.testing.wait_all_tasks_blocked()
        monkeypatch.delattr(websocket.WebSocket, "send")
        # The last is more than the kernel takes in one write.
        for length in (1, 1000, 1_000_000):
            events.publish("vm", "1", "x" * length)
            assert len((await take(second))[0]["name"]) == length


@pytest.mark.slow
@pytest.mark.parametrize("events", ["off", "on"], indirect=True)
async def test_a_slow_reader_is_cut_off_with_the_reason_and_resumes(
    node: Node, events: Events, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(websocket, "SLOW_READER_SECONDS", 0.05)
    first, count = events.number, 1000
    async with opened(node, "/events") as stream:
        for _ in range(count):
            events.publish("vm", "1", "web", why="x" * 8000)
            await trio.lowlevel.checkpoint()
        while feed._followers.values[()]:
            await trio.sleep(0.2)
        (*found, last), code = await rest_of(stream)
    assert (code, last["error"]["code"]) == (1013, "http.slow_reader")
    monkeypatch.undo()
    async with opened(node, f"/events?after={found[-1]['number']}") as stream:
        found += await take(stream, count - len(found))
    assert [event["number"] for event in found] == list(range(first, first + count))


@pytest.mark.parametrize("path", ["/events", "/vms/web/console?replay=0"])
async def test_a_stream_ends_with_its_token(
    node: Node, events: Events, monkeypatch: pytest.MonkeyPatch, path: str, web: Vm, guest: Guest
) -> None:
    monkeypatch.setattr(streams, "TOKEN_RECHECK_SECONDS", 0.02)
    secret = await node.token(Role.OPERATOR)
    principal = node.security.tokens.authenticate(secret)
    assert principal is not None
    async with (
        opened(node, "/events") as other,
        opened(node, path, None, authorization=f"Bearer {secret}") as stream,
    ):
        node.security.tokens.revoke_blocking(principal.name)
        [last], code = await rest_of(stream)
        events.publish("vm", "1", "web")
        assert (await take(other))[0]["name"] == "web"
    assert (code, last["error"]["status"]) == (1008, 401)


async def test_followers_leave_connections_for_calls(
    node: Node, events: Events, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed, "MAX_CONNECTION_FRACTION", 1 / 1024)
    monkeypatch.setattr(feed.resource, "getrlimit", lambda _: (1024, 1024))
    async with opened(node, "/events"):
        status, problem = await refusal(node, "/events")
    assert (status, problem["key"]) == (503, "api.max_connections")


async def test_the_feed_is_refused_as_any_call(node: Node, events: Events) -> None:
    assert (await refusal(node, "/events", role=None))[0] == 401
    assert (await refusal(node, "/events", origin="https://other.example"))[0] == 403
    status, problem = await refusal(node, "/events?kind=vm,disk")
    assert status == 422
    assert "vm, image, task, node" in problem["detail"]
