"""Which path carries etcd's connections while links fail and return, in simulated time."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from novacron.cluster.state.voters.networks.choice import (
    ANSWER_SECONDS,
    PING_INTERVAL_SECONDS,
    STEADY_SECONDS,
    PathChoice,
    PathName,
)

ELECTION_SECONDS = 0.9
ROUND_TRIP_SECONDS = 0.001


class World:
    """Two links that die silently, and an etcd that keeps one connection to a member."""

    def __init__(self, *dead: PathName) -> None:
        self.dead = set(dead)
        self.relay_reaches_etcd = True
        self.used: list[PathName] = []
        """The path of each of etcd's connections so far."""
        self._paths: dict[trio.abc.Stream, PathName] = {}

    async def open(self, path: PathName) -> trio.abc.Stream | None:
        if path in self.dead:
            await trio.sleep_forever()
        await trio.sleep(ROUND_TRIP_SECONDS)
        if path == "second" and not self.relay_reaches_etcd:
            return None
        stream, _ = trio.testing.memory_stream_pair()
        self._paths[stream] = path
        return stream

    async def answers(self, path: PathName) -> bool:
        is_dead = path in self.dead
        await trio.sleep(ANSWER_SECONDS if is_dead else ROUND_TRIP_SECONDS)
        return not is_dead

    async def use(self, stream: trio.abc.Stream) -> None:
        self.used.append(self._paths[stream])
        await trio.sleep_forever()


@asynccontextmanager
async def running(*dead: PathName) -> AsyncIterator[World]:
    world = World(*dead)
    choice = PathChoice(world)

    async def follow() -> None:
        while True:
            await choice.follow_paths()
            await trio.sleep(PING_INTERVAL_SECONDS)

    async def dial() -> None:
        while True:
            await choice.carry(world.use)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        nursery.start_soon(dial)
        await trio.sleep(1)
        yield world
        nursery.cancel_scope.cancel()


async def test_losing_the_first_link_closes_no_connection(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with running() as world:
        world.dead.add("first")
        await trio.sleep(60)
        assert world.used == ["second"]


@pytest.mark.parametrize("phase", [0.0, 0.01, 0.1, 0.19])
async def test_etcd_leaves_a_dead_second_link_before_an_election(
    phase: float, autojump_clock: trio.testing.MockClock
) -> None:
    async with running() as world:
        await trio.sleep(phase)
        world.dead.add("second")
        await trio.sleep(ELECTION_SECONDS)
        assert world.used == ["second", "first"]


@pytest.mark.parametrize(("dead", "living"), [("first", "second"), ("second", "first")])
async def test_a_start_finds_the_living_link(
    dead: PathName, living: PathName, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(dead) as world:
        assert world.used == [living]


async def test_connections_stay_while_neither_path_answers(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with running() as world:
        world.dead = {"first", "second"}
        await trio.sleep(60)
        assert world.used == ["second"]


async def test_a_flapping_second_link_is_used_again_only_once_it_is_steady(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with running("second") as world:
        for _ in range(5):
            world.dead.clear()
            await trio.sleep(STEADY_SECONDS - 1)
            world.dead.add("second")
            await trio.sleep(1)
        assert world.used == ["first"]
        world.dead.clear()
        await trio.sleep(STEADY_SECONDS + 2)
        assert world.used == ["first", "second"]


async def test_a_second_link_that_has_just_returned_replaces_a_dead_first_one(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with running("second") as world:
        world.dead.clear()
        await trio.sleep(2)
        world.dead.add("first")
        await trio.sleep(ELECTION_SECONDS)
        assert world.used == ["first", "second"]


async def test_a_relay_that_only_answers_pings_takes_no_connection_from_the_first_path(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with running("second") as world:
        world.relay_reaches_etcd = False
        world.dead.clear()
        await trio.sleep(4 * STEADY_SECONDS)
        assert world.used == ["first"]


async def test_a_connection_that_fell_back_to_the_first_path_is_watched(
    autojump_clock: trio.testing.MockClock,
) -> None:
    world = World()
    world.relay_reaches_etcd = False
    choice = PathChoice(world)
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(choice.carry, world.use)
            await trio.sleep(1)
            assert world.used == ["first"]
            world.relay_reaches_etcd, world.dead = True, {"first"}
            await choice.follow_paths()


async def test_a_dial_gives_up_when_both_links_are_dead(
    autojump_clock: trio.testing.MockClock,
) -> None:
    world = World("first", "second")
    assert not await PathChoice(world).carry(world.use)
