"""A VM is taken over from a node of release 290191266 at each step of a round, and loses no write.

That release publishes no change of a round's tasks, but marks the spec as ``in_round`` beforehand.
"""

from __future__ import annotations

from contextlib import suppress
from unittest.mock import patch

import pytest
import trio

from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.vms.overlays import Overlays
from novacron.vm.errors import VmError
from novacron.vm.live import overlays
from novacron.vm.storage.directory.merging import OverlayMerger
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.rbd.snapshots import RbdSnapshots
from tests.orchestration.disk_contents import assert_clean, mebibytes
from tests.orchestration.networks.reserving import nodes
from tests.orchestration.qemu_host import MIB, create, do, until
from tests.orchestration.replicas import write
from tests.sampling import soak_only
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

COMMON = [(Overlays, "create"), (Overlays, "prepare"), (overlays, "switch_overlays")]
STEPS = {
    "team": [*COMMON, (OverlayMerger, "_commit_active"), (OverlayMerger, "run")],
    "fast": [*COMMON, (RbdSnapshots, "prune")],
}


async def send_round(parts, vm, value):
    snapshots = parts.temporary_snapshots
    async with snapshots.reading(vm, "site-1"):
        await snapshots.create(vm, "site-1", "", f"site-dr/{value}")
        await write(parts, f"write -P {value} 0 1M")


async def lose_after(step, old, new, value):
    """The spec is that from the beginning of the round, and the guest writes until the end."""
    vm, untouched, reached, specs = vm_named(old.inventory, "db"), getattr(*step), trio.Event(), []
    prepare = old.overlays.reconciled_guest

    async def note_spec(id):
        described = Description.decode(old.hosted.encode_spec(id))
        specs.append(described.model_copy(update={"in_round": True}).encode())
        return await prepare(id)

    async def stall(*arguments, **options):
        await untouched(*arguments, **options)
        reached.set()
        await trio.sleep_forever()

    async def begin():
        with suppress(VmError):
            await send_round(old, vm, 99)

    async with trio.open_nursery() as nursery:
        with patch.object(*step, stall), patch.object(old.overlays, "reconciled_guest", note_spec):
            nursery.start_soon(begin)
            await reached.wait()
        await write(old, f"write -P {value} 0 1M")
        await old.ownership.drop_vm(vm.id)
    assert await new.hosted.rank_vms({vm.id: specs[0]}, [old.context.own.id], {}) == {vm.id: 0}
    assert await new.hosted.check_vms({vm.id: specs[0]}) == {}
    await new.takeovers.adopt(vm.id, specs[0], old.context.own.id)
    await new.hosted.unmark_for_failover(vm.id)  # These nodes have no leases.
    await new.power.start(new.inventory.get(vm.id))
    assert await mebibytes(new) == [value, 1, 1, 1], step
    assert not new.inventory.get(vm.id).where


async def lose_at_each_step(old, new, pool):
    vm = await create(old, "db", pool=pool, disk_bytes=4 * MIB, on_node_loss="restart")
    await write(old, "write -P 1 0 4M")
    for value, step in enumerate(STEPS[pool], 2):
        await lose_after(step, old, new, value)
        old, new = new, old
        await send_round(old, vm, value)
        await until(lambda parts=old: not parts.tasks.active(vm.id), "the merge")
        assert len(await driver_for(old.pools, pool).list_vm_volumes(vm.id)) == 1, step
    await assert_clean(old)
    await do(old, old.vms.delete, DeleteVm(vm="db", force=True))


async def test_in_a_shared_directory(hosts, tmp_path):
    pool = {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running(**pool) as a, hosts[1].running(**pool) as b:
        await lose_at_each_step(a, b, "team")


@soak_only
async def test_in_ceph(ceph, new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as members:
        a, b = (one.parts for one in members)
        try:
            await a.ceph.add(AddPool(**ceph.request()))
            await until(lambda: b.rbd_pools.servers, "the pool on the other node")
            await lose_at_each_step(a, b, "fast")
        finally:
            for parts in (a, b):
                await parts.rbd_pools.close()
