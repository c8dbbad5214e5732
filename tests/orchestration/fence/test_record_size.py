"""No VM loses its fail-over in silence because its record outgrows the cluster state."""

import pytest

from novacron.cluster.state.store import MAX_VALUE_BYTES
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.host import record_size
from novacron.orchestration.networks.port_settings import PortSettings
from novacron.orchestration.storage.requests import AddDisk, RestoreSnapshot, TakeSnapshot
from novacron.units import KIB, MIB
from novacron.vm.errors import VmCapacityError
from novacron.vm.spec import Firewall, FirewallRule
from tests.orchestration.qemu_host import create, ended, state, until
from tests.orchestration.sharing import cluster_of

PROTECTED = {"pool": "team", "on_node_loss": "restart", "start": False}


def script(size, character="x"):
    return "#!/bin/sh\n#" + character * size


async def with_size(parts, vm, size):
    """Store *vm* with a record of *size* bytes, past every check, as an earlier release could."""
    vm = parts.inventory.vms[vm.id]
    rest = len(vm.model_copy(update={"user_data": script(0)}).model_dump_json())
    return await parts.inventory.update(vm.id, user_data=script(size - rest))


async def test_whatever_would_make_a_record_too_large_is_refused(new_data_directory, tmp_path):
    async with cluster_of("a", new_data_directory, tmp_path) as (a,):
        parts = a.parts
        # A quotation mark takes two bytes in the record, and so does this letter.
        for user_data in (script(510 * KIB), script(250 * KIB, '"'), script(250 * KIB, "é")):
            with pytest.raises(VmCapacityError):
                await create(parts, "db", user_data=user_data, **PROTECTED)
        await create(parts, "plain", user_data=script(510 * KIB), pool="team", start=False)
        with pytest.raises(VmCapacityError):
            await parts.vms.edit(EditVm(vm="plain", on_node_loss="restart"))

        db = await create(parts, "db", user_data=script(440 * KIB), **PROTECTED)
        await ended(parts, await parts.snapshots.create(TakeSnapshot(vm="db", name="one"), "test"))
        db = await with_size(parts, db, record_size.MAX_ACCEPTED_BYTES)
        rule = {"firewall": Firewall(rules=(FirewallRule(),))}
        settings = PortSettings(parts, None, None)
        for grow in (
            lambda: parts.snapshots.create(TakeSnapshot(vm="db", name="two"), "test"),
            lambda: parts.snapshots.restore(RestoreSnapshot(vm="db", snapshot="one"), "test"),
            lambda: parts.disks.add(AddDisk(vm="db", name="data", size_bytes=MIB), "test"),
            lambda: parts.vms.edit(EditVm(vm="db", description="x" * 100)),
            lambda: settings.change(db.id, lambda vm: vm.model_copy(update=rule)),
        ):
            with pytest.raises(VmCapacityError, match="cluster state"):
                await grow()
        assert parts.inventory.vms[db.id] == db
        await parts.vms.edit(EditVm(vm="db", memory_bytes=128 * MIB))


async def test_a_record_that_is_too_large_is_reported_and_can_be_recovered(
    new_data_directory, tmp_path
):
    assert record_size.MAX_PUBLISHED_BYTES == MAX_VALUE_BYTES
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True) as (a, b):
        db = await create(a.parts, "db", **PROTECTED)
        # The largest record that is not reported fits.
        db = await with_size(a.parts, db, MAX_VALUE_BYTES - 1280)
        assert not a.parts.fence.too_large
        await until(lambda: not state(a.parts, "db")["exposed"])
        await a.parts.fence.share(db)
        assert Description.decode(a.parts.hosted.encode_spec(db.id)).machine == db
        await b.is_indexed(db, lambda record: record.spec["user_data"] == db.user_data)

        db = await with_size(a.parts, db, MAX_VALUE_BYTES + 1)
        await until(lambda: db.id not in a.parts.fence.marked)
        await a.stop()
        await a.boot()
        assert "exceeds" in state(a.parts, "db")["exposed"]
        assert a.parts.fence.health_problem.startswith("db cannot fail over")
        await b.is_indexed(db, lambda record: record.abridged)
        await a.catalog.save_in_pool(db.id)
        await a.stop()
        await b.recover("db", node_is_off=True)
        assert b.parts.inventory.vms[db.id].user_data == db.user_data
        await with_size(b.parts, db, 100 * KIB)
        assert not b.parts.fence.health_problem
