"""Typed records over a real state, and the copy that outlives it."""

from contextlib import asynccontextmanager

import pytest
import trio

from novacron.cluster.collections.collection import BOOKKEEPING, Collection, SharedRecord
from novacron.cluster.collections.service import Collections
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.errors import StateInvalidError, VoterRequiredError
from novacron.data_directory import DataDirectory
from tests.cluster.state.stores import asking
from tests.waiting import until


class Counter(SharedRecord):
    count: int


COUNTERS = Collection("counters", Counter, BOOKKEEPING)
GRANTS = Collection("grants", Counter, BOOKKEEPING, voters_only=True)


def increment(old):
    return Counter(count=1) if old is None else old.model_copy(update={"count": old.count + 1})


@asynccontextmanager
async def state_in(root):
    root.mkdir(exist_ok=True)
    state = EmbeddedState(root / "state.db", DataDirectory(root))
    await state.open()
    yield state
    await state.close()


@asynccontextmanager
async def node(root, name, engines, *, voter=True):
    collections = Collections(StateClient(name, lambda: engines), root / name, lambda: voter)
    await collections.open()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(collections.run)
        if engines:
            await collections.synchronized.wait()
        yield collections
        nursery.cancel_scope.cancel()


async def test_concurrent_updates_all_count_and_every_node_sees_them(tmp_path):
    async with (
        state_in(tmp_path) as state,
        node(tmp_path, "a", [state]) as a,
        node(tmp_path, "b", [state]) as b,
    ):
        changed = []
        b.subscribe(COUNTERS, changed.append)
        async with trio.open_nursery() as nursery:
            for writer in (a, b) * 5:
                nursery.start_soon(writer.update, COUNTERS, "x", increment)
        await until(lambda: a.view(COUNTERS) == b.view(COUNTERS) == {"x": Counter(count=10)})
        await a.update(COUNTERS, "x", lambda old: None)
        assert a.view(COUNTERS) == {}
        await until(lambda: not b.view(COUNTERS))
        assert set(changed) == {"x"}


async def test_the_copy_answers_without_a_quorum_and_publications_wait_for_one(tmp_path):
    async with state_in(tmp_path) as state:
        async with node(tmp_path, "a", [state]) as a:
            await a.update(COUNTERS, "x", increment)
        engines = []
        async with node(tmp_path, "a", engines) as a:
            assert a.view(COUNTERS) == {"x": Counter(count=1)}
            a.publish(COUNTERS, "x", increment)
            engines.append(state)
            await until(lambda: a.view(COUNTERS) == {"x": Counter(count=2)})


async def test_a_damaged_copy_is_replaced(tmp_path):
    (tmp_path / "a").write_bytes(b"damaged" * 1000)
    async with state_in(tmp_path) as state, node(tmp_path, "a", [state]) as a:
        await a.update(COUNTERS, "x", increment)
    async with node(tmp_path, "a", []) as a:
        assert a.view(COUNTERS) == {"x": Counter(count=1)}


async def test_a_copy_that_cannot_be_saved_from_the_start_is_reported_once(tmp_path, caplog):
    (tmp_path / "a").mkdir()
    async with state_in(tmp_path) as state, node(tmp_path, "a", [state]) as a:
        await until(lambda: "cannot save" in caplog.text)
        await a.update(COUNTERS, "x", increment)
    assert caplog.text.count("cannot save") == 1


async def test_a_reload_drops_what_the_state_lacks_and_tells_owners(tmp_path):
    async with state_in(tmp_path) as state:
        async with node(tmp_path, "a", [state]) as a:
            await a.update(COUNTERS, "gone", increment)
        await StateClient("b", lambda: [state]).delete("c/counters/gone")
        async with node(tmp_path, "a", [state]) as a:
            assert a.view(COUNTERS) == {}
            a.subscribe_reload(lambda: a.publish(COUNTERS, "own", increment))
            a.reload()
            await until(lambda: "own" in a.view(COUNTERS))


async def test_fields_of_a_newer_release_are_kept_and_unreadable_records_are_skipped(tmp_path):
    async with state_in(tmp_path) as state:
        store = StateClient("b", lambda: [state])
        await store.put("c/counters/new", b'{"count":1,"unit":"s"}')
        await store.put("c/counters/bad", b"[")
        async with node(tmp_path, "a", [state]) as a:
            await a.update(COUNTERS, "new", increment)
            assert (await store.get("c/counters/new")).value == b'{"count":2,"unit":"s"}'
            assert list(a.view(COUNTERS)) == ["new"]
            with pytest.raises(StateInvalidError):
                await a.update(COUNTERS, "bad", increment)


async def test_only_voters_change_records_that_grant_access(tmp_path):
    async with state_in(tmp_path) as state:
        async with node(tmp_path, "a", [state], voter=False) as a:
            with pytest.raises(VoterRequiredError):
                await a.update(GRANTS, "x", increment)
        async with asking(state, voter=False) as store:
            await store.put("c/counters/x", b"{}")
            with pytest.raises(StateInvalidError):
                await store.put("c/trust/grants/x", b"{}")
            assert await store.get("c/trust/grants/x") is None
