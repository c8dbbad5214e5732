"""A voter's cached pages equal what etcd would return, at any revision."""

import random
import uuid

import pytest
import trio

from novacron.cluster.state.etcd import engine as etcd_engine
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.server import StateServer
from novacron.cluster.state.store import Delete, Put
from tests.cluster.state.stores import asking, remote_engine

PAGE = 4
KEYS = 5 * PAGE


class CountingEngine(EtcdEngine):
    pages_read = 0

    async def page(self, *arguments, **options):
        self.pages_read += 1
        return await super().page(*arguments, **options)


@pytest.fixture
async def engine(etcd, monkeypatch):
    monkeypatch.setattr(etcd_engine, "MAX_PAGE_ENTRIES", PAGE)
    member = Member(Address(etcd.members[0].client))
    await init_state(member)
    yield CountingEngine(member)
    await member.aclose()


async def fill(store):
    prefix = f"{uuid.uuid4()}/"
    await store.commit((), [Put(f"{prefix}{number:02}", b"") for number in range(KEYS)])
    return prefix


async def list_at(engine, prefix, at):
    entries, more = [], True
    while more:
        page = await engine.page(prefix, entries[-1].key if entries else "", at, eventual=False)
        assert at in (None, page.revision)
        entries, more, at = [*entries, *page.entries], page.more, page.revision
    return entries, at


async def test_nodes_that_list_together_share_all_pages_but_the_last(engine):
    async with asking(engine) as store:
        prefix = await fill(store)
        await store.list(prefix)
        engine.pages_read = 0
        revision = await store.put(f"elsewhere-{prefix}", b"")
        listing = await store.list(prefix)
        assert (len(listing.entries), engine.pages_read) == (KEYS, 1)
        assert listing.revision >= revision
        await store.put(f"{prefix}{PAGE:02}", b"changed")
        engine.pages_read = 0
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(store.list, prefix)
        assert engine.pages_read == 3 + 1


async def test_listings_at_any_revision_equal_those_of_etcd(engine):
    choices, direct = random.Random(62), EtcdEngine(engine.member)
    cached = remote_engine(StateServer(lambda: engine, lambda node_id: True))
    async with asking(direct) as store:
        prefix, revisions = await fill(store), []
        for step in range(60):
            keys = [f"{prefix}{n:02}" for n in choices.sample(range(KEYS), choices.randint(1, 2))]
            changes = [choices.choice([Put(key, b"%d" % step), Delete(key)]) for key in keys]
            revisions.append(await store.commit((), changes))
            for at in (None, choices.choice(revisions[-3:])):
                entries, revision = await list_at(cached, prefix, at)
                assert revision == at or revision >= revisions[-1]
                assert entries == (await list_at(direct, prefix, revision))[0]


async def test_a_page_of_another_epoch_is_not_confirmed(engine):
    async with asking(engine) as store:
        prefix = await fill(store)
        [first, *_, last] = (await store.list(prefix)).entries
    restored = last.revision._replace(epoch=last.revision.epoch - 1)
    assert await engine.confirm_range(first.key, last.key, KEYS, last.revision, None)
    assert await engine.confirm_range(first.key, last.key, KEYS, restored, None) is None
    assert await engine.confirm_range(first.key, last.key, KEYS, restored, restored) is None
