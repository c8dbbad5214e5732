"""Many polls of the heartbeats cost one read, and none gets a listing from before it asked."""

import pytest
import trio

from novacron.cluster.state.engine import Page
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.shared_listing import SharedListing
from novacron.cluster.state.store import Entry, Revision

OLD, NEW = (Entry(f"beat/{number}", b"1", Revision(1, number)) for number in (3, 7))


class Engine:
    """Its revision counts its reads, each of which takes a second."""

    name = "etcd"

    def __init__(self, *, more=False):
        self.reads, self.more = [], more

    async def page(self, prefix, after, at, *, eventual, unchanged=None):
        assert (prefix, after, at, eventual) == ("beat/", "", None, False)
        self.reads.append(unchanged)
        revision = Revision(1, 10 + len(self.reads))
        await trio.sleep(1)
        return Page((OLD, NEW), revision, self.more)


@pytest.fixture
def listing():
    return SharedListing("beat/")


async def test_polls_share_a_read_that_begins_after_they_arrived(listing, autojump_clock):
    engine, found = Engine(), []

    async def poll(delay, unchanged=None):
        await trio.sleep(delay)
        begun = len(engine.reads)
        page = await listing.first_page(engine, unchanged)
        assert page.revision.number - 10 > begun
        found.append(page.entries)

    async with trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(poll, number * 0.0009)
        nursery.start_soon(poll, 0.01, OLD.revision)
    assert engine.reads == [None] * 2
    assert (found.count((OLD, NEW)), found.count((OLD,))) == (100, 1)


async def test_etcd_filters_a_listing_that_needs_several_pages(listing, autojump_clock):
    engine = Engine(more=True)
    await listing.first_page(engine, OLD.revision)
    assert engine.reads == [OLD.revision] * 2


async def test_a_shared_read_leaves_out_what_no_poll_wants(listing, autojump_clock):
    engine = Engine()
    assert await listing.revision(engine) == Revision(1, 11)
    for wanted in (OLD.revision, NEW.revision, OLD.revision), (OLD.revision, None, NEW.revision):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listing.revision, engine)  # It reads at once.
            for number, unchanged in enumerate(wanted, 1):
                await trio.sleep(0.001 * number)
                nursery.start_soon(listing.first_page, engine, unchanged)
    assert 0 < engine.reads[0].number < OLD.revision.number
    assert engine.reads[2::2] == [NEW.revision, None]


async def test_another_engine_gets_its_own_read(listing, autojump_clock):
    first, second = Engine(), Engine()
    await listing.first_page(first, None)
    async with trio.open_nursery() as nursery:
        for engine in first, second:
            nursery.start_soon(listing.first_page, engine, None)
    assert (len(first.reads), len(second.reads)) == (2, 1)


@pytest.mark.parametrize("seconds", [0.01, 0.5], ids=["before its read", "during it"])
async def test_a_cancelled_poll_leaves_no_other_waiting(listing, autojump_clock, seconds):
    engine = Engine()

    async def poll_and_give_up():
        await trio.sleep(0.001)
        with trio.move_on_after(seconds):
            await listing.first_page(engine, None)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listing.first_page, engine, None)
        nursery.start_soon(poll_and_give_up)
        await trio.sleep(0.002)
        with pytest.raises(StateUnavailableError):
            await listing.first_page(engine, None)
        assert await listing.first_page(engine, None)
