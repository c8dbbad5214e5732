"""A fail-over starts its VM whatever ``restart`` and ``autostart`` say, also across a node's restart."""

from __future__ import annotations

import pytest
import trio

from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.host.power import VmPower
from novacron.vm.errors import VmUnavailableError
from tests.simulation import facts
from tests.simulation.test_start_order import create, until
from tests.simulation.world import simulate


async def taker_of_db(world):
    """Return the VM and the host on which it waits for the locks of its lost host."""
    first, *others = world.hosts
    db = await create(first, "db", "nfs", restart="no", autostart="never")
    await trio.sleep(20)
    world.storage.hang(host=first.name)  # So that the server keeps its locks.
    first.power_off()
    [taker] = await until(lambda: [one for one in others if facts.has_record(one, db)])
    assert not facts.guest_hosts(world, db)
    return db, taker


async def restart(host, end):
    getattr(host, end)()
    if not host.is_on:
        host.power_on()
    await host.start_node()


@pytest.mark.parametrize("end", ["kill_node", "power_off"])
def test_a_node_that_restarts_before_the_start_makes_up_for_it_once(end):
    async def scenario(world):
        db, taker = await taker_of_db(world)
        await restart(taker, end)
        assert await until(lambda: facts.guest_hosts(world, db)) == [taker]
        await trio.sleep(5)
        await restart(taker, "power_off")
        await trio.sleep(40)
        assert not facts.guest_hosts(world, db)

    simulate(scenario, seed=1)


def test_that_start_is_repeated_if_it_fails():
    async def scenario(world):
        db, taker = await taker_of_db(world)
        start = VmPower.start

        async def fail_once(self, vm):
            VmPower.start = start
            raise VmUnavailableError("the lease has ended")

        VmPower.start = fail_once
        await restart(taker, "kill_node")
        await until(lambda: facts.guest_hosts(world, db))
        assert VmPower.start is start

    simulate(scenario, seed=1)


def test_a_start_survives_the_replacement_of_the_engine():
    def prepare(world):
        run = FenceServices._run_engine

        async def run_until_cancelled(self, service):
            while True:
                with trio.CancelScope() as self.engine_scope:
                    await run(self, service)

        FenceServices._run_engine = run_until_cancelled

    async def scenario(world):
        db, taker = await taker_of_db(world)
        await trio.sleep(1)
        taker.boot.parts.fencing.engine_scope.cancel()  # As a restart of the cluster state does.
        assert await until(lambda: facts.guest_hosts(world, db)) == [taker]

    simulate(scenario, seed=1, prepare=prepare)
