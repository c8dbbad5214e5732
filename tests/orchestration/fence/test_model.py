"""Whatever befalls the nodes, no machine runs twice, and in the end each runs."""

from __future__ import annotations

import math
from functools import partial

import pytest
import trio

from novacron.cluster.fence import known_owners
from novacron.orchestration.fence.core import VmView, backoff_seconds, may_take_over
from novacron.orchestration.fence.core import next_step as step
from tests.orchestration.fence.simulation import World
from tests.sampling import share


@pytest.mark.slow
@pytest.mark.parametrize("seed", share(range(140), 35))
def test_no_machine_runs_twice_and_each_runs_in_the_end(seed, monkeypatch):
    world = World(seed)
    if seed % 2:
        # As in a large cluster.
        monkeypatch.setattr(known_owners, "MAX_POLLED_OWNERS", 0)
        world.catalog = dict.fromkeys(world.vms[1:], b"recorded")

    @world.play
    async def story(nursery):
        for _ in range(8):
            # Never most of them at once: that is for a person.
            async with trio.open_nursery() as troubles:
                for node in world.random.sample(world.nodes, world.random.choice((1, 1, 2))):
                    troubles.start_soon(world.trouble, node, nursery)
            await trio.sleep(world.random.choice((0.0, 3.0, 20.0)))

    print("faults:", *(what for _, what, _ in world.story if not what.startswith("end")))


@pytest.mark.parametrize("orderly", [True, False])
def test_a_node_may_be_cut_off_at_any_point_of_its_return(orderly):
    async def story(world, messages, nursery):
        first = world.nodes[0]
        if orderly:
            await first.failover.leave()
        first.kill(host=False)
        await trio.sleep(16)
        nursery.start_soon(first.boot)
        await world.cut(first, messages, 20)

    for messages in range(6, 18):
        world = World(messages, nodes=3, machines=1)
        world.play(partial(story, world, messages))


def test_a_node_with_a_full_disk_leaves_a_machine_to_the_next():
    world = World(0, machines=1)

    @world.play
    async def story(nursery):
        world.nodes[1].full = True
        world.nodes[0].kill(host=True)
        assert await world.all_run(within=30)
        assert world.taken_from == {"vm-0": "node-0"}


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_vm_starts_although_it_is_released_from_failover_right_after_its_takeover(is_cut_off):
    world = World(0, machines=1)
    first, second, *_ = world.nodes
    start, unmark, has_tried = second.start_if_desired, second.unmark_for_failover, trio.Event()

    async def unmark_after_the_start(id):
        await has_tried.wait()
        await unmark(id)

    async def start_during_release(id):
        second.start_if_desired, second.unmark_for_failover = start, unmark_after_the_start
        world.waits.add(id)
        second.failover.publisher.notify_changed()
        if is_cut_off:
            second.messages = 0
        while id in second.failover._owned:
            await trio.sleep(0.0001)
        assert id in second.marks
        try:
            await start(id)
        finally:
            has_tried.set()

    @world.play
    async def story(nursery):
        second.start_if_desired = start_during_release
        first.kill(host=True)
        while not world.waits:
            await trio.sleep(0.1)
        await trio.sleep(2)
        second.messages = math.inf
        assert await world.all_run(within=60)


def test_a_node_that_is_back_learns_of_a_machine_that_was_taken_and_let_go_of_since():
    world = World(0, machines=1)
    first, second, *_ = world.nodes

    @world.play
    async def story(nursery):
        first.kill(host=True)
        await trio.sleep(30)
        assert world.where("vm-0") == [second.id]
        # From now on no other node may have it, and no record says whose it is.
        world.waits.add("vm-0")
        second.failover.publisher.notify_changed()
        await trio.sleep(5)
        assert not second.marks
        nursery.start_soon(first.boot)
        await trio.sleep(30)
        assert world.where("vm-0") == [second.id]
        assert not first.records


@pytest.mark.parametrize(
    ("seen", "next_step"),
    [
        (VmView(None, here=True), "none"),
        (VmView(None, here=True, protected=True), "claim"),
        (VmView(None, here=True, protected=True, busy=True), "none"),
        (VmView("me", here=True, protected=True), "describe"),
        (VmView("me", here=True, protected=True, described=True), "none"),
        (VmView("me", here=True), "release"),
        (VmView("me", here=False), "adopt"),
        (VmView("other", here=False), "none"),
        (VmView("other", here=True), "yield"),
        (VmView("lost", here=True), "yield"),
        (VmView("lost", here=False), "take"),
        (VmView("", here=False), "take"),
    ],
)
def test_each_case_has_its_step(seen, next_step):
    assert step("me", seen, {"lost"}) == next_step


def test_the_best_node_is_the_first_to_try_and_waits_longer_after_each_failure():
    assert [may_take_over(rank, 3.0) for rank in range(3)] == [True, True, False]
    assert [backoff_seconds(failures) for failures in (0, 1, 2, 50)] == [0, 10, 20, 600]


def test_a_vm_runs_on_if_a_full_disk_keeps_it_from_getting_failover():
    world = World(0, nodes=3, machines=1)
    world.waits.add("vm-0")

    async def story(nursery):
        world.nodes[0].full = True
        world.waits.clear()
        await trio.sleep(10)
        world.waits.add("vm-0")
        await trio.sleep(60)
        assert world.where("vm-0") == [world.nodes[0].id]

    world.play(story)
