"""The faults of the simulated world reach real nodes, which see nothing of the real host."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial

import pytest
import trio

from novacron.environment.host_files import HostFiles
from novacron.environment.probes.cpu_use import read_cpu_use
from novacron.environment.probes.memory_use import read_memory
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes.removal import remove_node
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError
from tests.sampling import share
from tests.simulation.world import simulate


def test_pytest_has_a_fixed_order_of_sets():
    assert not sys.flags.hash_randomization


def test_the_programs_that_tests_start_keep_a_random_order_of_sets():
    command = [sys.executable, "-c", "import sys; print(sys.flags.hash_randomization)"]
    assert subprocess.check_output(command, text=True) == "1\n"


def test_another_seed_gives_another_trace():
    async def scenario(world):
        return world.trace.digest

    assert simulate(scenario, seed=1) != simulate(scenario, seed=2)


@pytest.mark.parametrize(("nodes", "voters"), share([(3, 3), (5, 3), (7, 5), (25, 5)], 2))
def test_all_nodes_get_the_reports_of_all_others_also_after_a_power_cut(nodes, voters):
    def answering(host):
        return [one for one in host.boot.parts.neighbours.cached() if one.host is not None]

    async def scenario(world):
        for host in world.hosts:
            host.power_off()
        await world.start_nodes()
        await trio.sleep(20)
        errors = [str(event) for event in world.trace.events if event.kind == "exception"]
        return [len(answering(host)) for host in world.hosts], errors

    assert simulate(scenario, seed=1, nodes=nodes, voters=voters) == ([nodes - 1] * nodes, [])


def test_the_others_learn_of_the_removal_of_a_dead_node():
    async def scenario(world):
        one, two, _, dead = world.hosts
        parts = one.boot.parts
        arguments = Node(dead.id, dead.name), one.boot.network, parts.neighbours
        remove = partial(one.boot.call, remove_node, *arguments, parts.fencing.declare_lost)
        with pytest.raises(VmConflictError):
            await remove()
        dead.power_off()
        await trio.sleep(20)
        await remove()
        await trio.sleep(10)
        return two.boot.network.members.removed_by_operator == {dead.id}

    assert simulate(scenario, seed=1, nodes=4)


def test_a_node_sees_only_its_simulated_host():
    def prepare(world):
        world.hosts[0].machine.cpus = 3

    async def scenario(world):
        host = world.hosts[0]

        async def look():
            await trio.Path(host.root / "file").touch()
            age = clock.wall() - (await trio.Path(host.root / "file").stat()).st_mtime
            use = read_cpu_use(HostFiles(), os.sched_getaffinity(0), os.sysconf("SC_CLK_TCK"))
            memory = read_memory(HostFiles())
            assert memory == (host.machine.memory_bytes, host.machine.memory_bytes / 4, None)
            return tuple(use)[:2], os.path.exists("/etc/passwd"), abs(age) < 1

        host.machine.keep_busy(1.5)
        host.machine.leave_available(0.25)
        await trio.sleep(10)
        return await host.boot.call(look)

    use, sees_real_files, is_file_new = simulate(scenario, seed=1, prepare=prepare)
    assert use == pytest.approx((3, 15), abs=0.2)
    assert not sees_real_files
    assert is_file_new
