"""Two relays on loopback addresses, with a server that echoes in place of the member's etcd."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from bench.processes import free_port
from novacron.cluster.state.voters import proxy as etcd_proxy
from novacron.cluster.state.voters.networks import choice
from novacron.cluster.state.voters.networks.links import PINGS, TUNNEL, MemberLinks, connect
from novacron.cluster.state.voters.networks.relay import (
    PathRelay,
    Settings,
)
from novacron.cluster.state.voters.proxy import authorization, parse_request, read_head
from tests.waiting import DEADLINE

LOGIN = "etcd:right"
OWN_FIRST, OWN_SECOND = "127.0.1.1", "127.0.2.1"
FIRST, SECOND = "127.0.1.2", "127.0.2.2"


class Pair:
    def __init__(self, nursery: trio.Nursery) -> None:
        self.port = free_port()
        self.own = Settings(LOGIN, OWN_FIRST, OWN_SECOND, self.port, 1, {FIRST: SECOND}, True)
        self.other = Settings("a:b", FIRST, SECOND, self.port, 1, {OWN_FIRST: OWN_SECOND}, True)
        self.dialler, self.dialled = PathRelay(self.own, nursery), PathRelay(self.other, nursery)
        self.proxy_port = 0

    async def request(self, login: str = LOGIN) -> tuple[trio.SocketStream, bytes]:
        stream = await connect("127.0.0.1", self.proxy_port)
        line = f"CONNECT {FIRST}:{self.port} HTTP/1.1\r\n".encode()
        await stream.send_all(line + authorization(login) + b"\r\n\r\n")
        return stream, await read_head(stream)

    async def path(self) -> str:
        return (await self.dialler.apply(self.own)).paths[FIRST]


async def echo(stream: trio.SocketStream) -> None:
    with contextlib.suppress(trio.BrokenResourceError):
        async for data in stream:
            await stream.send_all(data)


@asynccontextmanager
async def relays(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    monkeypatch.setattr(choice, "HEAD_START_SECONDS", DEADLINE)
    monkeypatch.setattr(choice, "DIAL_SECONDS", DEADLINE)
    monkeypatch.setattr("novacron.cluster.state.voters.networks.links.ANSWER_SECONDS", DEADLINE)
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            pair = Pair(nursery)
            etcd = await trio.open_tcp_listeners(pair.port, host=FIRST)
            await nursery.start(trio.serve_listeners, echo, etcd)
            (proxy,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
            pair.proxy_port = proxy.socket.getsockname()[1]
            pair.dialler.serve_proxy(proxy)
            assert not (await pair.dialled.apply(pair.other)).failure
            try:
                yield pair
            finally:
                await pair.dialler.finish()
                await pair.dialled.finish()
            nursery.cancel_scope.cancel()


async def echoes(stream: trio.SocketStream) -> bool:
    with contextlib.suppress(trio.BrokenResourceError):
        await stream.send_all(b"x")
        return await stream.receive_some() == b"x"
    return False


async def test_connections_take_the_second_path_until_the_member_loses_that_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with relays(monkeypatch) as pair:
        stream, response = await pair.request()
        async with stream:
            assert response.startswith(b"HTTP/1.1 200")
            assert await echoes(stream)
            assert await pair.path() == "second"
            pair.own = pair.own._replace(members={})
            await pair.dialler.apply(pair.own)
            assert await stream.receive_some() == b""
        stream, _ = await pair.request()
        async with stream:
            assert await echoes(stream)
            assert await pair.path() == "first"


async def test_a_certificate_without_loopback_keeps_to_the_first_path(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with relays(monkeypatch) as pair:
        pair.own = pair.own._replace(may_dial=False)
        await pair.dialler.apply(pair.own)
        stream, _ = await pair.request()
        async with stream:
            assert await echoes(stream)
            assert await pair.path() == "first"


@pytest.mark.parametrize("kind", [TUNNEL, PINGS])
@pytest.mark.parametrize(("source", "is_served"), [(OWN_SECOND, True), ("127.0.2.9", False)])
async def test_the_second_address_serves_only_members(
    monkeypatch: pytest.MonkeyPatch, kind: bytes, source: str, is_served: bool
) -> None:
    async with relays(monkeypatch) as pair, await connect(SECOND, pair.port, source=source) as peer:
        response = b""
        with contextlib.suppress(trio.BrokenResourceError):
            await peer.send_all(kind + b"x")
            response = await peer.receive_some()
        assert bool(response) == is_served


async def test_the_proxy_serves_nobody_without_the_password(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with relays(monkeypatch) as pair:
        stream, response = await pair.request("etcd:wrong")
        await stream.aclose()
        assert response == b""


async def test_silent_clients_of_the_proxy_do_not_lock_etcd_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(etcd_proxy, "MAX_ANONYMOUS", 2)
    monkeypatch.setattr(etcd_proxy, "REQUEST_SECONDS", 2 * DEADLINE)
    async with relays(monkeypatch) as pair, contextlib.AsyncExitStack() as stack:
        silent = [
            await stack.enter_async_context(await connect("127.0.0.1", pair.proxy_port))
            for _ in range(2)
        ]
        stream, _ = await pair.request()
        async with stream:
            assert await echoes(stream)
        assert await silent[0].receive_some() == b""


async def test_a_port_in_use_is_reported_and_taken_once_it_is_free(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with relays(monkeypatch) as pair:
        with socket.create_server((OWN_SECOND, pair.port)):
            assert "Address already in use" in (await pair.dialler.apply(pair.own)).failure
        assert not (await pair.dialler.apply(pair.own)).failure


async def test_the_first_path_answers_only_while_etcd_listens() -> None:
    with socket.create_server((FIRST, 0)) as etcd:
        links = MemberLinks(*etcd.getsockname(), lambda: OWN_FIRST, lambda: None)
        assert await links.answers("first")
    assert not await links.answers("first")


@pytest.mark.parametrize(
    ("line", "target"),
    [
        (b"CONNECT 192.0.2.1:7404 HTTP/1.1", ("192.0.2.1", 7404)),
        (b"CONNECT [2001:db8::1]:7404 HTTP/1.1", ("2001:db8::1", 7404)),
        (b"GET 192.0.2.1:7404 HTTP/1.1", None),
        (b"CONNECT 192.0.2.1 HTTP/1.1", None),
        (b"CONNECT \xff:1 HTTP/1.1", None),
        (b"", None),
    ],
)
def test_only_a_whole_connect_request_has_a_target(
    line: bytes, target: tuple[str, int] | None
) -> None:
    assert parse_request(line + b"\r\n" + authorization(LOGIN) + b"\r\n\r\n", LOGIN) == target
