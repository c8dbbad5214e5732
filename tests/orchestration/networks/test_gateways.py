"""A private network never has two gateways, and is not long without one. The clock is virtual."""

from __future__ import annotations

import contextlib
from collections import Counter

import pytest
import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.networks import gateway_core
from novacron.orchestration.networks.records import GATEWAYS, NETWORKS, NODES, NodeRecord
from novacron.vm.errors import VmConflictError
from novacron.vm.networks.kernel.conntrack import Connection, Flow
from tests.orchestration.networks.simulation import private_network, simulate
from tests.sampling import share

OUTSIDE = {"outside_addresses": ("192.0.2.80",)}
FLOW = Flow(source="10.1.0.5", source_port=1, destination="198.51.100.1", destination_port=2)
CONNECTION = Connection(protocol="udp", original=FLOW, reply=FLOW, replied=True, timeout_seconds=9)


def others(world, node):
    return [one for one in world.nodes if one is not node]


def test_candidates_rank_by_fitness_cordon_and_load():
    nodes = {
        "failed": NodeRecord(name="", ready=(1,), gateway_problems={"net1": "no route"}),
        "cordoned": NodeRecord(name="", ready=(1,), cordoned=True),
        "busy": NodeRecord(name="", ready=(1,)),
        "idle": NodeRecord(name="", ready=(1,)),
        "leaving": NodeRecord(name="", ready=(1,), shuts_down=True),
        "without": NodeRecord(name="", ready=(2,)),
    }
    network = private_network()
    ranked = gateway_core.rank_candidates(network, nodes, ["busy"])
    assert ranked == ["idle", "busy", "cordoned", "failed"]
    owners = {"net2": "busy"}
    delays = [gateway_core.claim_delays(id, [network], nodes, owners)["net1"] for id in ranked]
    assert delays == sorted(set(delays))
    assert gateway_core.claim_delays("without", [network], nodes, owners) == {}


def test_gateways_spread_and_those_of_a_dead_host_move_within_fifteen_seconds():
    @simulate
    async def story(world):
        owners = [await world.create(number) for number in range(1, 7)]
        assert set(Counter(owners).values()) == {2}
        dead, *survivors = world.nodes
        dead.power_off()
        await trio.sleep(15)
        assert Counter(map(world.gateway, range(1, 7))) == dict.fromkeys(survivors, 3)
        events = (await survivors[0].events.read(0, kind="node"))["events"]
        assert events[-1]["data"]["gateway_of"].startswith("net")


def test_a_cordoned_node_becomes_the_gateway_only_if_no_other_can():
    @simulate
    async def story(world):
        first = await world.create()
        cordoned, free = others(world, first)
        cordoned.cordoned = True
        first.power_off()
        assert await world.wait_for_gateway() is free
        free.power_off()
        assert await world.wait_for_gateway(within=20) is cordoned


def test_a_stopped_node_keeps_its_gateway_and_shortens_the_lease_when_it_is_back():
    @simulate
    async def story(world):
        owner = await world.create()
        await owner.stop()
        await world.assert_gateway_stays(owner, 40)
        # Until the service has a shorter deadline, the others must wait for the long one.
        owner.is_cut = True
        await owner.start()
        await world.assert_gateway_stays(owner, 20)
        owner.is_cut = False
        await world.assert_gateway_stays(owner, 10)
        owner.kill()
        await world.wait_for_gateway(other_than=owner)


@pytest.mark.parametrize("fault", ["power", "partition"])
@pytest.mark.parametrize("seconds", [0, 31])
def test_the_gateway_of_a_stopped_node_moves_when_its_host_is_lost(fault, seconds):
    @simulate
    async def story(world):
        owner = await world.create()
        await owner.stop()
        await world.assert_gateway_stays(owner, seconds)
        owner.power_off() if fault == "power" else setattr(owner.service, "is_cut", True)
        successor = await world.wait_for_gateway(other_than=owner)
        owner.service.is_cut = False
        await owner.start()
        await world.assert_gateway_stays(successor, 10)


