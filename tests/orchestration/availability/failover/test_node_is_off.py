"""``vm recover --node-is-off`` ends the waits for a silent node, with real QEMUs and locks."""

import pytest
import trio

from novacron.cluster.fence.heartbeat import FENCED, HEARTBEAT_PREFIX
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.fence.keys import SPEC_PREFIX
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import WriteFence
from novacron.vm.storage.qcow2 import is_in_use
from tests.orchestration.availability.failover.test_fences import (
    starts_with_locks,
    taken_awaiting,
)
from tests.orchestration.qemu_host import create, disk_path, state, until
from tests.orchestration.sharing import cluster_of
from tests.vm_names import has_vm

pytestmark = pytest.mark.slow


async def protected_vm(node, name):
    vm = await create(node.parts, name, pool="team", on_node_loss="restart")
    await until(lambda: not node.parts.fence.exposed(vm), "its fail-over")
    return vm


async def test_a_vm_leaves_a_cleanly_stopped_node_only_once_its_qemu_has_ended(
    new_data_directory, tmp_path
):
    async with cluster_of("abc", new_data_directory, tmp_path, failover=True) as (a, b, c):
        db, web = await protected_vm(a, "db"), await protected_vm(a, "web")
        for vm in (db, web):
            await b.is_indexed(vm, lambda record: record.spec["wanted"] == "running")
        await a.parts.fencing.leave()
        await a.stop(power_off=False)
        with pytest.raises(VmConflictError, match="still holds its lease"):
            await b.recover("db")
        with pytest.raises(VmConflictError, match="holds the lock"):
            await b.recover("db", node_is_off=True)
        listed = (await b.stranded())["db"]
        assert listed["failover_wait"]["kind"] == "planned_stop"
        assert "--node-is-off" in listed["why"]

        a.host.end()
        await until(lambda: not is_in_use(disk_path(b.parts, db.disks[0])), "the end of QEMU")
        assert (await b.recover("db", node_is_off=True))["running"]
        assert starts_with_locks(b.parts.power.state(db.id).guest)
        assert (await b.service.store.get(HEARTBEAT_PREFIX + "a")).value != FENCED
        assert (await b.stranded())["web"]["failover_wait"]["kind"] == "planned_stop"
        assert not has_vm(c.parts, "web")

        await a.boot()
        await until(lambda: db.id not in a.parts.inventory.vms, "the release of the VM")
        assert not a.parts.power.state(db.id).has_qemu


async def test_the_wait_for_a_watchdog_ends_unless_an_earlier_host_may_write_too(
    new_data_directory, tmp_path
):
    async with cluster_of("abc", new_data_directory, tmp_path, failover=True) as (a, b, c):
        db, web = await protected_vm(a, "db"), await protected_vm(a, "web")
        store = b.service.store
        for vm in (db, web):
            await b.is_indexed(vm, lambda record: record.spec["wanted"] == "running")
        await a.stop()
        # As if the host had had a watchdog, and had itself waited for one before it ran web.
        for vm, taken in ((db, None), (web, taken_awaiting(reset_seconds=3600))):
            described = Description.decode((await store.get(SPEC_PREFIX + vm.id)).value)
            machine = described.machine.model_copy(update={"taken": taken, "wanted": "running"})
            update = {"fence": WriteFence(reset_seconds=3600), "machine": machine}
            await store.put(SPEC_PREFIX + vm.id, described.model_copy(update=update).encode())

        async def heir_of(name):
            while True:
                for node in (one for one in (b, c) if has_vm(one.parts, name)):
                    if wait := state(node.parts, name).get("failover_wait"):
                        assert wait["kind"] == "watchdog"
                        assert wait["until"] > clock.wall() + 3000
                        return node
                await trio.sleep(0.1)

        with pytest.raises(VmConflictError, match="had it earlier"):
            await (await heir_of("web")).recover("web", node_is_off=True)
        heir = await heir_of("db")
        with pytest.raises(VmConflictError):
            await heir.recover("db")
        with pytest.raises(VmConflictError, match=f"--on {heir.name} --node-is-off"):
            await (c if heir is b else b).recover("db", node_is_off=True)
        assert (await heir.recover("db", node_is_off=True))["running"]
        assert "failover_wait" not in state(heir.parts, "db")
