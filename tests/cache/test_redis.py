"""The cache on Redis, beyond the contract: what the nodes see of each other's changes."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from bench.servers.redis import RedisServer
from novacron.cache import redis
from novacron.cache.errors import CacheFrozenError, CacheFullError
from tests.cache.redis_nodes import Node, age_server, deadline, introduce, new_prefix
from tests.cache.values import put
from tests.clocks import slowed
from tests.waiting import DEADLINE


class Cluster:
    """Nodes on one server that hear of each other's changes."""

    def __init__(self, nursery: trio.Nursery, server: RedisServer) -> None:
        self._nursery = nursery
        self.server = server
        self.prefix = new_prefix()
        self.nodes: list[Node] = []

    async def node(self, **options: Any) -> Node:
        node = Node(self.prefix, self.server.port, **options)
        await node.start(self._nursery)
        self.nodes.append(node)
        introduce(*self.nodes)
        return node

    def name(self, key: str) -> str:
        """What *key* is called in the server."""
        return f"{self.prefix}2:{key}"


@pytest.fixture
def cluster(redis_server: RedisServer, nursery: trio.Nursery) -> Cluster:
    nursery.start_soon(deadline)
    return Cluster(nursery, redis_server)


@pytest.fixture
def own_cluster(nursery: trio.Nursery) -> Iterator[Callable[..., Cluster]]:
    """Makes one whose server the test may do anything to."""
    nursery.start_soon(deadline)
    with ExitStack() as stack:

        def make(*config: str) -> Cluster:
            return Cluster(nursery, stack.enter_context(RedisServer(config=config)))

        yield make


class Slow:
    """A loader that waits until it is let go."""

    def __init__(self, value: bytes = b"loaded") -> None:
        self.value = value
        self.runs = 0
        self.began = trio.Event()
        self.go = trio.Event()

    async def __call__(self) -> bytes:
        self.runs += 1
        self.began.set()
        await self.go.wait()
        return self.value


async def answer(value: bytes = b"loaded") -> bytes:
    return value


def asked(nursery: trio.Nursery, node: Node, loader: Callable[[], Any]) -> list[bytes]:
    """What *node* gets from here on."""
    got: list[bytes] = []

    async def ask() -> None:
        got.append(await node.cache.get_or_load("key", loader))

    nursery.start_soon(ask)
    return got


# Changes --------------------------------------------------------------------------------------------


async def test_a_change_is_seen_by_all_that_hear_of_it(cluster: Cluster) -> None:
    one, other = await cluster.node(), await cluster.node()
    for change, now in (
        (lambda: put(one.cache, "key", b"2"), b"2"),
        (lambda: other.cache.delete("key"), None),
    ):
        await put(one.cache, "key", b"1")
        for node in (one, other):
            assert await node.cache.get("key") == b"1"
            assert node.cache.get_nowait("key") == b"1"
        await change()
        for node in (one, other):
            assert node.cache.get_nowait("key") == (now if node is one else None)
            assert await node.cache.get("key") == now


async def test_what_nobody_heard_of_is_over_when_the_bound_is(cluster: Cluster) -> None:
    one, other = await cluster.node(max_staleness=100), await cluster.node(max_staleness=100)
    one.others = []
    assert await one.cache.get_or_load("key", answer, ttl=300) == b"loaded"
    # It has been in Redis for a while when the other one finds it.
    age_server(cluster.server, 60)
    assert await other.cache.get("key") == b"loaded"
    await one.cache.delete("key")
    other.lifetimes.shift += 30
    assert other.cache.get_nowait("key") == b"loaded"
    other.lifetimes.shift += 10
    assert other.cache.get_nowait("key") is None


async def test_what_was_loaded_before_a_delete_is_not_put_back_anywhere(cluster: Cluster) -> None:
    one, other = await cluster.node(), await cluster.node()
    old = Slow(b"old")
    async with trio.open_nursery() as nursery:
        got = asked(nursery, one, old)
        await old.began.wait()
        await other.cache.delete("key")
        old.go.set()
    assert got == [b"old"], "which it was when it was asked for"
    for node in (one, other):
        assert await node.cache.get("key") is None
    assert cluster.server.command("EXISTS", cluster.name("key")) == 0


