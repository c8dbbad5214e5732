"""A replicated VM counts as protected only while the published spec names a complete replica."""

from __future__ import annotations

import pytest
import trio

from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.fence.keys import SPEC_PREFIX
from novacron.units import MIB
from novacron.vm.errors import VmUnavailableError
from tests.simulation import facts
from tests.simulation.calls import call, list_vms, run_task
from tests.simulation.qemu.test_in_cluster import check_writes_go_on
from tests.simulation.test_findings import is_in
from tests.simulation.test_replica_takeover import replicated_vm
from tests.simulation.waits import wait_for, wait_until_it_runs
from tests.simulation.workload import LOCAL, Workload
from tests.simulation.world import simulate


def vm_with_replica(world):
    return next(one for one in Workload(world).vms if one.has_replica)


def published_holder(world, vm):
    spec = world.voters.entries(SPEC_PREFIX).get(SPEC_PREFIX + vm.id)
    return world.host(holder) if spec and (holder := Description.decode(spec).holder) else None


async def wait_protected(host, vm):
    with trio.fail_after(60):
        while (shown := facts.shown_on(host, vm.id)) is None or shown["exposed"]:
            await trio.sleep(0.01)
    return shown


@pytest.mark.parametrize("before", ["creation", "takeover", "migration"])
def test_a_vm_fails_over_if_its_host_is_lost_as_soon_as_it_is_shown_as_protected(before):
    async def scenario(world):
        host, vm = world.hosts[0], vm_with_replica(world)
        if before == "creation":
            fields = {"pool": LOCAL, "memory_bytes": 64 * MIB, "disk_bytes": MIB}
            fields |= {"replicate_seconds": 10, "on_node_loss": "restart"}
            await run_task(host, "vm.create", name=vm.name, **fields)
            [vm.id] = host.boot.parts.inventory.vms
        elif before == "takeover":
            former, host = host, await replicated_vm(world, vm)
            former.power_off()
        else:
            holder = await replicated_vm(world, vm)
            await run_task(host, "vm.migrate", vm=vm.id, to=holder.name)
            host = holder
        shown = await wait_protected(host, vm)
        host.power_off()
        holder = published_holder(world, vm)
        assert holder is not None
        assert holder.name == shown["replica"]["node"]
        await wait_until_it_runs(world, vm.id, 40, on=holder)
        await check_writes_go_on(world, vm, holder)

    simulate(scenario, seed=1, nodes=5, voters=5)


def test_an_event_announces_the_protection():
    async def scenario(world):
        host, vm = world.hosts[0], vm_with_replica(world)
        fields = {"pool": LOCAL, "memory_bytes": 64 * MIB, "disk_bytes": MIB}
        fields |= {"replicate_seconds": 3600, "on_node_loss": "restart"}
        await run_task(host, "vm.create", name=vm.name, **fields)
        [vm.id] = host.boot.parts.inventory.vms
        events = host.boot.parts.events
        with trio.fail_after(60):
            while facts.shown_on(host, vm.id)["exposed"]:
                position = events.number - 1
                await trio.sleep(0.01)
        assert vm.id in events.subjects_since(position, "vm")

    simulate(scenario, seed=1)


def test_a_replica_stays_until_the_published_spec_names_its_successor():
    async def refuse(disk):
        raise VmUnavailableError("the pool is full")

    async def scenario(world):
        host, vm = world.hosts[0], vm_with_replica(world)
        first = await replicated_vm(world, vm)
        # Its node stays up, but takes no round.
        first.boot.parts.replication.replica_store._check_free_space = refuse
        removals = []
        strike = world.strike(
            lambda: removals.append(published_holder(world, vm)),
            where=is_in("_delete_replica_for_owner"),
        )
        with trio.fail_after(900):
            while not strike.has_struck:
                await trio.sleep(1)
        assert removals[0] not in (None, first, host)

    simulate(scenario, seed=1)


@pytest.mark.parametrize(
    ("step", "fault"), [("promote_replica", "power_off"), ("_start_unless_stopped", "isolate")]
)
def test_the_lists_say_why_a_vm_waits_for_the_node_that_has_taken_it(step, fault):
    async def scenario(world):
        former, vm = world.hosts[0], vm_with_replica(world)
        taker = await replicated_vm(world, vm)
        other = next(one for one in world.hosts if one not in (former, taker))

        async def check_explained():
            [listed] = await list_vms(other)
            assert f"only {taker.name} can run the VM" in listed["why"]
            assert listed["exposed"]
            assert "failover_wait" not in listed

        strike = world.strike(taker.power_off, where=is_in(step))
        former.power_off() if fault == "power_off" else world.links.isolate(former)
        await trio.sleep(20)
        assert strike.has_struck
        await check_explained()
        await trio.sleep(20)
        await check_explained()
        if fault == "power_off":
            former.power_on()
            former.start_node_soon()
        world.links.heal()
        await wait_for(
            lambda: facts.is_awake(former) and not facts.has_record(former, vm.id), 40, steady=10
        )
        assert not facts.has_record(former, vm.id)
        await check_explained()
        taker.power_on()
        taker.start_node_soon()
        await wait_for(
            lambda: (
                facts.guest_hosts(world, vm.id)
                and not (facts.shown_on(taker, vm.id) or {}).get("exposed")
            ),
            30,
        )
        await check_writes_go_on(world, vm, taker)
        [listed] = await list_vms(other)
        assert (listed["node"], listed["exposed"]) == (taker.name, "")
        await run_task(taker, "vm.delete", vm=vm.id, force=True)
        await trio.sleep(10)
        assert not await list_vms(other)

    simulate(scenario, seed=1, nodes=5, voters=5)


def test_the_former_copy_can_be_restored_if_the_node_that_has_taken_the_vm_is_lost_for_good():
    async def scenario(world):
        former, vm = world.hosts[0], vm_with_replica(world)
        taker = await replicated_vm(world, vm)
        world.strike(taker.power_off, where=is_in("promote_replica"))
        former.power_off()
        await trio.sleep(20)
        former.power_on()
        former.start_node_soon()
        await trio.sleep(40)
        await run_task(former, "vm.recover", name=vm.name, forget=True)
        [entry] = (await call(former, "trash.list"))["entries"]
        await run_task(former, "trash.restore", entry=entry["id"])
        await trio.sleep(10)
        [listed] = await list_vms(former)
        assert listed["node"] == former.name
        assert listed["id"] != vm.id

    simulate(scenario, seed=1)
