"""Hosts that check one pool and ask each other, in simulated time."""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import create_autospec

import pytest
import trio

from novacron.orchestration.availability.outages.core import (
    CHECK_SECONDS,
    FAULT_SECONDS,
    MAX_WITNESSES,
    RECOVERY_SECONDS,
    Finding,
    Resource,
    VmFacts,
    decide,
)
from novacron.orchestration.availability.outages.gateways import hand_over_gateways
from novacron.orchestration.availability.outages.watch import (
    READS_SECONDS,
    START_SECONDS,
    OutageWatch,
)
from novacron.orchestration.availability.outages.witness import Witness
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.networks.handover import GatewayHandover
from novacron.pacing import stalls

POOL = Resource("pool", "team")


@pytest.fixture(autouse=True)
def _fewer_ticks(monkeypatch):
    monkeypatch.setattr(stalls, "TICK_SECONDS", 1.0)


class SimulatedHost:
    def __init__(self, name, hosts):
        self.name, self.hosts = name, hosts
        self.has_vm, self.is_older = name == "0", False
        self.hangs = self.writes_hang = self.guest_writes = self.guest_reads = False
        self.check_seconds, self.finding = 0.01, Finding("works")
        self.counts = Counter()
        self.watch = OutageWatch(
            self, lambda: {POOL: True} if self.has_vm else {}, self._others, self._ask
        )
        self.witness = Witness(self, self.watch)

    def _others(self):
        return [name for name in self.hosts if name != self.name]

    async def _ask(self, node, resources):
        self.counts["questions"] += 1
        if self.hosts[node].is_older:
            raise UnknownRequestError("the peer does not support this VM request")
        return await self.hosts[node].witness.testify(resources)

    async def check(self, resource, *, writes):
        self.counts["checks"] += 1
        await trio.sleep(self.check_seconds)
        while self.hangs or (writes and self.writes_hang):
            await trio.sleep(0.5)
        return self.finding

    async def exists(self, resource):
        return True

    async def count_requests(self, resource, *, reads):
        self.counts["writes"] += self.guest_writes
        self.counts["reads"] += self.guest_reads
        return {"guest": self.counts["writes"] + reads * self.counts["reads"]}

    def is_due(self):
        decision = decide(VmFacts([POOL]), self.watch.outages, trio.current_time())
        return decision is not None and decision.action == "restart"

    async def seconds_until_due(self, within):
        """None if its VM stays for that long."""
        began = trio.current_time()
        with trio.move_on_after(within):
            while not self.is_due():
                await trio.sleep(0.5)
            return trio.current_time() - began
        return None


@asynccontextmanager
async def cluster(count=3, settle_seconds=START_SECONDS + 1):
    hosts = {}
    hosts |= {str(number): SimulatedHost(str(number), hosts) for number in range(count)}
    async with trio.open_nursery() as nursery:
        for host in hosts.values():
            nursery.start_soon(host.watch.run)
            nursery.start_soon(host.witness.run)
        await trio.sleep(settle_seconds)
        yield list(hosts.values())
        nursery.cancel_scope.cancel()


async def test_a_host_that_alone_loses_its_pool_gives_its_vm_up_after_half_a_minute(autojump_clock):
    async with cluster() as (a, *_):
        a.hangs = True
        assert (
            FAULT_SECONDS < await a.seconds_until_due(60) <= FAULT_SECONDS + 2 * CHECK_SECONDS + 1
        )
        a.hangs = False
        await trio.sleep(1)
        assert not a.watch.outages


async def test_a_pool_that_stalls_again_and_again_kills_nothing(autojump_clock):
    async with cluster() as (a, *_):
        for _ in range(5):
            a.hangs = True
            assert await a.seconds_until_due(FAULT_SECONDS + 3) is None
            a.hangs = False
            await trio.sleep(1)


async def test_a_slow_pool_kills_nothing(autojump_clock):
    async with cluster() as (a, *_):
        a.check_seconds = FAULT_SECONDS
        assert await a.seconds_until_due(100) is None


async def test_a_check_that_is_queued_behind_the_guests_writes_kills_nothing(autojump_clock):
    async with cluster() as (a, *_):
        a.hangs = a.guest_writes = True
        assert await a.seconds_until_due(2 * READS_SECONDS) is None
        a.guest_writes = False
        assert await a.seconds_until_due(60)


