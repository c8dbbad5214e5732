"""The cluster's records and their watches, before, while and after the state runs."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from novacron.orchestration.frame import cluster_records
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.vm.errors import VmUnavailableError
from tests.cluster.collections.test_service import COUNTERS, increment, node, state_in
from tests.network.conftest import until


class State:
    """The state component's life cycle, around real collections."""

    def __init__(self, root, engine):
        self._root, self._engine = root, engine
        self.started_service = None
        self.is_standalone = True
        self._opened = trio.Event()

    async def wait_started(self):
        await self._opened.wait()
        return self.started_service

    async def service(self):
        self.is_standalone = False
        return await self.wait_started()

    @asynccontextmanager
    async def running(self):
        async with node(self._root, "own", [self._engine]) as collections:
            self.started_service, self.is_standalone = (
                SimpleNamespace(collections=collections),
                False,
            )
            self._opened.set()
            yield collections
        self.started_service, self._opened = None, trio.Event()


@asynccontextmanager
async def watched(root):
    """Yield a state that has not started, a peer's collections, and what a controller has seen."""
    async with (
        state_in(root / "state") as engine,
        node(root, "peer", [engine]) as peer,
        trio.open_nursery() as nursery,
    ):
        state = State(root, engine)
        records, seen = ClusterRecords(state), {}

        async def reconcile(key):
            seen[key] = records.view(COUNTERS).get(key)

        controller = Controller(
            "count",
            reconcile,
            keys=lambda: ["listed", *records.view(COUNTERS)],
            watches=[records.watch(COUNTERS)],
        )
        nursery.start_soon(controller.run)
        await until(lambda: seen.pop("listed", True) is None)
        yield state, peer, records, seen
        nursery.cancel_scope.cancel()


async def test_only_a_write_starts_the_state_of_a_standalone_node(tmp_path):
    async with watched(tmp_path) as (state, _, records, _):
        assert await records.load() is None
        records.publish(COUNTERS, "dropped", increment)
        assert records.view(COUNTERS) == {}
        assert records.is_complete
        assert state.is_standalone

        with trio.move_on_after(0):
            await records.start()
        assert records.is_starting
        assert not records.is_complete
        async with state.running() as collections:
            assert await records.start() is collections
            assert records.is_complete
            assert await collections.read_all(COUNTERS) == {}


async def test_a_node_without_the_state_component_has_no_records_and_refuses_writes():
    records = ClusterRecords(None)
    assert (await records.load(), records.view(COUNTERS), records.is_complete) == (None, {}, True)
    with pytest.raises(VmUnavailableError):
        await records.start()


async def test_a_watch_lists_at_the_start_of_the_state_and_at_a_reload_and_sees_changes(tmp_path):
    async with watched(tmp_path) as (state, peer, _, seen):
        await peer.update(COUNTERS, "early", increment)
        async with state.running() as collections:
            await until(lambda: seen.keys() == {"early", "listed"})
            await wait_all_tasks_blocked()
            seen.clear()
            await peer.update(COUNTERS, "early", lambda old: None)
            await until(lambda: seen)
            assert seen == {"early": None}
            collections.reload()
            await until(lambda: "listed" in seen)


async def test_a_watch_follows_a_restart_of_the_state(tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_records, "RESTART_POLL_SECONDS", 0.01)
    async with watched(tmp_path) as (state, peer, records, seen):
        await peer.update(COUNTERS, "before", increment)
        async with state.running():
            await until(lambda: seen.get("before"))
        assert "before" in records.view(COUNTERS)
        await peer.update(COUNTERS, "meanwhile", increment)
        async with state.running():
            await until(lambda: seen.get("meanwhile"))
            await peer.update(COUNTERS, "after", increment)
            await until(lambda: seen.get("after"))


async def test_work_that_keeps_the_store_runs_anew_after_a_restart_of_the_state(tmp_path):
    used, ended = [], []

    async def work(service):
        used.append(service.collections)
        try:
            await trio.sleep_forever()
        finally:
            ended.append(service.collections)

    async with state_in(tmp_path / "state") as engine, trio.open_nursery() as nursery:
        state = State(tmp_path, engine)
        nursery.start_soon(ClusterRecords(state).run_with_service, work)
        async with state.running() as first:
            await until(lambda: used == [first])
        await wait_all_tasks_blocked()
        assert ended == []
        async with state.running() as second:
            await until(lambda: used == [first, second])
            assert ended == [first]
        nursery.cancel_scope.cancel()