async def test_what_is_read_while_it_changes_is_not_kept_in_memory(cluster: Cluster) -> None:
    one, other = await cluster.node(), await cluster.node()
    await put(other.cache, "key", b"1")
    ask = one.client.execute

    async def late(*commands: Any) -> list[Any] | None:
        found = await ask(*commands)
        await put(other.cache, "key", b"2")
        return found

    one.client.execute = late  # type: ignore[method-assign]
    assert await one.cache.get("key") == b"1", "which it was when it was asked for"
    one.client.execute = ask  # type: ignore[method-assign]
    assert one.cache.get_nowait("key") is None
    assert await one.cache.get("key") == b"2"


async def test_a_value_that_a_held_up_server_takes_late_does_not_replace_a_newer_one(
    own_cluster: Callable[..., Cluster], steered_clock: MockClock
) -> None:
    cluster = own_cluster()
    slow, quick = await cluster.node(timeout=0.2, max_staleness=0.4), await cluster.node()

    async def load() -> bytes:
        cluster.server.pause()
        steered_clock.rate = 1  # the time-out is for storing the value, not for the claim
        return b"from the time before"

    for _ in range(5):
        await slow.wait_usable()
        with slowed(steered_clock):
            await slow.cache.delete("key")
            await slow.cache.get_or_load("key", load)
        cluster.server.resume()
        await put(quick.cache, "key", b"new")
        await trio.sleep(0.05)
        assert cluster.server.command("GET", cluster.name("key")) == b"=new"


async def test_nodes_of_the_release_before_hear_of_a_change(cluster: Cluster) -> None:
    """They keep values under other names, and have the server or a message tell them."""
    node, server = await cluster.node(), cluster.server
    for change in (lambda: node.cache.delete("key"), lambda: put(node.cache, "key", b"1")):
        for kind in "vl":
            server.command("SET", f"{cluster.prefix}{kind}:key", "old")
        with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE) as listener:
            listener.sendall(f"SUBSCRIBE {cluster.prefix}changed\r\n".encode())
            heard = listener.recv(4096)
            await change()
            while b"vkey" not in heard:
                heard += listener.recv(4096)
        assert server.command("EXISTS", f"{cluster.prefix}v:key", f"{cluster.prefix}l:key") == 0


@pytest.mark.parametrize(
    "foreign",
    [("RPUSH", "x"), ("SET", "x"), ("SET", "=x"), ("SET", "=x", "PX", 3_600_000)],
    ids=["a list", "another text", "without an end", "after the server's clock was set back"],
)
async def test_what_no_node_has_put_there_like_this_is_a_miss_and_is_replaced(
    cluster: Cluster, foreign: tuple[str | int, ...]
) -> None:
    one, other = await cluster.node(), await cluster.node()
    command, *rest = foreign
    cluster.server.command(command, cluster.name("key"), *rest)
    assert await one.cache.get("key") is None
    assert await one.cache.get_or_load("key", answer) == b"loaded"
    assert one.client.error is None
    await put(one.cache, "key", b"1")
    assert await other.cache.get("key") == b"1"


# Loading --------------------------------------------------------------------------------------------


async def test_one_node_loads_for_all(cluster: Cluster) -> None:
    nodes = [await cluster.node() for _ in range(3)]
    loader = Slow()
    async with trio.open_nursery() as nursery:
        got = [asked(nursery, node, loader) for node in nodes]
        await loader.began.wait()
        await trio.sleep(0.02)
        loader.go.set()
    assert got == [[b"loaded"]] * 3
    assert loader.runs == 1
    assert sum(node.cache.statistics()["loads"] for node in nodes) == 1


