"""The client for Redis, and what its failures are called."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from bench.backends.proxy import Proxy
from bench.processes import free_port
from bench.servers.redis import RedisServer
from bench.servers.tls import NAMES
from novacron.cache import redis_client
from novacron.cache.errors import (
    CacheDeniedError,
    CacheIdentityError,
    CacheProtocolError,
    CacheReadOnlyError,
    CacheUnavailableError,
    CacheUnreachableError,
)
from novacron.cache.redis_client import RedisClient, read_credentials
from novacron.cache.redis_errors import RIGHTS, Refusal
from novacron.config.schema import RedisSettings
from tests.cache.redis_nodes import Node
from tests.cache.values import put
from tests.clocks import slowed
from tests.waiting import DEADLINE

BEAT = (b"SET", b"nc:beat", b"", b"PX", 1)


def at(port: int, **more: Any) -> RedisSettings:
    return RedisSettings(**{"address": f"127.0.0.1:{port}", "tls": "off", **more})


def client(target: RedisSettings, *, within: float = 20.0) -> RedisClient:
    return RedisClient(target.model_copy(update={"timeout": within, "connect_timeout": within}))


@pytest.fixture(autouse=True)
def passwords(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RIGHT", "secret")
    monkeypatch.setenv("WRONG", "wrong")


async def failure(target: RedisSettings, *, within: float = 20.0) -> CacheUnavailableError:
    """What connecting raises."""
    with trio.fail_after(DEADLINE), pytest.raises(CacheUnavailableError) as caught:
        await client(target, within=within).run(BEAT)
    return caught.value


async def works(target: RedisSettings) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            await nursery.start(client(target).run, BEAT)
            nursery.cancel_scope.cancel()


@contextmanager
def listening() -> Iterator[socket.socket]:
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        yield listener


# What is read ---------------------------------------------------------------------------------------


class Pieces:
    """A stream that brings *data* in pieces of *size*, and ends."""

    def __init__(self, data: bytes, size: int) -> None:
        self.pieces = iter([data[at : at + size] for at in range(0, len(data), size)])

    async def receive_some(self) -> bytes:
        return next(self.pieces, b"")


async def answers(data: bytes, size: int) -> list[Any]:
    """What comes of *data* in pieces of *size*."""
    connection = redis_client._RedisConnection(cast(Any, Pieces(data, size)))
    found: list[Any] = []
    with pytest.raises(trio.BrokenResourceError):
        while True:
            found.append(await connection.read_reply())
    return found


@pytest.mark.parametrize("size", [1, 2, 7, 1000])
async def test_answers_are_read_however_they_are_cut(size: int) -> None:
    data = b"+OK\r\n:-1\r\n$-1\r\n$4\r\n\r\n\r\n\r\n$0\r\n\r\n-ERR no\r\n"
    *found, last = await answers(data, size)
    assert found == [b"OK", -1, None, b"\r\n\r\n", b""]
    assert isinstance(last, Refusal)
    assert str(last) == "ERR no"


@pytest.mark.parametrize(
    "data",
    [
        b"HTTP/1.1 400",
        b"$x\r\n",
        b"$9999999999\r\n",
        b"*9999999999\r\n",
        b"+" * 70_000,
        b"*1\r\n" * 5000,
    ],
)
async def test_what_is_no_answer_is_refused_and_not_waited_for(data: bytes) -> None:
    with pytest.raises(ValueError):
        await answers(data, 1000)


# What goes wrong ------------------------------------------------------------------------------------


async def test_a_user_with_the_rights_that_are_named_is_enough() -> None:
    users = {"node": ("secret", f"~nc:* &nc:* {RIGHTS}")}
    with trio.fail_after(DEADLINE), RedisServer(tls=True, users=users) as server:
        assert server.tls is not None
        node = Node(
            "nc:",
            server.port,
            database=3,
            user="node",
            password="env:RIGHT",
            tls="verify-full",
            ca_certificate=str(server.tls.ca_certificate),
        )

        async def load() -> bytes:
            return b"loaded"

        async with node.connected() as cache:
            await put(cache, "key", b"value")
            assert await cache.get("key") == b"value"
            assert await cache.get_or_load("other", load) == b"loaded"
            assert await cache.delete("key")
            assert await cache.delete("other")
            assert await cache.get("other") is None
            assert node.client.error is None


async def test_a_server_that_is_not_there() -> None:
    found = await failure(at(free_port()))
    assert type(found) is CacheUnreachableError
    assert found.why == "Connection refused"
    assert found.key == "cache.redis.address"
    with listening() as listener:
        found = await failure(at(listener.getsockname()[1]), within=0.2)
    assert type(found) is CacheUnreachableError
    assert "0.2 s" in found.why
    assert found.key == "cache.redis.connect_timeout"
    assert type(await failure(at(1, address="nowhere.invalid:1"))) is CacheUnreachableError


async def test_credentials_that_are_refused() -> None:
    users = {"node": ("secret", "~nc:* &nc:* +get")}
    with RedisServer(users=users) as server:
        for user, password, word, key in (
            (None, None, "Authentication required", "password"),
            ("node", "env:WRONG", "invalid username-password pair", "password"),
            ("node", "env:RIGHT", "no permissions to run the 'info' command", "user"),
        ):
            found = await failure(at(server.port, user=user, password=password))
            assert type(found) is CacheDeniedError, found
            assert word in found.why
            assert "secret" not in str(found)
            assert found.key == f"cache.redis.{key}"
        assert "+evalsha" in found.remedy


async def test_a_password_where_none_is_wanted_is_no_obstacle() -> None:
    with RedisServer() as server:
        await works(at(server.port, password="env:RIGHT"))


async def test_certificates_that_are_not_accepted() -> None:
    with RedisServer(tls=True) as server, RedisServer(tls=True) as other:
        assert server.tls is not None
        assert other.tls is not None
        settings = RedisSettings(
            address=server.address, ca_certificate=str(server.tls.ca_certificate)
        )
        await works(settings)
        unknown = RedisSettings(
            address=server.address, ca_certificate=str(other.tls.ca_certificate)
        )
        found = await failure(unknown)
        assert type(found) is CacheIdentityError
        assert "self-signed certificate" in found.why
        assert found.key == "cache.redis.ca_certificate"
        for names, days, word, key in (
            (NAMES, -0.1, "expired", "ca_certificate"),
            (("elsewhere.example",), 1.0, "mismatch", "address"),
        ):
            server.tls.issue("server", names=names, days=days)
            server.restart()
            found = await failure(settings)
            assert type(found) is CacheIdentityError
            assert word in found.why
            assert found.key == f"cache.redis.{key}"


async def test_a_client_certificate_goes_along() -> None:
    with RedisServer(tls=True) as server:
        assert server.tls is not None
        server.command("CONFIG", "SET", "tls-auth-clients", "yes")
        settings = RedisSettings(
            address=server.address, ca_certificate=str(server.tls.ca_certificate)
        )
        assert isinstance(await failure(settings), CacheUnavailableError)
        certificate, key = server.tls.issue("client", names=["node"])
        own = RedisSettings(
            **{
                **settings.model_dump(),
                "certificate": str(certificate),
                "private_key": f"file:{key}",
            }
        )
        await works(own)
        for change, word in (
            ({"private_key": None}, "no private key"),
            ({"private_key": "file:/nowhere"}, "no such file"),
            ({"certificate": "/nowhere"}, "no such file"),
            ({"ca_certificate": "/nowhere"}, "no such file"),
        ):
            with pytest.raises(CacheIdentityError) as caught:
                read_credentials(RedisSettings(**{**own.model_dump(), **change}))
            assert word in caught.value.why


def test_a_password_that_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(CacheDeniedError) as caught:
        read_credentials(RedisSettings(password="env:NOVACRON_TEST_NOWHERE", tls="off"))
    assert caught.value.key == "cache.redis.password"
    monkeypatch.setenv("NOVACRON_TEST_PASSWORD", "secret\n")
    found = read_credentials(RedisSettings(password="env:NOVACRON_TEST_PASSWORD", tls="off"))
    assert found == ("secret", None)
    monkeypatch.setenv("NOVACRON_TEST_PASSWORD", "secret\udcff")
    with pytest.raises(CacheDeniedError, match="UTF-8"):
        read_credentials(RedisSettings(password="env:NOVACRON_TEST_PASSWORD", tls="off"))


async def test_one_side_speaks_tls_and_the_other_does_not() -> None:
    with RedisServer(tls=True) as server, RedisServer() as plain:
        found = await failure(at(server.port))
        assert type(found) is CacheUnreachableError
        assert "TLS" in found.remedy
        # It waits for the end of what it takes for a line.
        target = at(plain.port, tls="verify-full")
        found = await failure(target, within=0.3)
        assert type(found) is CacheUnreachableError
        assert "TLS" in found.remedy


async def test_something_that_is_not_redis() -> None:
    with RedisServer() as server, Proxy(("127.0.0.1", server.port), mode="garbage") as proxy:
        assert type(await failure(at(proxy.port))) is CacheProtocolError


async def test_an_old_or_cut_down_redis() -> None:
    with RedisServer(config=['rename-command CLIENT ""']) as server:
        found = await failure(at(server.port))
    assert type(found) is CacheProtocolError
    assert "CLIENT" in found.why
    assert "SETNAME" not in str(found), "values stand behind the command"


async def test_a_replica_is_not_used() -> None:
    with RedisServer() as server:
        server.command("REPLICAOF", "127.0.0.1", str(free_port()))
        assert type(await failure(at(server.port))) is CacheReadOnlyError


async def test_a_redis_cluster_is_refused_by_name() -> None:
    with RedisServer(config=["cluster-enabled yes", f"cluster-port {free_port()}"]) as server:
        found = await failure(at(server.port))
    assert type(found) is CacheProtocolError
    assert "Redis Cluster" in found.why


async def test_a_server_with_too_many_clients() -> None:
    with RedisServer() as server:
        server.command("CONFIG", "SET", "maxclients", "1")
        with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE) as first:
            first.sendall(b"PING\r\n")
            assert first.recv(16)
            found = await failure(at(server.port))
    assert type(found) is CacheUnreachableError
    assert "max number of clients" in found.why


async def test_answers_reach_who_asked_also_when_others_give_up() -> None:
    with trio.fail_after(DEADLINE), RedisServer() as server:
        node = client(at(server.port))

        async def ask(number: int) -> None:
            with trio.move_on_after(0.001 if number % 3 else 60):
                assert await node.execute((b"ECHO", number), (b"ECHO", -number)) == [
                    b"%d" % number,
                    b"%d" % -number,
                ]

        async with trio.open_nursery() as nursery:
            await nursery.start(node.run, BEAT)
            async with trio.open_nursery() as callers:
                for number in range(300):
                    callers.start_soon(ask, number)
            assert node.error is None
            server.command("RPUSH", "list", "x")
            assert await node.execute((b"GET", b"list"), (b"PING",)) is None
            assert await node.execute((b"PING",)) == [b"PONG"], "the refusal concerned one command"
            nursery.cancel_scope.cancel()
        assert await node.execute((b"PING",)) is None, "it has stopped"


async def test_nobody_waits_for_a_server_that_is_away_and_it_is_gone_back_to(
    steered_clock: MockClock,
) -> None:
    with trio.fail_after(120), RedisServer() as server:
        node = client(at(server.port), within=0.3)
        async with trio.open_nursery() as nursery:
            with slowed(steered_clock):
                await nursery.start(node.run, BEAT)
            server.pause()
            assert await node.execute((b"PING",)) is None
            assert not node.usable
            assert isinstance(node.error, CacheUnreachableError)
            with trio.CancelScope() as scope:
                scope.cancel()
                assert await node.execute((b"PING",)) is None, "without a checkpoint"
            server.resume()
            while not node.usable:
                await trio.sleep(0.01)
            with slowed(steered_clock):
                assert await node.execute((b"PING",)) == [b"PONG"]
            nursery.cancel_scope.cancel()
