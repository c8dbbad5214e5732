"""What the changes of VMs cost a voter and the nodes that only keep a copy of them."""

from contextlib import asynccontextmanager

import pytest
import trio

from novacron.cluster.collections.collection import BOOKKEEPING, Collection
from novacron.cluster.collections.service import Collections
from novacron.cluster.state import feed, remote
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.errors import StateCompactedError
from novacron.cluster.state.remote import RemoteEngine
from novacron.cluster.state.server import StateServer
from tests.cluster.collections.test_service import COUNTERS, Counter, state_in
from tests.cluster.state.stores import _Line
from tests.waiting import until

BATCHED = Collection("vms", Counter, BOOKKEEPING)


@pytest.fixture(autouse=True)
def no_batch_ends_by_time(monkeypatch):
    monkeypatch.setattr(feed, "IDLE_SECONDS", 1000)
    monkeypatch.setattr(remote, "LONG_POLL_SECONDS", 1000)


class Cluster:
    """A voter, and *count* nodes that follow its collections."""

    def __init__(self, root, state, count, *, is_large):
        self.watches = 0
        watch = state.watch

        async def count_watch(prefix, after):
            self.watches += 1
            return await watch(prefix, after)

        state.watch = count_watch
        self.server = StateServer(lambda: state, lambda node_id: True)
        self.writer = StateClient("writer", lambda: [state])
        self.batches = 0
        self.nodes = [self._node(root, str(number), is_large) for number in range(count)]

    def _node(self, root, name, is_large):
        engines = []
        node = Collections(
            StateClient(name, lambda: engines), root / name, lambda: False, lambda: is_large
        )
        engines.append(RemoteEngine("voter", _Line(self.server), node.patience))
        changes = engines[0].changes

        async def count_batch(prefix, after):
            found = await changes(prefix, after)
            self.batches += bool(found[0])
            return found

        engines[0].changes = count_batch
        return node

    async def put(self, collection, key):
        return await self.writer.commit((), [collection.put(key, Counter(count=1))])


@asynccontextmanager
async def following(root, count, *, is_large=True):
    async with state_in(root) as state, trio.open_nursery() as nursery:
        cluster = Cluster(root, state, count, is_large=is_large)
        nursery.start_soon(cluster.server.run)
        await trio.testing.wait_all_tasks_blocked()
        for node in cluster.nodes:
            await node.open()
            nursery.start_soon(node.run)
        await until(lambda: len(cluster.server._polls) == count and cluster.watches)
        await cluster.put(COUNTERS, "first")
        await until(lambda: all(node.view(COUNTERS) for node in cluster.nodes))
        cluster.watches = cluster.batches = 0
        yield cluster
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("count", [3, 12])
async def test_changes_of_vms_come_in_one_batch_that_any_other_change_releases(tmp_path, count):
    async with following(tmp_path, count) as cluster:
        for number in range(10):
            await cluster.put(BATCHED, str(number))
        assert cluster.batches == 0
        await cluster.put(COUNTERS, "last")
        await until(lambda: all("last" in node.view(COUNTERS) for node in cluster.nodes))
        assert all(len(node.view(BATCHED)) == 10 for node in cluster.nodes)
        assert (cluster.batches, cluster.watches) == (count, 0)


async def test_a_node_that_needs_the_changes_gets_them_at_once(tmp_path):
    async with following(tmp_path, 3) as cluster:
        asked, deciding, bystander = cluster.nodes
        revision = await cluster.put(BATCHED, "web")
        await deciding.catch_up(revision)
        await asked.refresh(1000)
        await until(lambda: "web" in asked.view(BATCHED))
        await cluster.put(BATCHED, "db")
        await until(lambda: "db" in asked.view(BATCHED))
        assert not bystander.view(BATCHED)


async def test_a_watch_is_opened_again_from_the_feed_unless_its_revision_is_unknown(tmp_path):
    async with following(tmp_path, 1, is_large=False) as cluster:
        engine = RemoteEngine("voter", _Line(cluster.server))
        before = await cluster.put(COUNTERS, "before")
        await cluster.put(COUNTERS, "missed")
        found, _ = await (await engine.watch("c/", before)).next()
        assert [change.key for change in found] == [COUNTERS.prefix + "missed"]
        assert cluster.watches == 0
        with pytest.raises(StateCompactedError):
            await engine.watch("c/", before._replace(epoch=before.epoch + 1))


async def test_a_batch_ends_with_its_poll(tmp_path, monkeypatch):
    monkeypatch.setattr(remote, "LONG_POLL_SECONDS", 0.05)
    async with following(tmp_path, 1) as cluster:
        await cluster.put(BATCHED, "web")
        await until(lambda: cluster.nodes[0].view(BATCHED))


async def test_a_small_cluster_waits_for_nothing_and_misses_nothing_that_the_feed_drops(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(feed, "MAX_RETAINED_BYTES", 1)
    async with following(tmp_path, 2, is_large=False) as cluster:
        for number in range(5):
            await cluster.put(BATCHED, str(number))
        await until(lambda: all(len(node.view(BATCHED)) == 5 for node in cluster.nodes))
