"""etcd's members are killed and paused while clients work: no answer may be wrong, and nothing lost."""

from __future__ import annotations

import contextlib
import os
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from bench.servers.etcd import EtcdCluster, EtcdMember
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Change, StateStore, Watch
from tests.cluster.state.linearizability import Call, is_linearizable
from tests.cluster.state.stores import etcd_store
from tests.cluster.state.workload import Workload
from tests.sampling import EVERY
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow

FAULTS = 3 * int(os.environ.get("KILLS", "1"))
"""Two in three are kills."""
ANSWERS = 700 if EVERY else 30
"""Between two faults."""
CLIENTS = 6


@asynccontextmanager
async def clients(etcd: EtcdCluster, count: int) -> AsyncIterator[list[StateStore]]:
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(etcd_store(etcd)) for _ in range(count)]


@pytest.mark.timeout(1200 + 30 * FAULTS)
async def test_no_answer_is_wrong_while_members_are_killed_and_paused() -> None:
    seed = random.SystemRandom().randrange(10**6)
    chance = random.Random(seed)
    work = Workload("k/", seed)
    over = trio.Event()

    async def harm(etcd: EtcdCluster) -> None:
        for number in range(FAULTS):
            member: EtcdMember = (
                await trio.to_thread.run_sync(etcd.leader)
                if chance.random() < 0.7
                else chance.choice(etcd.members)
            )
            if number % 3 == 1:
                member.pause()
                await trio.sleep(chance.uniform(1.2, 2.5))
                member.resume()
            else:
                member.kill()
                await trio.sleep(chance.uniform(0.2, 1.0))
                member.start()
            before = work.answered
            while work.answered < before + ANSWERS:
                await trio.sleep(0.01)
        over.set()

    with EtcdCluster(3) as etcd:
        async with clients(etcd, CLIENTS) as stores, trio.open_nursery() as nursery:
            nursery.start_soon(harm, etcd)
            await work.run(stores, over.is_set)
    print(f"seed {seed}: {work.answered} answers, {len(work.made)} changes, {FAULTS} faults")
    work.check()


async def test_without_a_majority_nothing_is_answered_but_what_may_be_old(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("novacron.cluster.state.client.WATCH_OPEN_TIMEOUT_SECONDS", 0.5)
    with EtcdCluster(3) as etcd:
        async with etcd_store(etcd) as store, store.watch("a", await store.put("a", b"1")) as watch:
            for member in etcd.members[1:]:
                member.kill()
            # A member that lost the majority would go on watching in silence.
            with pytest.raises(StateUnavailableError, match="cannot watch"):
                await watch.next()
            with pytest.raises(StateUnavailableError):
                await store.get("a", within=2.0)
            entry = await store.get("a", "eventual")
            assert entry is not None
            assert entry.value == b"1"
            etcd.members[1].start()
            revision = await store.put("a", b"2", within=DEADLINE)
            while (change := (await _next(watch))[0]).revision < revision:
                pass
            assert change.value == b"2"


async def _next(watch: Watch) -> Sequence[Change]:
    while True:
        with contextlib.suppress(StateUnavailableError):
            return await watch.next()


def _calls(*told: tuple[object, ...]) -> list[Call]:
    made = []
    for kind, start, end, value, *more in told:
        call = Call(kind, start, end)  # type: ignore[arg-type]
        if kind == "read":
            call.found = value
        else:
            call.value = value
        if kind == "swap":
            call.expected, call.done = more
        made.append(call)
    return made


INF = float("inf")


@pytest.mark.parametrize(
    ("right", "told"),
    [
        (True, [("write", 0, 1, 1), ("read", 2, 3, 1)]),
        (False, [("write", 0, 1, 1), ("read", 2, 3, None)]),
        (True, [("write", 0, 5, 1), ("read", 1, 2, 1), ("read", 3, 4, 1)]),
        (False, [("write", 0, 5, 1), ("read", 1, 2, 1), ("read", 3, 4, None)]),
        (True, [("write", 0, INF, 1), ("read", 1, 2, None), ("read", 3, 4, 1)]),
        (False, [("write", 0, 1, 1), ("write", 2, 3, 2), ("read", 4, 5, 2), ("read", 6, 7, 1)]),
        # A change that was made twice.
        (
            False,
            [("write", 0, 1, 1), ("read", 2, 3, 1), ("write", 4, 5, 2), ("read", 6, 7, 1)],
        ),
        (True, [("write", 0, 1, 1), ("swap", 2, 3, 2, 1, True), ("read", 4, 5, 2)]),
        # Two that replaced the same.
        (False, [("write", 0, 1, 1), ("swap", 2, 4, 2, 1, True), ("swap", 3, 5, 3, 1, True)]),
        (False, [("write", 0, 1, 1), ("swap", 2, 4, 2, 1, False)]),
        (True, [("write", 0, 1, 1), ("swap", 2, INF, 2, 1, True), ("read", 4, 5, 1)]),
    ],
)
def test_the_checker_finds_what_is_wrong(right: bool, told: list[tuple[object, ...]]) -> None:
    assert is_linearizable(_calls(*told)) == right


async def test_a_store_that_answers_from_memory_is_found_out(etcd: EtcdCluster) -> None:
    """The whole check, on a store with a fault that is only seen between clients."""

    # Few answers: to show that there is no right order takes trying them all.
    async with clients(etcd, 3) as stores:
        forgetful = stores[1]
        read, kept = forgetful.get, {}

        async def get(key: str, *args: object, **named: object) -> object:
            if key not in kept or random.random() < 0.2:
                kept[key] = await read(key)
            return kept[key]

        forgetful.get = get  # type: ignore[assignment, method-assign]
        work = Workload("planted/", 1)
        await work.run(stores, lambda: work.answered > 120)
        with pytest.raises(AssertionError, match="no register"):
            work.check()
