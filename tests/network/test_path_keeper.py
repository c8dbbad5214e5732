"""One node among a hundred on two networks, in simulated time: what it probes, dials and reports."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from novacron.network.errors import ConnectError
from novacron.network.members import Member, Members
from novacron.network.metrics import PATHS_DOWN
from novacron.network.multipath_stream import MultipathStream
from novacron.network.path_keeper import SWEEP_SECONDS, PathKeeper, choose_watched
from novacron.network.path_outages import GRACE_SECONDS, PathOutages
from novacron.network.paths import Path, Paths
from novacron.network.registry import SessionRegistry
from novacron.protocol.multipath import STEADY_SECONDS, PathName
from novacron.protocol.states import Role, State
from tests.network.authority import node_id
from tests.network.memory import MemoryStream


class CuttableStream(MemoryStream):
    """What is sent during a cut vanishes, and so does the connection's end."""

    world: World
    key: tuple[PathName, str]
    local_host = "10.2.0.0"

    async def send_all(self, data: bytes) -> None:
        self.world.records += 1
        if self.key not in self.world.cuts:
            await super().send_all(data)

    async def aclose(self) -> None:
        if self.key not in self.world.cuts:
            await super().aclose()


class Session(SimpleNamespace):
    __hash__ = object.__hash__  # type: ignore[assignment]


class World:
    """Node 0, which has dialled all the others. They only answer."""

    def __init__(self, count: int, nursery: trio.Nursery) -> None:
        self.cuts: set[tuple[PathName, str]] = set()
        self.records = 0
        self.dials: Counter[str] = Counter()
        self.ids = [node_id(number) for number in range(1, count)]
        self.registry = SessionRegistry()
        members = Members(Member(node_id(0), "n0", "10.1.0.0:7401", 1, "10.2.0.0"), self.registry)
        self.paths = Paths(members, self.registry, "10.1.0.0")
        self.outages = PathOutages(members, self.paths, lambda: "")
        self.far: dict[str, MultipathStream] = {}
        for number, id in enumerate(self.ids, 1):
            row = Member(id, f"n{number:02}", f"10.1.0.{number}:7401", 1, f"10.2.0.{number}")
            members.merge_row(row._asdict() | {"seen_seconds": 0}, first_hand=True)
            near, far = self._cable("first", id)
            multipath = MultipathStream(b"", near, nursery, self.paths.note_change)
            self.far[id] = MultipathStream(b"", far, nursery, lambda: None)
            self.far[id].probe_every(3600)
            multipath.attach("first", near)
            self.far[id].attach("first", far)
            session = Session(node_id=id, boot_id="", role=Role.INITIATOR, multipath=multipath)
            session.outcome, session.protocol = None, SimpleNamespace(state=State.OPEN)
            self.registry.add(cast(Any, session))
        keeper = PathKeeper(node_id(0), self.paths, self.registry, self.outages, self._join, tuple)
        nursery.start_soon(keeper.run)

    def _cable(self, name: PathName, id: str) -> list[Any]:
        there, back = (trio.open_memory_channel[bytes](64) for _ in range(2))
        address = f"10.{1 if name == 'first' else 2}.0.{self.ids.index(id) + 1}:7401"
        ends = [
            CuttableStream(there[0], back[1], address, b""),
            CuttableStream(back[0], there[1], "", b""),
        ]
        for end in ends:
            end.world, end.key = self, (name, id)
        return ends

    async def _join(self, session: Any, path: Path) -> None:
        self.dials[session.node_id] += 1
        if (path.name, session.node_id) in self.cuts:
            await trio.sleep(2)
            raise ConnectError("cannot connect", why="timed out")
        near, far = self._cable(path.name, session.node_id)
        session.multipath.attach(path.name, near)
        self.far[session.node_id].attach(path.name, far)

    def down(self, name: PathName) -> list[str]:
        return [
            id
            for id in self.ids
            if any(path.name == name and not path.is_up for path in self.paths.to(id))
        ]


@asynccontextmanager
async def running(count: int) -> AsyncIterator[World]:
    async with trio.open_nursery() as nursery:
        world = World(count, nursery)
        await trio.sleep(SWEEP_SECONDS + 1)
        assert world.down("first") == world.down("second") == []
        world.dials.clear()
        yield world
        for session in world.registry.all():
            world.registry.remove(session)
        nursery.cancel_scope.cancel()
    assert PATHS_DOWN.values == {}


def test_a_node_watches_its_neighbours_and_a_voter_also_the_voters() -> None:
    assert choose_watched("c", "abde", ()) == set("abde")
    assert choose_watched("a", "bcdefgh", ()) == set("bcgh")
    assert choose_watched("a", "bcdefgh", "ez") == set("bcegh")
    assert choose_watched("a", (), "b") == set()


async def test_idle_paths_cost_no_more_among_a_hundred_nodes_than_among_six(
    autojump_clock: MockClock,
) -> None:
    records = []
    for count in (6, 100):
        async with running(count) as world:
            world.records = 0
            await trio.sleep(50)
            records.append(world.records)
    assert 0 < records[1] < 1.1 * records[0]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["first", "second"])
async def test_a_dead_switch_is_found_towards_all_nodes_at_once_and_reported_until_it_is_back(
    autojump_clock: MockClock,
    name: PathName,
) -> None:
    async with running(100) as world:
        world.cuts |= {(name, id) for id in world.ids}
        await trio.sleep(3)
        assert world.down(name) == world.ids
        await trio.sleep(GRACE_SECONDS + 1.2)
        nodes = "n01, n02, n03, n04, n05, n06, n07, n08 and 91 more"
        assert PATHS_DOWN.values == {(name, nodes): 99}
        assert world.outages.problems() == [f"the {name} network is down towards {nodes}"]
        world.dials.clear()
        await trio.sleep(30)
        assert world.dials.total() < 30 * 6
        world.cuts.clear()
        await trio.sleep(3 + STEADY_SECONDS + 2)
        assert (world.down(name), PATHS_DOWN.values, world.outages.problems()) == ([], {}, [])


async def test_a_fault_between_two_nodes_that_do_not_watch_each_other_is_found_too(
    autojump_clock: MockClock,
) -> None:
    async with running(20) as world:
        world.cuts.add(("second", world.ids[9]))
        await trio.sleep(10 + GRACE_SECONDS + 1)
        assert PATHS_DOWN.values == {("second", "n10"): 1}


@pytest.mark.parametrize("seconds_between", [0, 2])
async def test_a_node_that_is_down_on_both_paths_is_no_network_outage(
    autojump_clock: MockClock, seconds_between: int
) -> None:
    async with running(3) as world:
        world.cuts.add(("first", world.ids[0]))
        await trio.sleep(seconds_between)
        world.cuts.add(("second", world.ids[0]))
        for _ in range(40):
            await trio.sleep(0.5)
            assert world.outages.problems() == []


async def test_data_passes_when_one_network_returns_just_as_the_other_fails(
    autojump_clock: MockClock,
) -> None:
    async with running(100) as world:
        id = world.ids[60]
        stream = cast(Any, world.registry.find(id)).multipath
        world.cuts = {("first", one) for one in world.ids}
        await trio.sleep(10)
        world.cuts = {("second", one) for one in world.ids}
        await world.far[id].send_all(b"heartbeat")
        with trio.fail_after(4):
            assert await stream.receive_some() == b"heartbeat"
