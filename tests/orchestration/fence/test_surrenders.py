"""A node that is up gives a VM away: it never runs twice, and the next node knows of late writes."""

from __future__ import annotations

import math

import pytest
import trio

from novacron.cluster.fence.core import LEASE_SECONDS
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX
from tests.orchestration.fence.simulation import World

VM, LATE, FLUSHED = "vm-0", b"with late writes", b"flushed"


class Leaving:
    id = VM

    def __init__(self, *, flushes=False):
        self.flushes, self.is_due = flushes, True

    def describe(self, *, late_writes):
        return (LATE if late_writes else FLUSHED) if self.is_due else None

    async def flush(self):
        await trio.sleep(0.2)
        return self.flushes


def world_of(seed=0):
    """Its first node has VM and one other."""
    return World(seed, nodes=3, machines=4)


@pytest.mark.parametrize(("flushes", "spec"), [(False, LATE), (True, FLUSHED)])
def test_the_node_that_expects_the_vm_gets_it_and_the_other_vms_stay(flushes, spec):
    world = world_of()
    first, _, third = world.nodes

    @world.play
    async def story(nursery):
        third.failover.lost_vms.expect([VM])
        # As the specs tell them to.
        for other in world.nodes[:2]:
            other.check_vms = refuse_all
        assert await first.failover.surrenders.surrender([Leaving(flushes=flushes)]) == {VM}
        assert await world.all_run(within=4)
        assert (world.where(VM), third.records[VM]) == ([third.id], spec)
        assert (world.where("vm-3"), first.marks) == ([first.id], {"vm-3"})


async def refuse_all(described):
    return dict.fromkeys(described, "the VM is promised to another node")


@pytest.mark.parametrize("flushes", [False, True])
def test_a_qemu_that_survives_its_kill_does_not_run_beside_the_next(flushes):
    world = world_of()
    first, second, _ = world.nodes
    leaving = Leaving()

    async def pause():
        first.deadlines[VM] = -math.inf
        return True

    async def drop_only_the_record(id):
        del first.records[id]
        first.marks.discard(id)

    @world.play
    async def story(nursery):
        if flushes:
            leaving.flush = pause
        first.drop, first.check_vms = drop_only_the_record, refuse_all
        second.failover.lost_vms.expect([VM])
        await first.failover.surrenders.surrender([leaving])
        assert await world.all_run(within=4)
        assert (world.where(VM), second.records[VM]) == ([second.id], LATE)


def test_the_vm_stays_if_the_outage_ends_while_the_spec_is_stored():
    world = world_of()
    first = world.nodes[0]
    leaving = Leaving()

    async def end_the_outage():
        await trio.sleep(1e-9)
        leaving.is_due = False

    @world.play
    async def story(nursery):
        nursery.start_soon(end_the_outage)
        assert await first.failover.surrenders.surrender([leaving]) == set()
        await trio.sleep(LEASE_SECONDS + 5)
        assert world.where(VM) == [first.id]
        assert world.memory.entries[SPEC_PREFIX + VM].value == b"description"


@pytest.mark.parametrize("state", ["no quorum", "busy", "stopping"])
def test_nothing_is_killed_that_no_node_could_take_over(state):
    world = world_of()
    first = world.nodes[0]

    @world.play
    async def story(nursery):
        if state == "no quorum":
            world.has_quorum = lambda: False
        elif state == "busy":
            first.is_busy = lambda id: True
        else:
            await first.failover.leave()
        assert await first.failover.surrenders.surrender([Leaving()]) == set()
        assert VM in first.deadlines
        world.has_quorum = lambda: True


@pytest.mark.parametrize("fault", ["node", "node for long", "host", "cut", "full"])
@pytest.mark.parametrize("step", range(7))
def test_a_fault_at_any_step_leaves_one_vm_whose_next_node_knows_of_late_writes(fault, step):
    world = world_of(step)
    first = world.nodes[0]
    is_reached, steps = trio.Event(), iter(range(100))
    was_killed = False

    def with_steps(function):
        """Each has a step before and after it."""

        async def pass_step():
            if next(steps) == step:
                is_reached.set()
                await trio.sleep(0.01)

        async def stepping(*arguments, **options):
            await pass_step()
            found = await function(*arguments, **options)
            await pass_step()
            return found

        return stepping

    async def drop(id, drop=first.drop):
        nonlocal was_killed
        was_killed |= id in first.failover.surrenders.under_way
        await drop(id)

    async def surrender(scope):
        with scope:
            await first.failover.surrenders.surrender([Leaving()])

    @world.play
    async def story(nursery):
        engine, scope = first.failover, trio.CancelScope()
        engine._owners.commit_as_owner = with_steps(engine._owners.commit_as_owner)
        engine._owners.transfer = with_steps(engine._owners.transfer)
        engine.freeze, first.drop = with_steps(engine.freeze), with_steps(drop)
        nursery.start_soon(surrender, scope)
        await is_reached.wait()
        if fault == "cut":
            await world.cut(first, step % 2, 20)
        elif fault == "full":
            first.full = True
            await trio.sleep(5)
            first.full = False
        else:
            scope.cancel()
            first.kill(host=fault == "host")
            await trio.sleep(1 if fault == "node" else 30)
            nursery.start_soon(first.boot)
        await trio.sleep(30)
        if fault == "full" and VM in first.records:
            # The outage goes on, so the node tries again.
            assert await first.failover.surrenders.surrender([Leaving()]) == {VM}
        assert await world.all_run(within=30)
        [holder] = [node for node in world.nodes if VM in node.records]
        assert not was_killed or holder is first or holder.records[VM] == LATE


def test_a_commit_that_arrives_after_the_nodes_restart_frees_nothing():
    world = world_of()
    first = world.nodes[0]
    delayed = []

    @world.play
    async def story(nursery):
        line = first.failover._store
        commit = line.commit

        async def delay_the_disowning(expected, changes, **options):
            if changes[0].key != OWNER_PREFIX + VM:
                return await commit(expected, changes, **options)
            delayed.extend((expected, changes))
            crash.cancel()
            return await trio.sleep_forever()

        line.commit = delay_the_disowning
        with trio.CancelScope() as crash:
            await first.failover.surrenders.surrender([Leaving()])
        first.kill(host=False)
        nursery.start_soon(first.boot)
        assert await world.all_run(within=30)
        assert world.where(VM) == [first.id]
        assert world.memory.commit(*delayed) is None