@pytest.mark.parametrize("how", ["fails", "is cancelled"])
async def test_another_node_takes_over_from_one_whose_load(cluster: Cluster, how: str) -> None:
    one, other = await cluster.node(), await cluster.node()
    first, second = Slow(), Slow(b"second")
    second.go.set()

    async def fail() -> bytes:
        await first()
        raise KeyError("nothing there")

    async with trio.open_nursery() as nursery:
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as doomed:
                doomed.start_soon(_suppressed, one.cache.get_or_load, "key", fail)
                await first.began.wait()
                got = asked(nursery, other, second)
                await trio.sleep(0.01)
                assert not second.runs
                if how == "fails":
                    first.go.set()
                else:
                    scope.cancel()
    assert got == [b"second"]
    assert await one.cache.get("key") == b"second"


async def _suppressed(call: Callable[..., Any], *arguments: Any) -> None:
    with pytest.raises(KeyError):
        await call(*arguments)


async def test_a_node_that_died_while_it_loaded_is_not_waited_for_long(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(redis, "LOAD_WAIT_SECONDS", 0.1)
    node = await cluster.node()
    cluster.server.command("SET", cluster.name("key"), "?a claim", "PX", 50_000)
    assert await node.cache.get("key") is None
    assert await node.cache.get_or_load("key", answer) == b"loaded"
    assert node.cache.get_nowait("key") == b"loaded"


async def test_who_asks_when_a_load_is_older_than_the_bound_gets_another(cluster: Cluster) -> None:
    node = await cluster.node(max_staleness=10)
    old, new = Slow(b"old"), Slow(b"new")
    new.go.set()
    async with trio.open_nursery() as nursery:
        first = asked(nursery, node, old)
        await old.began.wait()
        node.lifetimes.shift += 11
        age_server(cluster.server, 11)
        second = asked(nursery, node, new)
        await trio.testing.wait_all_tasks_blocked()
        old.go.set()
    assert (first, second) == ([b"old"], [b"new"])


# A server that is not as it should be ---------------------------------------------------------------


async def test_a_busy_server_is_away_until_its_script_ends(
    own_cluster: Callable[..., Cluster],
) -> None:
    cluster = own_cluster("busy-reply-threshold 1")
    one, other = await cluster.node(), await cluster.node()
    await put(one.cache, "key", b"old")
    assert await other.cache.get("key") == b"old"
    with socket.create_connection(("127.0.0.1", cluster.server.port)) as script:
        script.sendall(b"EVAL 'while true do end' 0\r\n")
        while one.client.usable:
            await one.cache.delete("key")
        assert other.cache.get_nowait("key") is None, "it was told"
        assert await other.cache.get_or_load("key", answer) == b"loaded"
        cluster.server.command("SCRIPT", "KILL")
    await one.wait_usable()
    await put(one.cache, "key", b"new")
    await other.wait_usable()
    assert await other.cache.get("key") == b"new"


@pytest.mark.parametrize(
    ("setting", "broken", "whole", "error"),
    [
        ("maxmemory", "1", "0", CacheFullError),
        ("min-replicas-to-write", "1", "0", CacheFrozenError),
    ],
)
async def test_a_server_that_takes_no_values_serves_those_it_has(
    own_cluster: Callable[..., Cluster],
    setting: str,
    broken: str,
    whole: str,
    error: type[Exception],
) -> None:
    cluster = own_cluster("maxmemory-policy noeviction")
    node, other = await cluster.node(), await cluster.node()
    await put(node.cache, "kept", b"1")
    cluster.server.command("CONFIG", "SET", setting, broken)
    await put(node.cache, "key", b"2")
    assert isinstance(node.client.error, error)
    assert await node.cache.get("key") == b"2", "from memory"
    assert await other.cache.get("kept") == b"1"
    assert await node.cache.get_or_load("other", answer) == b"loaded"
    cluster.server.command("CONFIG", "SET", setting, whole)
    while node.client.error is not None:
        await trio.sleep(0.01)
    await put(node.cache, "key", b"3")
    assert await other.cache.get("key") == b"3"


async def test_who_is_cancelled_leaves_nothing_that_others_wait_for(cluster: Cluster) -> None:
    node = await cluster.node()
    with trio.CancelScope() as scope:
        scope.cancel()
        await put(node.cache, "key", b"1")
    assert scope.cancelled_caught
    assert await node.cache.get_or_load("key", answer) in (b"1", b"loaded")
