"""A VM with fail-over starts after those in its ``after``, whichever way it comes to start."""

from __future__ import annotations

import pytest
import trio

from novacron.orchestration.host.power import VmPower
from novacron.units import MIB
from novacron.vm.errors import VmUnavailableError
from tests.simulation import facts
from tests.simulation.calls import call, run_task
from tests.simulation.world import simulate


async def create(host, name, pool, **fields):
    sizes = {"memory_bytes": 64 * MIB, "disk_bytes": MIB}
    await run_task(
        host, "vm.create", name=name, pool=pool, on_node_loss="restart", **sizes, **fields
    )
    return host.boot.parts.inventory.vms_named(name)[0].id


async def db_and_shop(world):
    db = await create(world.hosts[0], "db", "nfs")
    shop = await create(world.hosts[0], "shop", "ceph", after=("db",))
    await trio.sleep(40)
    return db, shop


async def until(condition):
    with trio.fail_after(400):
        while not (found := condition()):
            await trio.sleep(0.05)
    return found


def waits(host, id):
    return (facts.shown_on(host, id) or {}).get("failover_wait", {}).get("kind") == "start_order"


async def waiting_host(world, id):
    [host] = await until(lambda: [one for one in world.hosts if waits(one, id)])
    return host


async def check_starts_after(world, shop, db):
    await until(lambda: facts.guest_hosts(world, shop))
    assert facts.guest_hosts(world, db)


@pytest.mark.parametrize("end", ["power_off", "kill_node"])
def test_a_node_that_restarts_during_a_takeover_keeps_the_order(end):
    async def scenario(world):
        db, shop = await db_and_shop(world)
        world.storage.hang("nfs")  # So that no node takes db.
        world.hosts[0].power_off()
        taker = await waiting_host(world, shop)
        getattr(taker, end)()
        if not taker.is_on:
            taker.power_on()
        await taker.start_node()
        await trio.sleep(30)
        assert await waiting_host(world, shop)
        world.storage.heal("nfs")
        await check_starts_after(world, shop, db)

    simulate(scenario, seed=1, nodes=5, voters=5)


def test_a_host_that_returns_from_a_blackout_waits_for_a_vm_that_fails_over():
    async def scenario(world):
        db, shop = await db_and_shop(world)
        await run_task(world.hosts[0], "vm.migrate", vm=db, to="n3")
        await trio.sleep(10)
        for host in world.hosts:
            host.power_off()
        for host in world.hosts[:2]:
            host.power_on()
            host.start_node_soon()
        await check_starts_after(world, shop, db)

    simulate(scenario, seed=1)


def test_a_task_that_opens_the_disks_does_not_end_the_wait():
    async def scenario(world):
        db, shop = await db_and_shop(world)
        world.storage.hang("nfs")
        world.hosts[0].power_off()
        taker = await waiting_host(world, shop)
        parts = taker.boot.parts
        guest = await taker.boot.call(parts.power.open_disks, parts.inventory.get(shop))
        await trio.sleep(2)
        await taker.boot.call(guest.terminate)
        await trio.sleep(5)
        world.storage.heal("nfs")
        await check_starts_after(world, shop, db)

    simulate(scenario, seed=1)


def test_a_vm_that_is_thawed_on_a_host_without_its_pool_is_not_ready():
    async def scenario(world):
        first = world.hosts[0]
        db, shop = await db_and_shop(world)
        world.storage.hang("nfs")
        first.kill_node()
        await waiting_host(world, shop)
        await first.start_node()
        await trio.sleep(30)
        assert facts.has_record(first, db)
        assert not facts.guest_hosts(world, shop)
        world.storage.heal("nfs")
        await check_starts_after(world, shop, db)

    simulate(scenario, seed=1)


def test_a_vm_that_crashes_restarts_without_the_order():
    async def scenario(world):
        host = world.hosts[0]
        _, shop = await db_and_shop(world)
        await call(host, "vm.pause", vm="db")
        await host.boot.call(host.boot.parts.power.state(shop).guest.kill)
        await trio.sleep(30)
        assert facts.guest_hosts(world, shop) == [host]

    simulate(scenario, seed=1)


def test_a_start_that_fails_after_the_timeout_does_not_wait_again():
    async def scenario(world):
        host = world.hosts[0]
        await create(host, "db", "nfs")
        shop = await create(host, "shop", "ceph", after=("db",))
        await trio.sleep(10)
        start, failures = VmPower.start, []

        async def fail(self, vm):
            if vm.id == shop and shop in failures:
                return await start(self, vm)
            failures.append(vm.id)
            raise VmUnavailableError("there is no room")

        VmPower.start = fail
        host.power_off()
        host.power_on()
        await host.start_node()
        await until(lambda: shop in failures)
        await until(lambda: facts.guest_hosts(world, shop) or waits(host, shop))
        assert facts.guest_hosts(world, shop)

    simulate(scenario, seed=1)
