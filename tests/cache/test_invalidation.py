"""Nodes tell each other what they have changed, over real sessions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import pytest
import trio

from novacron.cache import Cache, invalidation
from novacron.cache.invalidation import CHANGED
from novacron.config.schema import CacheSettings
from novacron.errors import NetworkError
from novacron.protocol.frames import encode_payload
from tests.cache.redis_nodes import deadline
from tests.network.conftest import Node, authority, certificates, make_node
from tests.waiting import DEADLINE, until

__all__ = ["authority", "certificates", "make_node"]


class Member:
    """A node's network and, unless it is of an earlier release, its cache."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.cache = Cache(cast(Any, None), CacheSettings(), node.network)

    async def filled(self, *keys: str) -> None:
        for key in keys:
            self.cache.store._store_entry(key, b"old", float("inf"))

    def has(self, key: str) -> bool:
        return self.cache.store.get_nowait(key) is not None


@pytest.fixture
def start(make_node: Callable[..., Node], nursery: trio.Nursery) -> Callable[..., Any]:
    """Starts one that knows the others by the first alone."""
    nursery.start_soon(deadline)
    first: list[Node] = []

    async def make(number: int, *, with_cache: bool = True) -> Member:
        seeds = tuple(each.address for each in first)
        member = Member(make_node(number, seeds=seeds))
        await member.node.start(nursery)
        first[:] = first or [member.node]
        if with_cache:
            await member.cache.initialize(nursery)
        return member

    return make


async def all_known(*members: Member) -> None:
    for member in members:
        await until(lambda member=member: len(member.node.network.nodes()) == len(members))


async def test_every_node_hears_of_a_change_also_one_without_a_session(
    start: Callable[..., Any],
) -> None:
    members = [await start(number) for number in (1, 2, 3)]
    await all_known(*members)
    heard: list[str | None] = []
    for member in members:
        await member.filled("key", "other")
    members[1].cache.store.watch(heard.append)
    await members[2].cache.store.delete("key")
    await until(lambda: not any(each.has("key") for each in members[:2]))
    assert members[0].has("other")
    assert heard == ["key"]


async def test_a_node_of_an_earlier_release_is_no_obstacle(start: Callable[..., Any]) -> None:
    one, other, _ = await start(1), await start(2), await start(3, with_cache=False)
    await until(lambda: len(one.node.network.nodes()) == 3)
    for _ in range(3):
        await other.filled("key")
        await one.cache.store.delete("key")
        await until(lambda: not other.has("key"))
    await until(lambda: not one.cache._invalidations._pending)


async def test_of_too_many_changes_it_is_said_that_any_key_may_have_changed(
    start: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(invalidation, "MAX_KEYS", 3)
    one, other = await start(1), await start(2)
    await all_known(one, other)
    await other.filled("key")
    for number in range(5):
        await one.cache.store.delete(str(number))
    await until(lambda: not other.has("key"))


@pytest.mark.parametrize("body", [b"", b"\xff", encode_payload({"keys": [1]}), encode_payload(7)])
async def test_what_cannot_be_read_is_refused_and_harmless(
    start: Callable[..., Any], body: bytes
) -> None:
    one, other = await start(1), await start(2)
    await other.filled("key")
    session = await one.node.network.reach(other.node.address)
    with pytest.raises(NetworkError):
        await session.request(CHANGED, body, within=DEADLINE)
    assert other.has("key")
