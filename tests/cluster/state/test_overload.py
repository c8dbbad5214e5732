"""Real clients, sessions and a voter's server before an etcd with one CPU, in simulated time."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.fence.core import HEARTBEAT_SECONDS
from novacron.cluster.state.admission import SLOTS, Admission
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.engine import Outcome, Page
from novacron.cluster.state.errors import StateError, StateUnavailableError, StateUnknownError
from novacron.cluster.state.messages import READ, WRITE
from novacron.cluster.state.page_cache import PageCache
from novacron.cluster.state.remote import MAX_ABANDONED, MAX_ABANDONED_LEASES, RemoteEngine
from novacron.cluster.state.server import StateServer
from novacron.cluster.state.store import PROBE_KEY, Entry, Revision
from tests.network.test_session import two_sessions

REVISION = Revision(1, 7)
PAGES = 8


class Etcd:
    """Serves requests in order, also those whose callers have gone."""

    name = "etcd"
    page_seconds = 0.1

    def __init__(self):
        self.busy_until = 0.0

    async def work(self, seconds):
        self.busy_until = max(self.busy_until, trio.current_time()) + seconds
        await trio.sleep_until(self.busy_until)

    async def page(self, prefix, after, at, *, eventual, unchanged=None):
        if prefix == "beat/":
            await self.work(0.002)
            return Page((), REVISION, False)
        await self.work(self.page_seconds)
        number = int(after.removeprefix(prefix) or 0) + 1
        return Page((Entry(f"{prefix}{number}", b"", REVISION),), REVISION, number < PAGES)

    async def apply(self, ticket, commits):
        await self.work(0.002)
        if commits[0].changes[0].key == "hangs":
            await trio.sleep_forever()
        return Outcome(REVISION, (True,) * len(commits))


@pytest.fixture
def handlers():
    etcd = Etcd()
    server = StateServer(lambda: etcd, lambda node_id: False)
    return {READ: server.handle_read_request, WRITE: server.handle_write_request}


@asynccontextmanager
async def connected(handlers):
    async with two_sessions(handlers) as (session, _):
        engine = RemoteEngine("voter", SimpleNamespace(session=lambda node_id: session))
        yield StateClient("node", lambda: [engine])


async def ignoring_errors(call, *arguments):
    with suppress(StateError):
        await call(*arguments)


async def test_heartbeats_pass_while_a_hundred_nodes_list_all_records(handlers, autojump_clock):
    listed = []

    async def start(client):
        while client not in listed:
            with suppress(StateUnavailableError):
                assert len((await client.list_patiently("c/")).entries) == PAGES
                listed.append(client)

    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connected(handlers)) for _ in range(100)]
        with trio.fail_after(300):
            async with trio.open_nursery() as nursery:
                for client in clients:
                    nursery.start_soon(start, client)
                while len(listed) < len(clients):
                    await trio.sleep(HEARTBEAT_SECONDS)
                    await clients[0].put("beat/a", b"1", within=HEARTBEAT_SECONDS)


async def test_a_heartbeat_does_not_wait_for_its_nodes_other_commits(handlers, autojump_clock):
    async with connected(handlers) as client, trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(ignoring_errors, client.put, "hangs", b"")
            await trio.sleep(0.1)
        assert await client.put("beat/a", b"1", within=HEARTBEAT_SECONDS) == REVISION


async def test_a_stalled_voter_gets_a_short_backlog_and_is_used_again(handlers, autojump_clock):
    serve, resumed, received = handlers[READ], trio.Event(), []

    async def stall(session, body):
        received.append(body)
        await resumed.wait()
        return await serve(session, body)

    async with connected({READ: stall}) as client:
        for prefix, limit in (("c/", MAX_ABANDONED), ("beat/", MAX_ABANDONED_LEASES)):
            received.clear()
            for _ in range(8):
                await ignoring_errors(client.list, prefix)
            assert len(received) == limit
        resumed.set()
        assert await client.get(PROBE_KEY) is None


async def test_only_a_write_that_was_not_begun_counts_as_not_applied(autojump_clock):
    admission = Admission()

    async def write(error):
        with pytest.raises(error):
            await admission.run("write", 2.0, trio.sleep_forever)

    async with trio.open_nursery() as nursery:
        for _ in range(SLOTS["write"]):
            nursery.start_soon(write, StateUnknownError)
        await trio.sleep(0.1)
        await write(StateUnavailableError)
    await admission.run("write", 2.0, trio.lowlevel.checkpoint)


async def test_a_burst_of_unanswered_reads_does_not_block_those_of_leases(handlers, autojump_clock):
    resumed = trio.Event()

    async def stall_all_but_leases(session, body):
        if b"beat/" not in body:
            await resumed.wait()
        return await handlers[READ](session, body)

    async with connected({READ: stall_all_but_leases}) as client:
        async with trio.open_nursery() as nursery:
            for reads in ("linearizable", "eventual") * 100:
                nursery.start_soon(ignoring_errors, client.list, "c/", reads)
        assert (await client.list("beat/", within=HEARTBEAT_SECONDS)).revision == REVISION
        resumed.set()


@pytest.mark.parametrize("voter", ["serves", "sheds", "hangs"])
async def test_a_listing_reports_progress_unless_the_voter_hangs(
    voter, monkeypatch, autojump_clock
):
    etcd, reports = Etcd(), []
    if voter == "sheds":
        monkeypatch.setitem(SLOTS, "list", 0)
    elif voter == "hangs":
        monkeypatch.setitem(SLOTS, "list", 100)
        etcd.busy_until = trio.current_time() + 1000
    server = StateServer(lambda: etcd, lambda node_id: False)
    async with connected({READ: server.handle_read_request}) as client:
        await ignoring_errors(client.list_patiently, "c/", lambda: reports.append(True))
    assert any(reports) is (voter != "hangs")


async def test_a_page_that_would_be_read_too_late_is_refused(autojump_clock):
    etcd, pages = Etcd(), PageCache()
    etcd.page_seconds = 3
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pages.read, etcd, "c/", "c/1", REVISION)
        await trio.sleep(0.1)
        with trio.fail_after(4), pytest.raises(StateUnavailableError, match="overloaded"):
            await pages.read(etcd, "c/", "c/2", REVISION)
    assert etcd.busy_until == 3
