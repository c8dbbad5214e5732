"""Merging overlays changes no needed volume, wherever it is interrupted and however full the pool is."""

import contextlib

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from novacron.units import MIB
from novacron.vm.errors import VmCapacityError
from novacron.vm.storage import block_jobs
from novacron.vm.storage.directory import merging
from novacron.vm.storage.pool import Space
from novacron.vm.storage.volumes import plan_deletions
from tests.vm.storage.sparse_disks import TIB, Reference, qemu_io
from tests.vm.storage.volume_owner import BLOCK, VM, Owner

either_state = pytest.mark.parametrize("running", [False, True], ids=["stopped", "running"])


class NodeDiedError(Exception):
    pass


@st.composite
def trees(draw):
    names = [str(number) for number in range(draw(st.integers(1, 8)))]
    return {name: draw(st.sampled_from(["", *names[:at]])) for at, name in enumerate(names)}


@given(trees(), st.data())
def test_plans_keep_needed_and_unknown_overlays_and_leave_short_chains(tree, data):
    some = st.sets(st.sampled_from(sorted(tree)))
    needed, discarded = data.draw(some), data.draw(some)
    unknown = set(tree) - set(tree.values()) - needed - discarded
    # Each overlay wrote a block of its own, and one that all write.
    blocks = {name: {name: name, "all": name} for name in tree}

    def content(name):
        return content(tree[name]) | blocks[name] if name else {}

    before = {name: content(name) for name in needed | unknown}
    for name in plan_deletions(tree, needed, discarded):
        del tree[name]
    while merges := merging.plan_merges(tree, needed):
        lower, upper = merges[0]
        blocks[upper] = blocks[lower] | blocks[upper]
        tree[upper] = tree.pop(lower)
    assert {name: content(name) for name in before} == before
    for name in set(tree) - needed:
        assert list(tree.values()).count(name) > 1 or unknown


def leave_free(monkeypatch, pools, free_bytes):
    async def space(pool):
        return Space(1 << 30, free_bytes)

    monkeypatch.setattr(pools, "space", space)


def state(owner, running):
    return owner.running() if running else contextlib.nullcontext()


@either_state
async def test_overwritten_blocks_are_freed_without_any_free_space(
    driver, pools, monkeypatch, running
):
    owner = await Owner(driver).create()
    await owner.write(0, 40, 1)
    oldest = await owner.snapshot()
    await owner.write(0, 20, 2)
    await owner.snapshot()
    # A branch that QEMU does not have open follows the merge too.
    written = owner.disk
    await owner.restore(next(name for name in owner.expected if name not in (oldest, written)))
    await owner.write(60, 1, 3)
    before = await driver.used_bytes(owner.needed())
    async with state(owner, running):
        leave_free(monkeypatch, pools, 0)
        await owner.delete_snapshot(oldest)
    owner.check()
    assert set(await driver.list_vm_volumes(VM)) == owner.needed()
    assert await driver.used_bytes(owner.needed()) <= before - 20 * BLOCK


@either_state
async def test_a_merge_that_does_not_fit_is_not_begun(driver, pools, monkeypatch, running):
    owner = await Owner(driver).create()
    await owner.write(0, 10, 1)
    snapshot = await owner.snapshot()
    await owner.write(20, 30, 2)
    async with state(owner, running):
        leave_free(monkeypatch, pools, 9 * BLOCK)
        with pytest.raises(VmCapacityError):
            await owner.delete_snapshot(snapshot)
        assert await driver.has_unmerged_overlays(VM, owner.needed())
        leave_free(monkeypatch, pools, 10 * BLOCK)
        await driver.merge_unneeded_overlays(VM, owner)
    owner.check()
    assert list(await driver.list_vm_volumes(VM)) == [owner.disk]


@pytest.mark.parametrize("blocks", [(60, 9), (9, 60)], ids=["commit", "stream"])
async def test_an_offline_merge_may_be_killed_at_any_time(driver, blocks):
    owner = await Owner(driver).create()
    await owner.write(0, blocks[0], 1)
    snapshot = await owner.snapshot()
    await owner.write(4, blocks[1], 2)
    delay_seconds = 0.004
    while len(await driver.list_vm_volumes(VM)) > 1:
        with trio.move_on_after(delay_seconds):
            await owner.delete_snapshot(snapshot)
        owner.check()
        delay_seconds *= 1.5


