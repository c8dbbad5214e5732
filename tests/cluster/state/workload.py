"""Clients that change and read a few keys at once, and write down what they were told."""

from __future__ import annotations

import itertools
import random
from collections import defaultdict
from collections.abc import Callable

import trio

from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.cluster.state.store import Change, Expect, Put, Revision, StateStore
from tests.cluster.state.linearizability import Call, is_linearizable
from tests.waiting import DEADLINE

KEYS = 4
TURN = 1000
"""Answers after which a new key replaces the oldest: the time to check one grows faster than its history."""


class Workload:
    def __init__(self, at: str, seed: int) -> None:
        self.at = at
        self.random = random.Random(seed)
        self.calls: dict[str, list[Call]] = defaultdict(list)
        self.made: dict[tuple[Revision, str], str] = {}
        """Every change that was confirmed, and its value."""
        self.seen: list[Change] = []
        self.answered = 0
        self._values = itertools.count(1)

    async def run(self, stores: list[StateStore], until: Callable[[], bool]) -> None:
        """Have a client of each of *stores* go on until *until* says so, and one watch it all."""
        begin = (await stores[0].list(self.at)).revision
        async with trio.open_nursery() as watching:
            watching.start_soon(self._watch, stores[-1], begin)
            async with trio.open_nursery() as nursery:
                for store in stores:
                    nursery.start_soon(self._client, store, until)
            last = await stores[0].put(f"{self.at}end", b"")
            with trio.fail_after(DEADLINE):
                while not self.seen or self.seen[-1].revision < last:
                    await trio.sleep(0.01)
            watching.cancel_scope.cancel()
        for key in self.calls:
            await self._read(stores[0], key, within=60.0)

    async def _client(self, store: StateStore, until: Callable[[], bool]) -> None:
        while not until():
            key = f"{self.at}{self.answered // TURN + self.random.randrange(KEYS)}"
            kind = self.random.choice(("read", "write", "swap"))
            try:
                await getattr(self, f"_{kind}")(store, key)
                self.answered += 1
            except (StateUnavailableError, StateUnknownError):
                # What was begun stands there without an end.
                continue

    async def _read(self, store: StateStore, key: str, within: float = 3.0) -> None:
        call = Call("read", trio.current_time())
        entry = await store.get(key, within=within)
        # One without an answer says nothing.
        self.calls[key].append(call)
        call.found = None if entry is None else entry.value
        call.end = trio.current_time()

    async def _write(self, store: StateStore, key: str) -> None:
        value = str(next(self._values)).encode()
        call = Call("write", trio.current_time(), value=value)
        self.calls[key].append(call)
        revision = await store.put(key, value, within=3.0)
        call.end = trio.current_time()
        self.made[revision, key] = value.decode()

    async def _swap(self, store: StateStore, key: str) -> None:
        entry = await store.get(key, within=3.0)
        value = str(next(self._values)).encode()
        expected = None if entry is None else entry.value
        call = Call("swap", trio.current_time(), expected=expected, value=value)
        self.calls[key].append(call)
        found = Expect(key, None if entry is None else entry.revision)
        revision = await store.commit([found], [Put(key, value)], within=3.0)
        call.done = revision is not None
        call.end = trio.current_time()
        if revision is not None:
            self.made[revision, key] = value.decode()

    async def _watch(self, store: StateStore, begin: Revision) -> None:
        async with store.watch(self.at, begin) as watch:
            while True:
                try:
                    self.seen.extend(await watch.next())
                except StateUnavailableError:
                    continue

    def check(self) -> None:
        """Every history is one of a register, and the watch has missed and doubled nothing."""
        for key, calls in self.calls.items():
            assert is_linearizable(calls), f"{key} was no register"
        revisions = [change.revision for change in self.seen]
        assert revisions == sorted(revisions)
        told = {
            (change.revision, change.key): (change.value or b"").decode() for change in self.seen
        }
        assert len(told) == len(self.seen)
        assert {place: told.get(place) for place in self.made} == self.made
