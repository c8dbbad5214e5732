"""No VM fails over or freezes when its node stops cleanly, whatever the node was doing just then."""

from __future__ import annotations

import contextlib
import math
from functools import partial

import pytest
import trio

from novacron.cluster.state.errors import StateError
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.fence.simulation import World


def slow_down(node, *methods):
    """The launcher and the disk take their time, and a stop can fall into it."""

    async def slowly(call, *arguments):
        await trio.sleep(0.05)
        return await call(*arguments)

    for method in methods:
        setattr(node, method, partial(slowly, getattr(node, method)))


async def run_task(node, scope):
    """A backup's task takes the VM out of fail-over, and the node claims it again afterwards."""
    with scope, contextlib.suppress(VmUnavailableError, StateError):
        await node.failover.release_vm("vm-0", "vm-0")
    node.failover.publisher.notify_changed(["vm-0"])


async def stop_and_return(world, nursery, drain_seconds=0.1):
    """As a node stops: it drains, loses its sessions, and shuts its components down."""
    first = world.nodes[0]
    await first.failover.leave()
    await trio.sleep(drain_seconds)
    first.messages = -1
    await first.failover.leave()
    first.kill(host=False)
    await trio.sleep(15)
    own = world.vms[:: len(world.nodes)]
    assert [world.where(id) for id in own] == [[first.id]] * len(own)
    first.messages = math.inf
    nursery.start_soon(first.boot)
    await trio.sleep(8)
    assert first.marks == set(own)


@pytest.mark.parametrize("is_cancelled", [False, True], ids=["ends", "is_cancelled"])
@pytest.mark.parametrize("vms", [1, 4], ids=["alone", "beside_another"])
def test_a_stop_at_any_moment_of_a_task(vms, is_cancelled):
    async def story(world, seconds, nursery):
        slow_down(world.nodes[0], "set_watchdog", "mark_for_failover")
        task = trio.CancelScope()
        nursery.start_soon(run_task, world.nodes[0], task)
        await trio.sleep(seconds)
        if is_cancelled:
            task.cancel()
        await stop_and_return(world, nursery)

    for moment in range(12):
        world = World(moment, nodes=3, machines=vms)
        world.slowest_seconds = 0.5 if is_cancelled else 0.1
        world.play(partial(story, world, 0.011 + moment * 0.04))


def test_a_stop_does_not_wait_for_the_next_heartbeat_to_confirm_its_vms():
    """A task is cancelled just after a heartbeat, and the quorum is slow."""

    async def story(nursery):
        slow_down(world.nodes[0], "set_watchdog", "mark_for_failover")
        await trio.sleep(0.5)
        world.slowest_seconds, world.random.random = 0.4, lambda: 1.0
        task = trio.CancelScope()
        nursery.start_soon(run_task, world.nodes[0], task)
        await trio.sleep(0.2)
        task.cancel()
        await stop_and_return(world, nursery)

    world = World(0, nodes=3, machines=4)
    world.play(story)


def test_a_task_that_begins_during_the_stop_leaves_the_long_lease_alone():
    world = World(0, nodes=3, machines=1)
    first = world.nodes[0]

    @world.play
    async def story(nursery):
        await first.failover.leave()
        first.messages = -1
        nursery.start_soon(run_task, first, trio.CancelScope())
        await stop_and_return(world, nursery)


def test_a_stop_before_the_first_heartbeat_of_a_boot():
    async def story(world, seconds, nursery):
        first = world.nodes[0]
        await first.failover.leave()
        first.kill(host=False)
        nursery.start_soon(first.boot)
        await trio.sleep(seconds)
        await stop_and_return(world, nursery, drain_seconds=2.0)

    for moment in range(6):
        world = World(moment, nodes=3, machines=1)
        world.play(partial(story, world, 0.001 + moment * 0.1))


def test_vms_that_are_frozen_fail_over_when_their_node_is_stopped():
    world = World(0, nodes=3, machines=1)
    first = world.nodes[0]

    @world.play
    async def story(nursery):
        # It cannot remove this mark, and so never finishes confirming what it owns.
        first.full = True
        first.marks.add("vm-gone")
        first.failover._mark_ownership_unconfirmed()
        await trio.sleep(13)
        assert world.where("vm-0") == []
        await first.failover.leave()
        first.kill(host=False)
        assert await world.all_run(within=30)
