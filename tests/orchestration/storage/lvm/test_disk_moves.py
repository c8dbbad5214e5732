"""A disk leaves an LVM pool, and returns to it."""

import pytest

from novacron.orchestration.frame.requests import StopVm
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.storage.requests import DeleteSnapshot, RestoreSnapshot, TakeSnapshot
from tests.orchestration.disk_contents import assert_clean, mebibytes, move
from tests.orchestration.qemu_host import MIB, create, do
from tests.orchestration.replicas import write
from tests.orchestration.storage.lvm.nodes import local_pool_node, san_cluster
from tests.vm_names import vm_named


@pytest.mark.slow
async def test_one_pass_deletes_an_overlay_and_merges_what_remains(host, tmp_path):
    async with local_pool_node(host, tmp_path) as parts:
        await create(parts, "db", disk_bytes=3 * MIB, pool="san", restart="no")
        await write(parts, "write -P 1 0 3M")
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="first"))
        await write(parts, "write -P 9 0 1M")
        await do(parts, parts.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
        await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="first"))
        await move(parts, "local")
        assert await mebibytes(parts) == [1, 1, 1]
        await assert_clean(parts)


@pytest.mark.slow
async def test_a_disk_moves_to_ceph_and_back_running_and_stopped(
    ceph, new_data_directory, tmp_path
):
    ceph.new_pool()
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        parts = cluster.members[0].parts
        try:
            await parts.ceph.add(AddPool(**ceph.request()))
            await create(parts, "db", disk_bytes=3 * MIB, pool="san", restart="no")
            for index, pool in enumerate(("fast", "san")):
                await write(parts, f"write -P {index + 1} {index}M 1M")
                await move(parts, pool)
            await write(parts, "write -P 3 2M 1M")
            await do(parts, parts.commands.stop, StopVm(vm="db", force=True))
            for pool in ("fast", "san"):
                await move(parts, pool)
                assert vm_named(parts.inventory, "db").disks[0].pool == pool
                assert await mebibytes(parts) == [1, 2, 3]
            assert ceph.images() == set()
            await assert_clean(parts)
        finally:
            for member in cluster.members:
                await member.parts.rbd_pools.close()
