"""Snapshots, clones, backups, the trash and quotas of real VMs in a volume group."""

from functools import partial

import pytest

from novacron.orchestration.backups.requests import (
    AddBackupTarget,
    ReplaceFromBackup,
    RestoreBackup,
)
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.requests import DeleteVm, OfVm
from novacron.orchestration.host.costs import task_started
from novacron.orchestration.storage.images.requests import RebuildVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    DeleteSnapshot,
    ResizeDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.units import GIB
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import VARIABLES_NAME
from novacron.vm.errors import ProjectQuotaError, VmCapacityError
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.backups.nodes import back_up
from tests.orchestration.backups.test_creation import start, stop
from tests.orchestration.backups.test_views import stalled_backup
from tests.orchestration.disk_contents import assert_clean, mebibytes
from tests.orchestration.projects.shop import add_project, edit_project, settled
from tests.orchestration.qemu_host import MIB, bring, create, do, empty_trash, ended, state, until
from tests.orchestration.replicas import write
from tests.orchestration.storage.lvm.nodes import POOL, san_cluster
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


@pytest.fixture
async def node(new_data_directory, tmp_path, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    settings = {"scratch_bytes": 16 * MIB}
    async with san_cluster("a", new_data_directory, tmp_path, a=settings) as cluster:
        parts = cluster.members[0].parts
        target = AddBackupTarget(name="vault", location=vault, password=PASSWORD)
        await parts.backups.targets.add(target)
        yield parts


async def with_cost(parts, action, request):
    """Run a task, and return what its submitter is told beforehand, and its result."""
    task = await action(request, "test")
    cost = task_started(parts.node[Orchestration].host, task)["cost"]
    return cost, await ended(parts, task)


async def volumes(parts):
    return await driver_for(parts.pools, POOL).list_vm_volumes(vm_named(parts.inventory, "db").id)


async def restored(parts, **more):
    request = RestoreBackup(target="vault", source="db", name="copy", **more)
    await do(parts, parts.backups.restores.restore, request)
    await until(lambda: not vm_named(parts.inventory, "copy").disks[0].restoring, "the copy")
    assert vm_named(parts.inventory, "copy").disks[0].pool == POOL
    found = await mebibytes(parts, "copy")
    await do(parts, parts.vms.delete, DeleteVm(vm="copy", force=True))
    return found


async def test_a_running_vm_is_snapshotted_resized_cloned_and_trashed(node):
    a = node
    await create(a, "db", disk_bytes=3 * MIB, pool=POOL, restart="no")
    await write(a, "write -P 1 0 3M")
    cost, _ = await with_cost(a, a.snapshots.create, TakeSnapshot(vm="db", name="first"))
    assert cost.startswith("the snapshot takes ")
    assert f"in pool {POOL}" in cost
    await write(a, "write -P 9 0 1M")
    cost, _ = await with_cost(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
    assert "trash" in cost
    assert (await mebibytes(a), state(a, "db")["state"]) == ([1, 1, 1], "running")

    await do(a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=40 * MIB))
    await write(a, "write -P 2 39M 1M")
    await do(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="first"))
    cost, _ = await with_cost(a, a.clones.clone, CloneVm(vm="db", name="twin"))
    assert "temporary snapshot" in cost
    expected = [1, 1, 1, *[0] * 36, 2]
    assert await mebibytes(a, "twin") == await mebibytes(a) == expected

    before = await volumes(a)
    for action, request in (
        (a.disks.add, AddDisk(vm="db", name="data", size_bytes=900 * GIB)),
        (a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=900 * GIB)),
    ):
        with pytest.raises(VmCapacityError, match="GiB needed"):
            await action(request, "test")
    assert await volumes(a) == before

    cost, result = await with_cost(a, a.vms.delete, DeleteVm(vm="db", force=True, trash=True))
    assert "until they are purged" in cost
    await do(a, a.trash.restore, RestoreTrashEntry(entry=result["trash"][-1]["id"], name="db"))
    await start(a)
    assert await mebibytes(a) == expected
    await assert_clean(a)