async def test_reads_that_may_come_from_a_cache_keep_a_vm_only_for_a_while(autojump_clock):
    async with cluster() as (a, *_):
        a.guest_reads = True
        for _ in range(2):
            a.hangs = True
            assert await a.seconds_until_due(READS_SECONDS) is None
            a.hangs = False
            await trio.sleep(1)
        a.hangs = True
        assert await a.seconds_until_due(READS_SECONDS + 60)


@pytest.mark.parametrize("down_seconds", [16, 100])
async def test_nothing_moves_while_the_server_is_down_or_its_clients_return_one_by_one(
    autojump_clock, down_seconds
):
    async with cluster() as (a, b, c):
        a.hangs = b.hangs = c.hangs = True
        assert await a.seconds_until_due(down_seconds) is None
        assert b.counts["checks"] == 1
        for host in (b, c):
            host.hangs = False
            assert await a.seconds_until_due(RECOVERY_SECONDS / 2 - 1) is None
        # This host does not return at all.
        assert await a.seconds_until_due(30)


async def test_a_server_that_only_answers_from_its_cache_is_no_evidence(autojump_clock):
    async with cluster() as (a, b, c):
        a.hangs = b.writes_hang = c.writes_hang = True
        assert await a.seconds_until_due(RECOVERY_SECONDS + 60) is None


async def test_nodes_of_earlier_releases_give_no_evidence(autojump_clock):
    async with cluster() as (a, b, c):
        a.hangs = b.is_older = c.is_older = True
        assert await a.seconds_until_due(RECOVERY_SECONDS + 60) is None


async def test_a_node_that_starts_during_an_outage_waits_for_its_own_recovery(autojump_clock):
    async with cluster(settle_seconds=0) as (a, *_):
        a.hangs = True
        assert await a.seconds_until_due(2 * RECOVERY_SECONDS) >= RECOVERY_SECONDS


async def test_a_host_with_the_same_fault_is_no_destination(autojump_clock):
    async with cluster() as (a, b, c):
        a.hangs = b.hangs = True
        assert await a.seconds_until_due(40)
        outage, now = a.watch.outages[POOL], trio.current_time()
        assert [outage.works_on(host.name, now) for host in (b, c)] == [False, True]


async def test_a_gateway_goes_only_to_a_host_without_the_fault_and_not_before_a_vm_would(
    autojump_clock,
):
    handover, network = create_autospec(GatewayHandover, instance=True), SimpleNamespace(name="n")
    handover.own_networks.return_value = [network]
    async with cluster() as (a, b, c):
        a.hangs = b.hangs = True
        for seconds, calls in ((FAULT_SECONDS, 0), (FAULT_SECONDS, 1)):
            await trio.sleep(seconds)
            await hand_over_gateways(handover, a.watch.outages[POOL], [b.name, c.name])
            assert handover.evacuate.await_count == calls
        handover.evacuate.assert_awaited_with(network, None, [b.name])


async def test_a_vm_does_not_bounce_back_and_the_outage_is_known_after_it_has_left(autojump_clock):
    async with cluster(2) as (a, b):
        a.hangs = True
        assert await a.seconds_until_due(40)
        a.has_vm, b.has_vm = False, True
        await trio.sleep(30)
        assert a.watch.outages[POOL].has_lasted
        a.hangs, b.hangs = False, True
        assert await b.seconds_until_due(2 * RECOVERY_SECONDS) >= RECOVERY_SECONDS


async def test_a_large_cluster_is_asked_only_a_few_questions(autojump_clock):
    async with cluster(40) as (a, *_):
        a.hangs = True
        rounds = await a.seconds_until_due(40) / CHECK_SECONDS
        assert 0 < a.counts["questions"] <= MAX_WITNESSES * rounds


async def test_a_check_that_began_before_the_question_is_no_answer(autojump_clock):
    async with cluster() as (_, b, _), trio.open_nursery() as nursery:
        b.check_seconds = 2
        nursery.start_soon(b.witness.testify, [POOL])
        await trio.sleep(1)
        b.check_seconds = 60
        [finding] = await b.witness.testify([POOL])
        assert (finding.state, b.counts["checks"]) == ("lost", 2)


async def test_a_slow_refusal_lasts_as_such_until_the_check_hangs(autojump_clock):
    async with cluster() as (a, *_):
        a.check_seconds, a.finding = 12, Finding("unusable", "the monitors do not respond")
        await trio.sleep(3 * FAULT_SECONDS)
        outage = a.watch.outages[POOL]
        assert (outage.finding.state, outage.has_lasted) == ("unusable", True)
        a.hangs = True
        assert await a.seconds_until_due(2 * RECOVERY_SECONDS) is not None
        assert a.watch.outages[POOL].finding.state == "lost"
