"""A node's copy of the owner records, kept through a voter."""

from contextlib import asynccontextmanager

import pytest
import trio

from novacron.cluster.fence import known_owners
from novacron.cluster.fence.known_owners import MAX_POLLED_OWNERS, KnownOwners
from novacron.cluster.state import remote
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.remote import RemoteEngine
from novacron.cluster.state.server import StateServer
from novacron.cluster.state.store import VM_OWNER_PREFIX, revision_compacted_error
from novacron.pacing import cluster_size
from tests.cluster.collections.test_service import state_in
from tests.cluster.state.stores import _Line
from tests.waiting import until


@pytest.fixture(autouse=True)
def two_are_many(monkeypatch):
    monkeypatch.setattr(known_owners, "MAX_POLLED_OWNERS", 1)
    monkeypatch.setattr(remote, "LONG_POLL_SECONDS", 0.02)


@asynccontextmanager
async def following(root):
    """Yield the copy on node a, a store to write to, and the voter's server."""
    async with state_in(root) as state, trio.open_nursery() as nursery:
        server = StateServer(lambda: state, lambda node_id: True)
        nursery.start_soon(server.run)
        engine, store = RemoteEngine("voter", _Line(server)), StateClient("b", lambda: [state])
        known = KnownOwners(StateClient("a", lambda: [engine]), "a", VM_OWNER_PREFIX)
        nursery.start_soon(known.follow)
        for id in ("web", "db"):
            await store.put(VM_OWNER_PREFIX + id, b"b")
        yield known, store, server
        nursery.cancel_scope.cancel()


async def test_many_owners_are_followed_and_few_are_not(tmp_path):
    async with following(tmp_path) as (known, store, _):
        await known.read_all()
        token = await store.put(VM_OWNER_PREFIX + "web", b"a")
        await store.delete(VM_OWNER_PREFIX + "db")
        await until(lambda: not known.others)
        assert known.own == {"web": ("a", token)}
        assert known.is_followed(token.epoch)
        await known.read_all()
        assert not known.is_followed(token.epoch)


async def test_a_claim_does_not_end_the_polls_of_other_nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(remote, "LONG_POLL_SECONDS", 1000)
    async with following(tmp_path) as (known, store, server):
        await known.read_all()
        await until(lambda: server._polls and server._feeds)
        await store.put(VM_OWNER_PREFIX + "app", b"b")
        await until(lambda: server._feeds[VM_OWNER_PREFIX]._changes)
        assert [woken.is_set() for woken in server._feeds[VM_OWNER_PREFIX]._waiting] == [False]
        assert "app" not in known.others


async def test_a_slow_read_does_not_undo_what_the_watch_has_brought(tmp_path):
    async with following(tmp_path) as (known, store, _):
        await known.read_all()

        def overtaken(read, owner):
            async def read_slowly(*arguments):
                found = await read(*arguments)
                await store.put(VM_OWNER_PREFIX + "web", owner.encode())
                await until(lambda: known.others["web"].node == owner)
                return found

            return read_slowly

        known._store.get = overtaken(known._store.get, "c")
        assert (await known.read("web")).node == "b"
        assert known.others["web"].node == "c"
        known._store.list_patiently = overtaken(known._store.list_patiently, "d")
        await known.read_all()
        await until(lambda: known.others["web"].node == "d")


async def test_the_owners_are_due_for_a_listing_once_the_watch_has_lost_history(tmp_path):
    def compacted(prefix, after):
        raise revision_compacted_error(prefix, after)

    async with following(tmp_path) as (known, _, _):
        known._store.watch = compacted
        await known.read_all()
        epoch = known.others["web"].token.epoch
        await until(lambda: not known.is_followed(epoch))


@pytest.mark.parametrize("is_forced", [False, True])
async def test_the_switch_has_few_owners_followed(tmp_path, monkeypatch, is_forced):
    monkeypatch.setattr(known_owners, "MAX_POLLED_OWNERS", MAX_POLLED_OWNERS)
    monkeypatch.setattr(cluster_size, "FORCED", is_forced)
    async with following(tmp_path) as (known, store, _):
        await known.read_all()
        token = await store.put(VM_OWNER_PREFIX + "web", b"a")
        assert known.is_followed(token.epoch) is is_forced
        if is_forced:
            await until(lambda: "web" in known.own)