async def test_a_running_vm_is_rebuilt_and_gets_its_old_root_disk_back(node, tmp_path):
    (tmp_path / "image").write_bytes(b"\7" * MIB)
    await bring(node, "image", tmp_path / "image", "disk")
    await create(node, "db", pool=POOL, firmware="uefi")
    await write(node, "write -P 1 0 1M")
    request = RebuildVm(vm="db", image="image", force=True, timeout=0)
    [entry] = (await do(node, node.rebuilds.rebuild, request))["trash"]
    assert await mebibytes(node) == [7]
    await stop(node)
    await do(node, node.trash.restore, RestoreTrashEntry(entry=entry["id"]))
    assert await mebibytes(node) == [1]
    await empty_trash(node)
    assert len(await volumes(node)) == 1
    await assert_clean(node)


async def test_backups_need_no_volume_and_never_fail_the_guest(node):
    a = node
    await create(a, "db", disk_bytes=20 * MIB, pool=POOL, restart="no")
    await write(a, "write -P 1 0 19M")
    await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="below", memory=False))
    before = await volumes(a)
    async with stalled_backup(a) as outcome:
        await write(a, "write -P 2 0 1M")
        assert await volumes(a) == before
    assert outcome[0].result["read_bytes"] == 19 * MIB, outcome[0].error
    assert await restored(a) == [1] * 19 + [0]

    async with stalled_backup(a) as outcome:
        await write(a, "write -P 3 0 18M")
    assert "filled the scratch space" in outcome[0].error["why"]
    assert state(a, "db")["state"] == "running"

    await stop(a)
    async with stalled_backup(a) as outcome:
        assert await volumes(a) == before
    assert outcome[0].result["read_bytes"] == 18 * MIB, outcome[0].error
    await start(a)
    await write(a, "write -P 4 19M 1M")
    assert (await back_up(a))["read_bytes"] == MIB
    assert await restored(a, live=True) == [3] * 18 + [1, 4]

    await write(a, "write -P 5 0 1M")
    await do(a, a.backups.disks.replace, ReplaceFromBackup(vm="db", target="vault"))
    assert await mebibytes(a) == [3] * 18 + [1, 4]
    await assert_clean(a)


async def test_uefi_and_tpm_state_go_into_snapshots_clones_and_backups(node):
    a = node

    async def state_of(name):
        return await state_files.read_all(a.pools, vm_named(a.inventory, name), {})

    await create(a, "db", pool=POOL, firmware="uefi", tpm=True, restart="no")
    await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="first"))
    await back_up(a)
    await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
    await stop(a)
    # The firmware has written nothing, so a new store would look like the copy of this one.
    state = await state_of("db")
    marked = {**state, VARIABLES_NAME: b"marked" + state[VARIABLES_NAME][len(b"marked") :]}
    await state_files.write_all(a.pools, vm_named(a.inventory, "db"), marked)
    await back_up(a)
    await do(a, a.clones.clone, CloneVm(vm="db", name="twin"))
    await do(a, a.backups.restores.restore, RestoreBackup(target="vault", source="db", name="copy"))
    kept = await state_of("db")
    assert len(kept) == 2
    assert all(kept.values())
    assert kept == marked
    assert await state_of("copy") == await state_of("twin") == kept
    await do(a, a.commands.start, OfVm(vm="copy"))
    await assert_clean(a)


async def test_a_snapshot_counts_against_the_quota_on_every_node(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        a, b = (one.parts for one in cluster.members)
        await add_project(a, b, disk_bytes=10 * MIB)
        await edit_project(a, b, allows=["user-network"], pools=[POOL])
        await create(a, "shop_db", disk_bytes=4 * MIB, pool=POOL, start=False)
        taken = await do(a, a.snapshots.create, TakeSnapshot(vm="shop_db", name="first"))
        assert "quota" in taken["warning"]
        assert "--discard" in taken["warning"]
        revert = partial(a.snapshots.restore, discard=True)
        await do(a, revert, RestoreSnapshot(vm="shop_db", snapshot="first"))
        await settled(a, b, disk_bytes=8 * MIB)
        for action, request in (
            (a.snapshots.create, TakeSnapshot(vm="shop_db", name="second")),
            (a.snapshots.restore, RestoreSnapshot(vm="shop_db", snapshot="first")),
        ):
            with pytest.raises(ProjectQuotaError, match="8 MiB in use, 4 MiB more"):
                await action(request, "test")
        await do(a, a.snapshots.delete, DeleteSnapshot(vm="shop_db", snapshot="first"))
        await settled(a, b, disk_bytes=4 * MIB)