def test_a_gateway_outlasts_the_stop_of_all_nodes_and_a_deputy_that_never_responds():
    @simulate
    async def story(world):
        owner = await world.create()
        for node in (owner, *others(world, owner)):
            await node.stop()
        await world.assert_gateway_stays(owner, 20)
        for node in world.nodes:
            await node.start()
        await world.assert_gateway_stays(owner, 15)
        # The earlier deputy must not act on the silence.
        owner.service.is_cut = True
        await owner.stop()
        await world.assert_gateway_stays(owner, 20)


@pytest.mark.parametrize("steps", share(range(28), 4))
def test_a_handover_outlasts_a_stall_of_the_cluster_state_at_any_step(steps):
    @simulate
    async def story(world):
        owner = await world.create(**OUTSIDE)
        target, left = others(world, owner)[0], iter(range(steps, -1, -1))

        def stall():
            if next(left, None) == 0:
                world.stalled_until = trio.current_time() + 6

        owner.before_step = target.before_step = stall
        await owner.gateways.hand_over("net1", target.id)
        world.apply_late_commits()
        await world.assert_gateway_stays(target, 3)


def test_a_node_whose_network_service_is_down_loses_its_gateway():
    @simulate
    async def story(world):
        owner = await world.create()
        owner.service.is_down = True
        successor = await world.wait_for_gateway(other_than=owner, within=20)
        owner.service.is_down = False
        await world.assert_gateway_stays(successor, 10)


def test_a_host_that_shuts_down_gets_no_long_lease():
    @simulate
    async def story(world):
        owner = await world.create()
        owner.gateways.handover.shuts_down = True
        await owner.stop()
        await world.wait_for_gateway(other_than=owner)


def test_a_single_node_keeps_its_gateway_even_when_it_is_killed():
    async def story(world):
        owner = await world.create()
        owner.kill()
        await trio.sleep(80_000)
        assert world.gateway() is owner

    simulate(story, nodes=1)


def test_without_three_voters_a_gateway_needs_no_quorum_and_moves_when_its_node_is_removed():
    async def story(world):
        world.why_no_failover = "one voter"
        owner = await world.create()
        owner.is_cut = True
        await world.assert_gateway_stays(owner, 30)
        owner.power_off()
        await world.assert_gateway_stays(None, 20)
        world.remove(owner)
        survivor = await world.wait_for_gateway()
        await trio.sleep(2)
        assert survivor.service.description.peers == ()
        assert not [key for key in world.memory.entries if key.endswith(owner.id)]

    simulate(story, nodes=2)


def test_without_a_quorum_the_gateway_stops_and_every_node_says_so():
    @simulate
    async def story(world):
        owner = await world.create()
        assert not any(node.gateways.health_problem for node in world.nodes)
        for node in world.nodes:
            node.is_cut = True
        await trio.sleep(15)
        assert world.gateway() is None
        assert all("quorum" in node.gateways.health_problem for node in world.nodes)
        for node in world.nodes:
            node.is_cut = False
        assert await world.wait_for_gateway() is owner
        await trio.sleep(5)
        assert not any(node.gateways.health_problem for node in world.nodes)


def test_a_failing_gateway_moves_to_another_node_without_flapping():
    @simulate
    async def story(world):
        owner = await world.create()
        owner.service.gateway_failure = "cannot hold the outside address"
        await world.wait_for_gateway(other_than=owner, within=30)
        for node in world.nodes:
            node.service.gateway_failure = "cannot hold the outside address"
        await trio.sleep(45)
        last = world.gateway()
        await world.assert_gateway_stays(last, 20)
        assert "outside address" in owner.gateways.health_problem
        assert all(node.ready == (1,) for node in owner.records.view(NODES).values())


