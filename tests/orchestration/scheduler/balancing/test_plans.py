"""How the nodes' reports become a plan."""

from math import inf

import pytest

from novacron.orchestration.scheduler.balancing.calls import VmFacts
from novacron.orchestration.scheduler.balancing.layout import Layout, RunningVm
from novacron.orchestration.scheduler.balancing.plans import Plan
from novacron.placement.hosts import CPUS, MEMORY, NETWORK, Host, disk
from novacron.placement.load import Load
from novacron.placement.moves import AUTOMATIC, MANUAL
from novacron.units import GIB


def host(name, load, *pools, free_memory=inf):
    free = {CPUS: inf, NETWORK: inf, MEMORY: free_memory, **{disk(pool): GIB for pool in pools}}
    return Host(name, name, 8, 64 * GIB, free, load=Load(load), usable_cpus=8)


async def plan_for(target, policy, *, source_load=8, **listed):
    """Plan for a busy host whose only VM, in the pool fast, uses 2 CPUs."""
    listed = {"name": "web", "cpus": 2, "memory_bytes": GIB, **listed}
    web = RunningVm("web", "a", listed, VmFacts(load=(2, 0, 3600), pools=("fast",)))
    layout = Layout([host("a", source_load, "fast"), target], [web], {}, {}, ())
    plan = await Plan(layout, policy, 1.0).open()

    async def accept(source, move):
        return {}

    return plan, await plan.next_migration(accept, {})


@pytest.mark.parametrize(
    ("policy", "pool", "on_node_loss", "moves"),
    [
        (MANUAL, "local", "wait", True),
        (MANUAL, "local", "restart", False),
        (AUTOMATIC, "local", "wait", False),
        (AUTOMATIC, "fast", "restart", True),
    ],
)
async def test_only_an_operator_moves_a_vm_out_of_its_pool(policy, pool, on_node_loss, moves):
    _, move = await plan_for(host("b", 0, pool), policy, on_node_loss=on_node_loss)
    assert (move is not None) == moves


async def test_a_vm_needs_room_for_the_larger_of_its_two_sizes():
    target = host("b", 0, "fast", free_memory=2 * GIB)
    _, move = await plan_for(target, MANUAL, running_memory_bytes=4 * GIB)
    assert move is None
    _, move = await plan_for(target, MANUAL, memory_bytes=4 * GIB, running_memory_bytes=GIB)
    assert move is None
    _, move = await plan_for(target, MANUAL, memory_bytes=GIB)
    assert move.target.id == "b"


async def test_a_destination_that_the_plan_overloads_names_the_vm_that_it_gets():
    plan, move = await plan_for(host("b", 6, "fast"), MANUAL, source_load=16)
    plan.apply(move)
    assert plan.overloads({})["b"].endswith(": web migrates there")