@pytest.mark.parametrize("recorded", [False, True])
@pytest.mark.parametrize("active", [False, True])
async def test_a_live_commit_may_be_interrupted_around_its_record(
    driver, monkeypatch, active, recorded
):
    monkeypatch.setattr(merging, "CHEAP_STREAM_BYTES", 0)
    owner = await Owner(driver).create()
    await owner.write(0, 40, 1)
    oldest = await owner.snapshot()
    await owner.write(39, 2, 2)
    if not active:
        await owner.snapshot()
    rename = owner.rename

    async def fail(old, new):
        if recorded:
            await rename(old, new)
        raise NodeDiedError

    async with owner.running():
        owner.rename = fail
        with pytest.raises(NodeDiedError):
            await owner.delete_snapshot(oldest)
        owner.rename = rename
        owner.check()
        await driver.reconcile(VM, owner, [owner.disk])
        await owner.write(40, 2, 3)
        await driver.merge_unneeded_overlays(VM, owner)
    owner.check()
    files = {f"machines/{VM}/{path.name}" for path in driver.pool.vms.glob("*/*")}
    assert files == owner.needed()


@pytest.mark.parametrize("command", ["job-finalize", "job-dismiss", "blockdev-del"])
async def test_an_active_commit_may_be_interrupted_around_its_switch(driver, command):
    """An overlay from QEMU's command line stays open after the guest has left it."""
    owner = await Owner(driver).create()
    await owner.write(0, 40, 1)
    oldest = await owner.snapshot()
    await owner.write(39, 2, 2)
    async with owner.running() as guest:
        execute = guest.execute

        async def die(name, arguments=None, **options):
            if name == command:
                raise NodeDiedError
            return await execute(name, arguments, **options)

        guest.execute = die
        with pytest.raises(NodeDiedError):
            await owner.delete_snapshot(oldest)
        guest.execute = execute
        await driver.reconcile(VM, owner, [owner.disk])
        await owner.write(40, 2, 3)
        owner.check()
        await driver.merge_unneeded_overlays(VM, owner)
    owner.check()
    assert set(await driver.list_vm_volumes(VM)) == owner.needed()


@pytest.mark.parametrize("command", ["block-commit", "blockdev-del", "change-backing-file"])
async def test_a_commit_below_the_active_overlay_may_be_interrupted(driver, monkeypatch, command):
    monkeypatch.setattr(merging, "CHEAP_STREAM_BYTES", 0)
    owner = await Owner(driver).create()
    await owner.write(0, 40, 1)
    oldest = await owner.snapshot()
    await owner.write(39, 2, 2)
    async with owner.running() as guest:
        await owner.snapshot()
        execute = guest.execute

        async def die(name, arguments=None, **options):
            if name == command and arguments.get("node-name") != block_jobs.FILTER_NODE:
                raise NodeDiedError
            return await execute(name, arguments, **options)

        guest.execute = die
        with pytest.raises(NodeDiedError):
            await owner.delete_snapshot(oldest)
        guest.execute = execute
        owner.check()
        await driver.reconcile(VM, owner, [owner.disk])
        await owner.write(40, 2, 3)
        await driver.merge_unneeded_overlays(VM, owner)
    owner.check()
    assert set(await driver.list_vm_volumes(VM)) == owner.needed()


async def test_a_running_merge_of_older_overlays_visits_only_their_data(driver, tmp_path):
    owner, reference, visited = Owner(driver), Reference(tmp_path / "reference"), []
    await driver.create(owner.disk, 8 * TIB)
    for command in ("write -P 1 7T 1M", "write -P 2 0 2M", "write -P 3 1M 2M"):
        await qemu_io(driver.blockdev(owner.disk), command)
        reference.note(command)
        await owner.snapshot()
    async with owner.running() as guest:
        execute = guest.execute

        async def note(command, *arguments, **options):
            result = await execute(command, *arguments, **options)
            if command == "query-jobs":
                visited.extend(job["total-progress"] for job in result)
                assert max(visited, default=0) <= 2 * MIB
            return result

        guest.execute = note
        for _ in range(2):
            tree = await driver.list_vm_volumes(VM)
            await owner.delete_snapshot(next(name for name in tree if not tree[name]))
    assert (len(await driver.list_vm_volumes(VM)), max(visited)) == (2, 2 * MIB)
    await reference.assert_equals(driver.blockdev(owner.disk))


@pytest.mark.parametrize("active", [False, True])
async def test_a_cancelled_commit_keeps_no_snapshot_from_being_copied(driver, monkeypatch, active):
    monkeypatch.setattr(merging, "CHEAP_STREAM_BYTES", 0)
    owner = await Owner(driver).create()
    await owner.write(0, 40, 1)
    oldest = await owner.snapshot()
    await owner.write(39, 2, 2)

    async def die(*_):
        raise NodeDiedError

    async with owner.running():
        if not active:
            await owner.snapshot()
        with monkeypatch.context() as patched, pytest.raises(NodeDiedError):
            patched.setattr(block_jobs, "wait_copied", die)
            await owner.delete_snapshot(oldest)
        await driver.reconcile(VM, owner, [owner.disk])
        await owner.write(40, 2, 3)
        async with driver.as_qcow2(frozen := await owner.snapshot()):
            pass
        await owner.delete_snapshot(frozen)
    owner.check()
    assert set(await driver.list_vm_volumes(VM)) == owner.needed()