def test_a_handover_that_any_node_requests_carries_the_connections():
    @simulate
    async def story(world):
        owner = await world.create(**OUTSIDE)
        owner.service.connections = connections = [CONNECTION]
        target, third = others(world, owner)
        await third.gateways.hand_over("NET1", target.id)
        assert world.gateway() is target
        assert target.service.connections == connections
        assert third.topology.gateways["net1"].node == target.id
        owner.gateways.handover.shuts_down = True
        with pytest.raises(VmConflictError, match="shutting down"):
            await third.gateways.hand_over("net1", owner.id)
        await world.assert_gateway_stays(target, 15)


def test_a_drain_skips_a_dead_target_and_says_when_connections_end():
    @simulate
    async def story(world):
        owner = await world.create()
        dead, target = others(world, owner)
        handover, wish = owner.gateways.handover, Node(dead.id, dead.id)
        assert [one["node"] for one in await handover.plan(wish)] == [dead.id]
        dead.power_off()
        outcome = await handover.evacuate(private_network(), wish)
        assert outcome["node"] == target.id
        assert "no outside address" in outcome["why"]
        assert world.gateway() is target


def test_deleting_a_network_removes_its_gateway():
    @simulate
    async def story(world):
        await world.create()
        world.put(NETWORKS.delete("net1"))
        await trio.sleep(5)
        assert world.gateway() is None
        kept = (GATEWAYS.prefix, NODES.prefix)
        assert not [key for key in world.memory.entries if key.startswith(kept)]


@pytest.mark.parametrize("fault", ["kill", "cut"])
@pytest.mark.parametrize("victim_is_owner", [True, False])
@pytest.mark.parametrize("steps", share(range(28), 9, 1))
def test_a_fault_at_any_step_of_a_handover_leaves_one_gateway(fault, victim_is_owner, steps):
    @simulate
    async def story(world):
        owner = await world.create(**OUTSIDE)
        target = others(world, owner)[0]
        victim, left = owner if victim_is_owner else target, iter(range(steps, -1, -1))

        def strike():
            if next(left, None) == 0:
                victim.kill() if fault == "kill" else setattr(victim, "is_cut", True)

        async def hand_over():
            with contextlib.suppress(NovaCronError):
                await owner.gateways.hand_over("net1", target.id)

        victim.before_step = strike
        owner.spawn(hand_over)
        await trio.sleep(3)
        victim.is_cut, victim.before_step = False, lambda: None
        if not victim.is_up:
            await victim.start()
        await trio.sleep(3)
        world.apply_late_commits()
        await trio.sleep(18)
        assert world.gateway() is not None


@pytest.mark.parametrize("seed", share(range(200), 50))
def test_random_faults_never_leave_two_gateways(seed):
    async def trouble(world, node):
        fault = world.random.choice(["kill", "power", "stop", "cut", "freeze", "hand over"])
        if fault == "hand over":
            with contextlib.suppress(NovaCronError):
                await node.gateways.hand_over("net1", world.random.choice(world.nodes).id)
            return
        if fault == "stop":
            await node.stop()
            node.service.is_cut = world.random.random() < 0.5
        elif fault == "freeze":
            node.thawed = trio.Event()
        elif fault == "cut":
            node.is_cut = True
        else:
            node.kill() if fault == "kill" else node.power_off()
        await trio.sleep(world.random.choice([0.5, 8, 11, 13, 20]))
        node.thawed.set()
        node.is_cut = node.service.is_cut = False
        if not node.is_up:
            await node.start()

    async def story(world):
        await world.create(**OUTSIDE)
        world.latency_seconds = 0.5
        for _ in range(8):
            async with trio.open_nursery() as nursery:
                for node in {world.gateway(), world.random.choice(world.nodes)} - {None}:
                    nursery.start_soon(trouble, world, node)
            await trio.sleep(world.random.choice([0, 0.3, 4]))
            world.apply_late_commits()
        await trio.sleep(20)
        await world.wait_for_gateway()

    simulate(story, seed=seed)
