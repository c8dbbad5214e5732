"""Restores that discard the present state, in a volume group without room for another disk."""

import pytest
import trio

from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    ResizeDisk,
    RestoreSnapshot,
    TakeSnapshot,
)
from novacron.units import GIB
from novacron.vm.errors import VmCapacityError, VmConflictError, VmUnavailableError
from novacron.vm.live import saved_memory
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.lvm import allocation, reuse, sizes
from novacron.vm.storage.lvm.driver import LvmDriver
from novacron.vm.storage.lvm.group import group_of
from tests.orchestration.disk_contents import assert_clean, mebibytes
from tests.orchestration.qemu_host import MIB, create, do, ended, failure, state, until
from tests.orchestration.replicas import write
from tests.orchestration.storage.lvm.nodes import POOL, reserve_all_free_space, san_cluster
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

FIRST = RestoreSnapshot(vm="db", snapshot="first")


@pytest.fixture
async def a(new_data_directory, tmp_path):
    """Has the running VM db, which has written since its snapshot."""
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        parts = cluster.members[0].parts
        await create(parts, "db", disk_bytes=8 * MIB, pool=POOL, restart="no")
        await write(parts, "write -P 1 0 8M")
        assert "warning" not in await do(
            parts, parts.snapshots.create, TakeSnapshot(vm="db", name="first")
        )
        await write(parts, "write -P 9 0 7M")
        yield parts


def revert(parts, request=FIRST):
    return parts.snapshots.restore(request, "test", discard=True)


async def active_lv(parts):
    return await group_of(parts.pools.get(POOL)).get(vm_named(parts.inventory, "db").disks[0].file)


async def assert_runs_with(parts, expected):
    await until(lambda: not parts.tasks.unfinished(), "the end of all tasks")
    assert (await mebibytes(parts), state(parts, "db")["state"]) == (expected, "running")
    assert (await active_lv(parts)).size_bytes >= sizes.lv_bytes(len(expected) * MIB)
    assert not parts.trash_store.entries()
    await assert_clean(parts)


async def test_a_full_pool_names_the_option_which_then_needs_no_further_disk(a):
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    await reserve_all_free_space(a)
    with pytest.raises(VmCapacityError) as refused:
        await a.snapshots.restore(FIRST, "test")
    assert "novacron vm restore db first --discard" in refused.value.remedy
    await a.vms.edit(EditVm(vm="db", protect=True))
    with pytest.raises(VmConflictError, match=r"cannot discard disk data.*protected"):
        await revert(a)
    await a.vms.edit(EditVm(vm="db", protect=False))

    before = await active_lv(a)
    result = await ended(a, await revert(a))
    assert (result["trash"], result["removed_disks"]) == ([], ["data"])
    assert (await active_lv(a)).name == before.name
    await write(a, "write -P 2 6M 64k")
    await write(a, "write -P 2 6M 1M")
    await assert_runs_with(a, [1, 1, 1, 1, 1, 1, 2, 1])


async def test_a_snapshot_warns_if_its_restore_would_not_fit(a):
    await reserve_all_free_space(a)
    a.pools._reserved_bytes -= sizes.lv_bytes(8 * MIB)
    result = await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="last", memory=False))
    assert "the snapshot cannot be restored for now (not enough space" in result["warning"]
    assert "novacron vm restore db last --discard" in result["warning"]


async def test_a_refusal_names_the_space_that_a_wipe_is_about_to_return(a):
    group, disk_bytes = group_of(a.pools.get(POOL)), sizes.lv_bytes(8 * MIB)
    async with group.wiping:
        for name, size_bytes in ("most", disk_bytes - 4 * MIB), ("rest", 4 * MIB):
            await allocation.ensure(group, f"images/{name}.raw", size_bytes, "file")
        await reserve_all_free_space(a)
        a.pools._reserved_bytes += (await a.pools.space(a.pools.get(POOL))).wiping_bytes
        await allocation.free_named(group, ["images/most.raw"])
        with pytest.raises(VmCapacityError) as refused:
            await a.snapshots.restore(FIRST, "test")
        assert "of deleted volumes will be free once they are wiped" in refused.value.why
        assert "delete unused" in refused.value.remedy
        await allocation.free_named(group, ["images/rest.raw"])
        with pytest.raises(VmCapacityError) as refused:
            await a.snapshots.restore(FIRST, "test")
        assert refused.value.remedy.startswith("try again once")
        assert "delete unused" not in refused.value.remedy
    await driver_for(a.pools, POOL).clean_up()
    await ended(a, await a.snapshots.restore(FIRST, "test"))


async def test_with_room_the_discarded_volume_is_wiped_instead(a):
    before = await active_lv(a)
    await ended(a, await revert(a))
    await assert_runs_with(a, [1] * 8)
    await driver_for(a.pools, POOL).clean_up()
    assert before.name not in (await group_of(a.pools.get(POOL)).index()).lvs


async def test_a_larger_snapshot_needs_only_the_difference(a):
    await do(a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=GIB))
    await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="large", memory=False))
    await ended(a, await revert(a))
    await assert_runs_with(a, [1] * 8)
    await driver_for(a.pools, POOL).clean_up()
    await reserve_all_free_space(a)
    large = RestoreSnapshot(vm="db", snapshot="large")
    with pytest.raises(VmCapacityError) as refused:
        await a.snapshots.restore(large, "test")
    assert "--discard" not in refused.value.remedy
    with pytest.raises(VmCapacityError):
        await revert(a, large)
    a.pools._reserved_bytes -= sizes.lv_bytes(GIB) - sizes.lv_bytes(8 * MIB)
    before = await active_lv(a)
    await ended(a, await revert(a, large))
    after = await active_lv(a)
    assert (after.name, after.size_bytes) == (before.name, sizes.lv_bytes(GIB))


async def fail(*arguments):
    raise VmUnavailableError("it broke")


@pytest.mark.parametrize("check", ["require_idle", "write_record"])
async def test_a_failed_check_keeps_the_present_state(a, monkeypatch, check):
    await reserve_all_free_space(a)
    with monkeypatch.context() as patched:
        patched.setattr(LvmDriver, check, fail)
        error = await failure(a, await revert(a))
    assert "lost its former state" not in error["what"]
    await assert_runs_with(a, [9] * 7 + [1])


@pytest.mark.parametrize("step", [(reuse, "move_overlay"), (saved_memory, "load")])
async def test_a_later_failure_leaves_the_vm_on_the_disks_of_the_snapshot(a, monkeypatch, step):
    await reserve_all_free_space(a)
    with monkeypatch.context() as patched:
        patched.setattr(*step, fail)
        error = await failure(a, await revert(a))
    assert ("lost its former state" in error["what"], error["why"]) == (True, "it broke")
    await assert_runs_with(a, [1] * 8)


async def test_a_late_cancellation_says_that_the_former_state_is_lost(a, monkeypatch):
    loading = trio.Event()

    async def hang(*arguments):
        loading.set()
        await trio.sleep_forever()

    await reserve_all_free_space(a)
    monkeypatch.setattr(saved_memory, "load", hang)
    task = await revert(a)
    await loading.wait()
    view = await a.tasks.cancel(task.id)
    assert (view["state"], view["error"]["why"]) == ("failed", "the cancellation came too late")
    assert "lost its former state" in view["error"]["what"]
    await assert_runs_with(a, [1] * 8)
