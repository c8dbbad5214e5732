"""Turns through a real etcd, whose revisions and epochs the simulation only imitates."""

import contextlib

import pytest
import trio

from bench.servers.etcd import EtcdCluster
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state, set_epoch
from novacron.cluster.state.etcd.member import Member
from novacron.errors import NovaCronError
from novacron.orchestration.storage.lvm.fence_state import GroupRecords
from novacron.orchestration.storage.lvm.shared_group import SharedGroup
from tests.orchestration.storage.lvm.simulation import World

pytestmark = pytest.mark.slow


@pytest.fixture
def etcd():
    with EtcdCluster(1) as cluster:
        yield cluster


async def test_no_change_is_lost_while_the_state_begins_a_new_epoch(etcd):
    member, counter = Member(Address(etcd.members[0].client)), [0]
    await init_state(member)
    engines = [EtcdEngine(member)]

    def group_of(host):
        client = StateClient(host.id, lambda: engines)

        async def store():
            return client

        host.is_up = True
        return SharedGroup(host.id, GroupRecords(store, "group"), host.service, host)

    async def reconcile(group):
        while True:
            with contextlib.suppress(NovaCronError):
                await group.reconcile()
            await trio.sleep(0.2)

    async def count(group):
        for _ in range(5):
            async with group.turns.turn():
                before = counter[0]
                await trio.sleep(0.02)
                if before == 7:
                    await set_epoch(member, (await group.own.records.turn()).epoch + 1)
                counter[0] = before + 1

    try:
        async with trio.open_nursery() as nursery:
            world = World(nursery, 0, "abc", 0)
            groups = [group_of(host) for host in world.hosts.values()]
            first = await groups[0].own.records.turn()
            async with trio.open_nursery() as counting:
                for group in groups:
                    nursery.start_soon(reconcile, group)
                    counting.start_soon(count, group)
            last = await groups[0].own.records.turn()
            nursery.cancel_scope.cancel()
    finally:
        await member.aclose()
    assert (counter[0], last.value.epoch) == (15, first.epoch + 1)
    assert len(world.target.keys) == 6
