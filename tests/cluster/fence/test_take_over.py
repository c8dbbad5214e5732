"""Nodes that own things, on a state that they share: one falls silent, and comes back."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from novacron.cluster.fence.core import HEARTBEAT_SECONDS, LEASE_SECONDS, TAKEOVER_MARGIN_SECONDS
from novacron.cluster.fence.heartbeat import FENCED, HEARTBEAT_PREFIX, FailureDetector, Heartbeat
from novacron.cluster.fence.owners import Owner, ResourceOwners, Vacancy
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Listing
from novacron.data_directory import DataDirectory

EXPIRY_SECONDS = int(LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS)


class Node:
    """Its own clock is wherever it was when it was started."""

    def __init__(self, name: str, state: EmbeddedState, clock: list[float], ahead: float) -> None:
        self.name = name
        self.store = StateClient(name, lambda: [state])
        self.fences = 0
        self.removed: set[str] = set()
        self.runs_when_fenced: bool | None = None

        def now() -> float:
            return clock[0] + ahead

        self.heart = Heartbeat(self.store, name, self._fenced, now)
        self.detector = FailureDetector(self.store, name, now, lambda: self.removed)
        self.owners = ResourceOwners(self.store, name, "owner/")
        self.now = now

    def _fenced(self) -> None:
        self.fences += 1
        self.runs_when_fenced = self.runs

    @property
    def runs(self) -> bool:
        """Whether it may run what it owns."""
        return self.heart.lease.seconds_left(self.now()) > 0


class Cluster:
    def __init__(self, state: EmbeddedState) -> None:
        self.clock = [0.0]
        self.nodes = [
            Node(name, state, self.clock, ahead)
            for name, ahead in (("a", 0.0), ("b", 5e5), ("c", -3e4))
        ]

    async def pass_time(self, seconds: float, *beating: Node) -> None:
        """Everybody looks, and *beating* nodes renew."""
        for _ in range(int(seconds / HEARTBEAT_SECONDS)):
            self.clock[0] += HEARTBEAT_SECONDS
            for node in beating:
                await node.heart.send()
            for node in self.nodes:
                await node.detector.poll()


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with opened(tmp_path) as state:
        yield Cluster(state)


@asynccontextmanager
async def opened(root: Path) -> AsyncIterator[EmbeddedState]:
    state = EmbeddedState(root / "state.db", DataDirectory(root))
    await state.open()
    yield state
    await state.close()


async def test_what_a_lost_node_owned_is_taken_once_and_it_learns_of_that(cluster: Cluster) -> None:
    a, b, c = cluster.nodes
    await cluster.pass_time(2 * HEARTBEAT_SECONDS, a, b, c)
    token = await a.owners.claim("web")
    assert token is not None
    assert await b.owners.claim("web") is None
    assert a.runs
    while a.runs:
        assert b.detector.failed_nodes() == frozenset()
        assert await b.detector.fence("a") is None
        await cluster.pass_time(HEARTBEAT_SECONDS, b, c)
    await cluster.pass_time(LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS, b, c)
    assert b.detector.failed_nodes() == c.detector.failed_nodes() == {"a"}
    fence = await b.detector.fence("a")
    assert fence is not None
    owner = await b.owners.find("web")
    assert owner == Owner("a", token)
    taken = await b.owners.take_over({"web": Vacancy(owner, fence)})
    assert taken is not None
    assert taken > token
    assert await c.owners.take_over({"web": Vacancy(owner, fence)}) is None

    # It comes back: it hears that it was fenced before it has a term again.
    assert (a.fences, a.runs) == (0, False)
    await a.heart.send()
    assert (a.fences, a.runs_when_fenced, a.runs) == (1, False, True)
    assert await a.owners.find("web") == Owner("b", taken)
    assert not await a.owners.release("web", token)
    # What was not taken before is its own still.
    assert await a.owners.claim("db") is not None
    found = await a.owners.find("db")
    assert found is not None
    assert await b.owners.take_over({"db": Vacancy(found, fence)}) is None


async def test_more_than_half_that_fall_silent_are_left_alone(cluster: Cluster) -> None:
    a, b, c = cluster.nodes
    await cluster.pass_time(2 * HEARTBEAT_SECONDS, a, b, c)
    await cluster.pass_time(3 * LEASE_SECONDS, a)
    assert a.detector.failed_nodes() == frozenset()
    assert await a.detector.fence("b") is None


async def test_a_node_that_does_not_reach_the_state_stops_in_time(tmp_path: Path) -> None:
    async with opened(tmp_path) as state:
        cluster = Cluster(state)
        a = cluster.nodes[0]
        await a.heart.send()
        state.frozen = True
        while a.runs:
            assert cluster.clock[0] < LEASE_SECONDS
            cluster.clock[0] += HEARTBEAT_SECONDS
            # Its own clock decides, however long the attempt took.
        state.frozen = False
        await a.heart.send()
        assert a.runs
        assert a.fences == 0


async def test_a_heartbeat_without_an_answer_ends_nothing(cluster: Cluster) -> None:
    a = cluster.nodes[0]
    await a.heart.send()
    commit = a.store.commit

    async def lose_answer(*arguments: object, **named: object) -> None:
        await commit(*arguments, **named)  # type: ignore[arg-type]
        raise StateUnavailableError("no answer")

    a.store.commit = lose_answer  # type: ignore[assignment, method-assign]
    with pytest.raises(StateUnavailableError):
        await a.heart.send()
    a.store.commit = commit  # type: ignore[method-assign]
    before = a.heart.lease.seconds_left(0.0)
    cluster.clock[0] += HEARTBEAT_SECONDS
    await a.heart.send()
    assert a.heart.lease.seconds_left(0.0) == before + HEARTBEAT_SECONDS
    assert a.fences == 0


async def test_a_removed_node_does_not_put_the_next_loss_in_doubt(tmp_path: Path) -> None:
    async with opened(tmp_path) as state:
        cluster = Cluster(state)
        cluster.nodes.append(Node("reinstalled", state, cluster.clock, 0.0))
        a, b, c, reinstalled = cluster.nodes
        await cluster.pass_time(2 * HEARTBEAT_SECONDS, a, b, c, reinstalled)
        a.removed.add("c")
        assert await a.detector.fence("c", confirmed=True) is None, "its lease is not over"
        await cluster.pass_time(2 * LEASE_SECONDS, a, reinstalled)
        assert reinstalled.detector.unconfirmed_nodes() == {"b", "c"}
        assert a.detector.failed_nodes() == {"b", "c"}


@pytest.mark.parametrize(("count", "seconds"), [(3, 0.2), (50, 0.5)])
async def test_the_polls_before_a_lease_ends_are_fewer_in_a_large_cluster(
    tmp_path: Path, count: int, seconds: float
) -> None:
    async with opened(tmp_path) as state:
        clock = [0.0]
        nodes = [Node(str(number), state, clock, 0.0) for number in range(count)]
        for node in nodes:
            await node.heart.send()
        for second in range(EXPIRY_SECONDS):
            clock[0] = second
            await nodes[0].detector.poll()
        assert nodes[0].detector.next_poll_delay() == seconds
        clock[0] += 0.9
        assert nodes[0].detector.next_poll_delay() == pytest.approx(0.1)


class Watched:
    """Twelve nodes with heartbeats. The first polls every second, and counts what it reads."""

    def __init__(self, state: EmbeddedState) -> None:
        self.clock = [0.0]
        self.nodes = [Node(str(number), state, self.clock, 0.0) for number in range(12)]
        self.detector = self.nodes[0].detector
        self.listed: list[int] = []
        list_entries = self.nodes[0].store._list

        async def count_entries(*arguments: Any, **options: Any) -> Listing:
            listing = await list_entries(*arguments, **options)
            self.listed.append(len(listing.entries))
            return listing

        self.nodes[0].store._list = count_entries  # type: ignore[method-assign]

    async def pass_seconds(self, seconds: int, beating: list[Node]) -> None:
        for _ in range(seconds):
            self.clock[0] += 1
            for node in beating if self.clock[0] % 2 == 0 else ():
                await node.heart.send()
            await self.detector.poll()


@pytest.fixture
async def watched(tmp_path: Path) -> AsyncIterator[Watched]:
    async with opened(tmp_path) as state:
        watched = Watched(state)
        await watched.pass_seconds(8, watched.nodes)
        watched.listed.clear()
        yield watched


async def test_a_poll_reads_no_heartbeat_of_a_live_node_and_misses_a_dead_one_as_soon(
    watched: Watched,
) -> None:
    *living, dead = nodes = watched.nodes
    await watched.pass_seconds(4, nodes)
    assert watched.listed == [0] * 4
    await watched.pass_seconds(EXPIRY_SECONDS - 1, living)
    assert not watched.detector.failed_nodes()
    await watched.pass_seconds(1, living)
    assert watched.detector.failed_nodes() == {dead.name}
    assert watched.listed.count(len(nodes)) == 1
    await watched.pass_seconds(2, nodes)
    assert not watched.detector.failed_nodes()


async def test_heartbeats_that_are_a_little_late_cost_no_second_read(watched: Watched) -> None:
    for late in watched.nodes[1:4]:
        await watched.pass_seconds(4, [node for node in watched.nodes if node is not late])
        await watched.pass_seconds(2, watched.nodes)
    assert len(watched.listed) == 18
    assert set(watched.listed) == {0, 1}


async def test_a_gap_that_ends_during_a_poll_is_followed_by_a_full_listing(
    watched: Watched, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The wait for stragglers begins with every heartbeat."""
    list_unchanged = watched.nodes[0].store.list_unchanged

    async def take_a_second(*arguments: Any, **options: Any) -> Listing:
        watched.clock[0] += 1
        return await list_unchanged(*arguments, **options)

    monkeypatch.setattr(watched.nodes[0].store, "list_unchanged", take_a_second)
    watched.clock[0] += 4.5
    for node in watched.nodes:
        await node.heart.send()
    await watched.detector.poll()
    assert watched.listed == [0, len(watched.nodes)]


async def test_the_next_poll_finds_the_fence_of_another_node(watched: Watched) -> None:
    *living, dead = watched.nodes
    await watched.pass_seconds(EXPIRY_SECONDS - 3, living)
    await living[1].store.put(HEARTBEAT_PREFIX + dead.name, FENCED)
    await watched.pass_seconds(1, living)
    watched.listed.clear()
    for _ in range(6):
        assert watched.detector.failed_nodes() == {dead.name}
        await watched.pass_seconds(1, living)
    assert len(watched.listed) == 6
    assert watched.listed[-1] == 1


async def test_a_node_that_joins_and_dies_between_full_listings_fails(watched: Watched) -> None:
    joined = Heartbeat(watched.nodes[1].store, "joined", lambda: None)
    await joined.send()
    await watched.pass_seconds(EXPIRY_SECONDS + 1, watched.nodes)
    assert watched.detector.failed_nodes() == {"joined"}
