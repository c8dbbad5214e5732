"""Real nodes use a pool whose driver they know only through the registry and ``vm.pools``."""

import pytest

from novacron.orchestration.backups.requests import AddBackupTarget, RestoreBackup
from novacron.orchestration.checks.doctor.pools import check_pool
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.storage.requests import RestoreSnapshot, TakeSnapshot
from novacron.vm.errors import VmConflictError
from tests.orchestration.backups.nodes import back_up, migrate
from tests.orchestration.disk_contents import assert_clean, mebibytes, move
from tests.orchestration.qemu_host import MIB, create, do, empty_trash, state
from tests.orchestration.replicas import write
from tests.orchestration.sharing import cluster_of
from tests.orchestration.storage.reverts import assert_reverts
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm.storage.blob_pools import blobs as blobs
from tests.vm_names import vm_named


@pytest.mark.slow
async def test_a_running_vm_is_snapshotted_backed_up_migrated_and_moved(
    blobs, new_data_directory, tmp_path, monkeypatch
):
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    settings = {"pools": {"fast": blobs}, "shared_pools": ("fast",)}
    async with cluster_of("ab", new_data_directory, tmp_path, a=settings, b=settings) as members:
        a, b = (one.parts for one in members)
        target = AddBackupTarget(name="vault", location=vault, password=PASSWORD)
        await a.backups.targets.add(target)
        await create(a, "db", disk_bytes=3 * MIB, pool="fast", restart="no")
        await write(a, "write -P 1 0 3M")

        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="first"))
        await write(a, "write -P 9 0 1M")
        assert await mebibytes(a) == [9, 1, 1]
        await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
        assert await mebibytes(a) == [1, 1, 1]
        await assert_reverts(a, "first", [1, 1, 1])

        assert (await back_up(a))["read_bytes"] == 3 * MIB
        await write(a, "write -P 2 1M 1M")
        assert (await back_up(a))["read_bytes"] == MIB
        restore = RestoreBackup(target="vault", source="db", name="copy")
        await do(a, a.backups.restores.restore, restore)
        assert vm_named(a.inventory, "copy").disks[0].pool == "fast"
        assert await mebibytes(a, "copy") == [1, 2, 1]
        await do(a, a.vms.delete, DeleteVm(vm="copy", force=True))
        await assert_clean(a)

        await migrate(a, "b")
        for pool, byte in (("local", 3), ("fast", 4)):
            await move(b, pool)
            await write(b, f"write -P {byte} {byte - 3}M 1M")
            assert vm_named(b.inventory, "db").disks[0].pool == pool
        assert (await mebibytes(b), state(b, "db")["state"]) == ([3, 4, 1], "running")

        await assert_clean(b)
        await do(b, b.vms.delete, DeleteVm(vm="db", force=True))
        for parts in (a, b):
            await empty_trash(parts)
        assert not any(path.stat().st_size >= MIB for path in tmp_path.glob("store/blobs/*"))


async def test_a_local_pool_is_listed_and_examined_but_not_replicated(blobs, host):
    async with host.running(pools={"fast": blobs}) as parts:
        pool = parts.pools.get("fast")
        shown = await parts.pool_service.describe_pool(pool)
        assert (shown["driver"], shown["path"], shown["state"]) == ("blobs", blobs, "available")
        assert (await check_pool(parts.pools, pool, None, 0, None)).code in ("", "pool.low_space")
        with pytest.raises(VmConflictError, match="qcow2"):
            await create(parts, "db", pool="fast", start=False, replicate_seconds=60)
