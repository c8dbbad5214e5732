"""``vm recover`` of a VM without fail-over has every change whose task has succeeded."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from novacron.orchestration.nodes.vm_catalog.service import POOL_WRITE_SECONDS
from novacron.vm.storage.directory.driver import DirectoryDriver
from tests.orchestration.qemu_host import MIB, create
from tests.simulation.calls import TaskFailedError, call, run_task
from tests.simulation.test_findings import only_ceph
from tests.simulation.waits import wait_for
from tests.simulation.world import simulate

SNAPSHOT = "vm.snapshot", {"name": "s", "memory": False}
NEW_DISK = "vm.disk.add", {"name": "data", "size_bytes": MIB}


async def unprotected_vm(host):
    vm = await host.boot.call(partial(create, host.boot.parts, "db", pool="ceph", start=False))
    await trio.sleep(10)
    return vm


def delay_records(monkeypatch, seconds):
    write = DirectoryDriver.write_record

    async def write_late(*arguments):
        await trio.sleep(seconds)
        await write(*arguments)

    monkeypatch.setattr(DirectoryDriver, "write_record", write_late)


async def cut_power(lost, heir):
    """Return once *heir* has given up its session."""
    lost.power_off()
    await wait_for(lambda: heir.boot.network.session(lost.id) is None, 60)


async def lose_and_recover(world, vm):
    """Return the numbers of disks and snapshots that the VM has on its next node."""
    lost, heir, _ = world.hosts
    await cut_power(lost, heir)
    await run_task(heir, "vm.recover", name=vm.id, node_is_off=True)
    shown = await call(heir, "vm.read", vm=vm.id)
    return len(shown["disks"]) - len(vm.disks), len(shown["snapshots"])


@pytest.mark.parametrize(("task", "added"), [(SNAPSHOT, (0, 1)), (NEW_DISK, (1, 0))])
def test_a_task_without_a_quorum_succeeds_only_once_the_pool_has_the_record(
    monkeypatch, task, added
):
    async def scenario(world):
        host, (operation, fields) = world.hosts[0], task
        vm = await unprotected_vm(host)
        world.links.isolate(host)
        delay_records(monkeypatch, 1)
        await run_task(host, operation, vm=vm.id, **fields)
        return await lose_and_recover(world, vm)

    assert simulate(scenario, seed=1, prepare=only_ceph) == added


def test_the_cluster_state_stands_in_for_a_pool_that_refuses_the_record(monkeypatch):
    async def refuse(*arguments):
        raise OSError("no space left")

    async def scenario(world):
        host, (operation, fields) = world.hosts[0], SNAPSHOT
        vm = await unprotected_vm(host)
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryDriver, "write_record", refuse)
            await run_task(host, operation, vm=vm.id, **fields)
        return await lose_and_recover(world, vm)

    assert simulate(scenario, seed=1, prepare=only_ceph) == (0, 1)


def test_a_snapshot_fails_if_neither_the_pool_nor_the_cluster_state_takes_the_record(monkeypatch):
    async def scenario(world):
        host, (operation, fields) = world.hosts[0], SNAPSHOT
        vm = await unprotected_vm(host)
        world.links.isolate(host)
        delay_records(monkeypatch, POOL_WRITE_SECONDS + 1)
        with pytest.raises(TaskFailedError, match="cannot record"):
            await run_task(host, operation, vm=vm.id, **fields)
        return (await call(host, "vm.read", vm=vm.id))["snapshots"]

    assert not simulate(scenario, seed=1, prepare=only_ceph)
