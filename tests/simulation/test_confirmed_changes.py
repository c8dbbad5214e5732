"""``vm recover`` finds a VM as the last successful command has left it."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from tests.orchestration.qemu_host import create
from tests.simulation.calls import call, run_task
from tests.simulation.test_findings import only_ceph
from tests.simulation.test_pool_records import cut_power, delay_records, unprotected_vm
from tests.simulation.world import simulate


async def recovered(world, id):
    lost, heir, _ = world.hosts
    await cut_power(lost, heir)
    await run_task(heir, "vm.recover", name=id, node_is_off=True)
    return await call(heir, "vm.read", vm=id)


@pytest.mark.parametrize(
    ("operation", "fields", "state"),
    [("vm.start", {}, "running"), ("vm.stop", {"force": True}, "stopped")],
)
def test_a_recovery_has_the_power_state_that_was_confirmed_without_a_quorum(
    monkeypatch, operation, fields, state
):
    async def scenario(world):
        host = world.hosts[0]
        vm = await unprotected_vm(host)
        if state == "stopped":
            await run_task(host, "vm.start", vm=vm.id)
            await trio.sleep(10)
        world.links.isolate(host)
        delay_records(monkeypatch, 1)
        await run_task(host, operation, vm=vm.id, **fields)
        return (await recovered(world, vm.id))["state"]

    assert simulate(scenario, seed=1, prepare=only_ceph) == state


def test_a_recovery_has_an_edit_that_was_confirmed_without_a_quorum(monkeypatch):
    async def scenario(world):
        host = world.hosts[0]
        vm = await unprotected_vm(host)
        world.links.isolate(host)
        delay_records(monkeypatch, 1)
        await call(host, "vm.edit", vm=vm.id, protect=True)
        return (await recovered(world, vm.id))["protect"]

    assert simulate(scenario, seed=1, prepare=only_ceph)


@pytest.mark.parametrize("is_clone", [False, True])
def test_a_new_vm_can_be_recovered_as_soon_as_its_task_has_succeeded(monkeypatch, is_clone):
    async def update_late(*arguments):
        await trio.sleep(1)
        await update(*arguments)

    async def scenario(world):
        host = world.hosts[0]
        parts, original = host.boot.parts, await unprotected_vm(host)
        if is_clone:
            await run_task(host, "vm.clone", vm=original.id, name="new", start=True)
        else:
            await host.boot.call(partial(create, parts, "new", pool="ceph", start=True))
        [vm] = parts.inventory.vms_named("new")
        return (await recovered(world, vm.id))["state"]

    update = VmCatalog._update_vm_record
    monkeypatch.setattr(VmCatalog, "_update_vm_record", update_late)
    assert simulate(scenario, seed=1, prepare=only_ceph) == "running"


def test_a_start_and_a_stop_succeed_although_neither_record_can_be_written(monkeypatch):
    async def scenario(world):
        host = world.hosts[0]
        vm = await unprotected_vm(host)
        world.links.isolate(host)
        delay_records(monkeypatch, float("inf"))
        await run_task(host, "vm.start", vm=vm.id)
        await run_task(host, "vm.stop", vm=vm.id, force=True)
        return (await call(host, "vm.read", vm=vm.id))["state"]

    assert simulate(scenario, seed=1, prepare=only_ceph) == "stopped"
