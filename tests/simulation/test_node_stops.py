"""A node that stops waits for nothing that has stopped before it."""

from __future__ import annotations

import pytest
import trio

from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.run_directory import START_MARKER
from tests.simulation import facts
from tests.simulation.calls import call
from tests.simulation.qemu.test_in_cluster import newly_protected_vm
from tests.simulation.waits import wait_until_it_runs
from tests.simulation.world import simulate


@pytest.mark.parametrize("is_connected", [False, True])
def test_a_node_stops_promptly_while_a_guest_waits_for_its_start(monkeypatch, is_connected):
    async def scenario(world):
        host = world.hosts[0]
        vm = await newly_protected_vm(world, host)
        boot = host.boot
        stop = await call(host, "vm.stop", vm=vm.id, force=True)
        await boot.call(boot.parts.tasks.wait_ended, stop["task"]["id"])

        async def stop_node(guest, seconds):
            await trio.Path(guest.directory / START_MARKER).touch()
            if is_connected:
                await guest.wait_connected(seconds)
            boot.request_stop()
            await trio.sleep_forever()

        with monkeypatch.context() as patch:
            patch.setattr(Guest, "wait_started", stop_node)
            await call(host, "vm.start", vm=vm.id)
            await boot.process.wait_ended()
        await host.start_node()
        await wait_until_it_runs(world, vm.id, 30)
        return boot.exit_code, len(facts.guest_hosts(world, vm.id))

    assert simulate(scenario, seed=1) == (0, 1)
