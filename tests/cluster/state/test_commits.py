"""Each commit applies once, even if requests and responses are lost or late."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import Commit, Outcome, Ticket
from novacron.cluster.state.errors import (
    StateError,
    StateInvalidError,
    StateUnavailableError,
    StateUnknownError,
)
from novacron.cluster.state.store import Delete, Expect, Put, Revision
from novacron.data_directory import DataDirectory
from tests.waiting import DEADLINE


class Faulty:
    """An endpoint that loses requests and responses, and delivers some requests late."""

    name = "a bad line"

    def __init__(self, state: EmbeddedState, chance: random.Random) -> None:
        self._state = state
        self._chance = chance
        self._late: list[tuple[Ticket, Sequence[Commit]]] = []
        self.groups: list[int] = []
        self.open = trio.Event()
        self.open.set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._state, name)

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        await self.open.wait()
        self.groups.append(len(commits))
        kind = self._chance.choice(("well", "well", "lost", "unanswered", "late"))
        if kind == "late":
            self._late.append((ticket, commits))
        if kind in ("lost", "late"):
            raise StateUnknownError(self.name)
        outcome = await self._state.apply(ticket, commits)
        while self._late and self._chance.random() < 0.5:
            await self._state.apply(*self._late.pop())
        if kind == "unanswered":
            raise StateUnknownError(self.name)
        return outcome


@pytest.fixture
async def state(tmp_path: Path) -> AsyncIterator[EmbeddedState]:
    found = EmbeddedState(tmp_path / "state.db", DataDirectory(tmp_path))
    await found.open()
    yield found
    await found.close()


async def test_each_commit_applies_once_despite_lost_and_late_messages(
    state: EmbeddedState,
) -> None:
    seed = random.SystemRandom().randrange(10**6)
    print(f"seed {seed}")
    line = Faulty(state, random.Random(seed))
    made: dict[str, int] = {"one": 0, "two": 0}

    async def count(store: StateClient, key: str) -> None:
        for _ in range(12):
            entry = await store.get(key)
            value = int(entry.value) if entry is not None else 0
            expected = [Expect(key, None if entry is None else entry.revision)]
            if await store.commit(expected, [Put(key, str(value + 1).encode())], within=DEADLINE):
                made[key] += 1

    async def write(store: StateClient, key: str) -> None:
        for number in range(12):
            await store.put(key, str(number).encode(), within=DEADLINE)

    begin = (await StateClient("reader", lambda: [state]).list("")).revision
    async with trio.open_nursery() as nursery:
        for name in ("a", "b"):
            store = StateClient(name, lambda: [line])
            for key in ("one", "one", "two"):
                nursery.start_soon(count, store, key)
            nursery.start_soon(write, store, f"written/{name}")
    for key, times in made.items():
        found, _ = await state.get(key, eventual=False)
        assert found is not None
        assert int(found.value) == times
    for name in ("a", "b"):
        changes, _ = await state.changes(f"written/{name}", begin)
        assert [change.value for change in changes] == [str(n).encode() for n in range(12)]


async def test_waiting_commits_share_a_batch_unless_their_keys_overlap(
    state: EmbeddedState,
) -> None:
    line = Faulty(state, random.Random(0))
    line._chance.choice = lambda kinds: "well"  # type: ignore[assignment, method-assign]
    store = StateClient("a", lambda: [line])
    await store.put("first", b"")
    line.groups.clear()
    async with trio.open_nursery() as nursery:
        for number in range(30):
            nursery.start_soon(store.put, f"k{number}", b"v")
        for _ in range(3):
            nursery.start_soon(store.delete, "same")
    assert max(line.groups) > 20
    assert len(line.groups) >= 3
    assert len((await store.list("k")).entries) == 30


async def test_waiting_commits_succeed_after_the_caller_that_sends_the_batch_times_out(
    state: EmbeddedState,
) -> None:
    line = Faulty(state, random.Random(0))
    line._chance.choice = lambda kinds: "well"  # type: ignore[assignment, method-assign]
    line.open = trio.Event()
    store = StateClient("a", lambda: [line])
    told: list[object] = []

    async def put(key: str, within: float) -> None:
        try:
            told.append((key, (await store.put(key, b"v", within=within)).epoch > 0))
        except (StateUnavailableError, StateUnknownError) as exc:
            told.append((key, type(exc)))

    async with trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(put, f"k{number}", 0.2 if number == 0 else 60)
        while not told:
            await trio.sleep(0.01)
        line.open.set()
    assert sorted(told, key=str)[1:] == [("k1", True), ("k2", True), ("k3", True)]
    assert told[0] in (("k0", StateUnknownError), ("k0", StateUnavailableError))


async def test_a_permanent_refusal_reaches_every_caller_in_the_batch(state: EmbeddedState) -> None:
    class Refusing(Faulty):
        async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
            raise StateInvalidError("too large")

    store = StateClient("a", lambda: [Refusing(state, random.Random(0))])

    async def refused(key: str) -> None:
        with pytest.raises(StateInvalidError, match="too large"):
            await store.commit([], [Delete(key)])

    async with trio.open_nursery() as nursery:
        for number in range(5):
            nursery.start_soon(refused, f"k{number}")


class Gated:
    """An endpoint that applies each batch when it is open, and remembers the values."""

    name = "a slow voter"

    def __init__(self) -> None:
        self.open = trio.Event()
        self.applied: list[bytes] = []

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        await self.open.wait()
        self.applied += [one.changes[0].value for one in commits]  # type: ignore[union-attr]
        return Outcome(Revision(1, len(self.applied)), (True,) * len(commits))


@pytest.mark.parametrize("endpoint", ["silent", "missing"])
async def test_a_commit_whose_batch_others_still_send_is_not_reported_as_unapplied(
    autojump_clock: trio.testing.MockClock, endpoint: str
) -> None:
    voter = Gated()
    store = StateClient("a", lambda: [voter] if endpoint == "silent" or voter.open.is_set() else [])

    async def give_up() -> None:
        with pytest.raises(StateUnknownError):
            await store.put("hasty", b"hasty", within=0.2)
        voter.open.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(store.put, "patient", b"patient", within=DEADLINE))
        nursery.start_soon(give_up)
    assert b"hasty" in voter.applied


async def errors_of_puts(store: StateClient, seconds: Sequence[float]) -> dict[bytes, StateError]:
    """Put one key with each timeout at once, so that a task may send only another one's commit."""
    errors = {}

    async def put(value: bytes, within: float) -> None:
        try:
            await store.put("key", value, within=within)
        except StateError as exc:
            errors[value] = exc

    async with trio.open_nursery() as nursery:
        for number, within in enumerate(seconds):
            nursery.start_soon(put, b"%d" % number, within)
    return errors


ORDERS = 200
"""Trio runs tasks that are ready together in either order."""


async def test_a_commit_that_only_another_task_sends_is_not_reported_as_unapplied(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def open_soon(voter: Gated) -> None:
        await trio.sleep(0.2)
        voter.open.set()

    for _ in range(ORDERS):
        voter = Gated()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(open_soon, voter)
            errors = await errors_of_puts(StateClient("a", lambda one=voter: [one]), (0.1, 5))
        assert b"0" not in voter.applied or isinstance(errors[b"0"], StateUnknownError)


async def test_commits_go_on_after_tasks_have_given_up_on_the_batches_of_others(
    autojump_clock: trio.testing.MockClock,
) -> None:
    chance = random.Random(0)
    for _ in range(ORDERS):
        voter = Gated()
        store = StateClient("a", lambda one=voter: [one])
        await errors_of_puts(store, [chance.uniform(0.1, 0.5) for _ in range(8)])
        voter.open.set()
        await store.put("key", b"later")
