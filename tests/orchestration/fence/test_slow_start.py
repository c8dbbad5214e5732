"""A node that starts reads the owners of all VMs, which may take longer than its lease."""

import math

import pytest
import trio

from novacron.cluster.fence.heartbeat import FENCED, HEARTBEAT_PREFIX
from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.fence.engine import RENEWAL_FAILURES
from novacron.orchestration.fence.keys import OWNER_PREFIX
from novacron.orchestration.fence.prolonging import MAX_LISTING_SECONDS, LeaseProlonger
from tests.orchestration.fence.simulation import Line, World


@pytest.fixture
def world():
    world = World(0, nodes=3, machines=1)
    world.slowest_seconds = 0.005
    return world


@pytest.fixture
def restart_first(world, monkeypatch):
    """Restart the first node; its list of the owners arrives that many seconds after it was made."""
    first, list_now = world.nodes[0], Line.list

    def restart(nursery, seconds, *, fails=False):
        delays = [seconds]

        async def list_late(line, prefix, **options):
            listing = await list_now(line, prefix, **options)
            if line.node is first and prefix == OWNER_PREFIX and delays:
                await trio.sleep(seconds if fails else delays.pop())
                if fails:
                    raise StateUnavailableError("timed out")
            return listing

        monkeypatch.setattr(Line, "list", list_late)
        first.kill(host=False)
        nursery.start_soon(first.boot)

    return restart


@pytest.mark.parametrize("loses_a_response", [False, True])
def test_its_vms_are_not_taken_over_meanwhile(world, restart_first, loses_a_response):
    @world.play
    async def story(nursery):
        restart_first(nursery, 40)
        if loses_a_response:
            await trio.sleep(1)
            await world.cut(world.nodes[0], 1, 3)
        await trio.sleep(45)
        assert (world.where("vm-0"), world.taken_from) == (["node-0"], {})


def test_its_vms_are_reported_as_frozen_meanwhile(world, restart_first):
    reports = []
    world.nodes[0].report_frozen = lambda *, frozen, is_certain: reports.append(frozen)

    @world.play
    async def story(nursery):
        restart_first(nursery, 40)
        await trio.sleep(30)
        assert (world.where("vm-0"), reports[-1]) == ([], True)
        await trio.sleep(15)
        assert (world.where("vm-0"), reports[-1]) == (["node-0"], False)


def test_a_fence_that_comes_meanwhile_stays_until_the_owners_are_read_again(world, restart_first):
    first = world.nodes[0]

    @world.play
    async def story(nursery):
        restart_first(nursery, 40)
        await trio.sleep(1)
        await world.cut(first, 0, 25)
        assert world.where("vm-0") == ["node-1"]
        await trio.sleep(10)
        assert world.memory.entries[HEARTBEAT_PREFIX + first.id].value == FENCED
        await trio.sleep(15)
        assert (world.where("vm-0"), first.records) == (["node-1"], {})
        assert first.failover.has_lease()


@pytest.mark.parametrize(("seconds", "fails"), [(math.inf, False), (15, True)])
def test_a_node_that_never_gets_them_loses_its_vms_in_the_end(world, restart_first, seconds, fails):
    @world.play
    async def story(nursery):
        restart_first(nursery, seconds, fails=fails)
        await trio.sleep(120)
        assert world.where("vm-0") == ["node-1"]


def test_a_listing_that_progresses_gets_ten_minutes(world, monkeypatch):
    first = world.nodes[0]

    async def list_for_ever(line, prefix, on_progress):
        while line.node is first and prefix == OWNER_PREFIX:
            await trio.sleep(30)
            on_progress()
        return await line.list(prefix)

    @world.play
    async def story(nursery):
        monkeypatch.setattr(Line, "list_patiently", list_for_ever)
        first.kill(host=False)
        nursery.start_soon(first.boot)
        await trio.sleep(MAX_LISTING_SECONDS)
        assert not world.taken_from
        await trio.sleep(30)
        assert world.where("vm-0") == ["node-1"]


async def test_repeating_a_finished_listing_earns_no_time(autojump_clock):
    sent_in = set()

    async def send():
        sent_in.add(attempt)

    async def confirm():
        prolonger.note_progress()
        prolonger.note_listed()
        await trio.sleep(35)
        raise StateUnavailableError("timed out")

    prolonger, attempt = LeaseProlonger(send, 1), 0
    while (attempt := attempt + 1) < 5:
        with pytest.raises(StateUnavailableError):
            await prolonger.run_beside(confirm, trio.current_time())
    assert sent_in == {1, 2}


def test_failed_renewals_are_counted_though_not_logged(world, caplog):
    @world.play
    async def story(nursery):
        before = RENEWAL_FAILURES.values[()]
        await world.cut(world.nodes[0], 0, 40)
        assert RENEWAL_FAILURES.values[()] - before > caplog.text.count("cannot renew") == 1
