"""Merges and moves of a large disk copy only data, while a guest that writes keeps running."""

import pytest
import trio

from novacron.orchestration.storage.requests import DeleteSnapshot, MoveDisk, TakeSnapshot
from novacron.units import GIB, KIB, MIB
from novacron.vm.errors import VmError
from novacron.vm.live import disk_move
from novacron.vm.storage import (
    block_jobs,
    block_nodes,
    extent_copy,
    missed_writes,
    nbd,
    qcow2,
    qemu_img,
)
from novacron.vm.storage.directory import paced_commit
from tests.orchestration.disk_contents import assert_clean, move
from tests.orchestration.qemu_host import create, do, failure, until
from tests.orchestration.writing_guest import WritingGuest
from tests.vm.storage.sparse_disks import TIB
from tests.vm_names import vm_named
from tests.waiting import DEADLINE


@pytest.fixture
def other(host, tmp_path):
    (tmp_path / "other").mkdir()
    host.vm["pools"] = {"other": str(tmp_path / "other")}
    return tmp_path / "other"


async def with_snapshot(parts, tmp_path, size_bytes, **more):
    await create(parts, "db", disk_bytes=size_bytes, **more)
    guest = WritingGuest(parts, tmp_path / "reference")
    await guest.write("write -P 1 0 2M", f"write -P 1 {size_bytes - MIB} 1M")
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="old", memory=False))
    await guest.write("write -P 2 1M 8M", "write -z -u 0 64K")
    return guest


async def merge(parts):
    await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="old"))
    await assert_clean(parts)


@pytest.fixture
def lossy(monkeypatch):
    monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
    monkeypatch.setattr(block_nodes, "TARGET_IS_ZERO_VERSION", (99, 0, 0))


async def test_a_merge_copies_the_writes_that_its_job_has_missed(
    host, tmp_path, monkeypatch, lossy
):
    start, wait_copied, targets = block_jobs.start, block_jobs.wait_copied, []

    async def start_and_write(qemu, command, arguments):
        await start(qemu, command, arguments)
        await guest.write("write -P 3 5T 64K")
        targets.append(arguments["base-node"])

    async def lose_the_write(*arguments):
        """Not every QEMU has the bug, and none has it on demand."""
        await wait_copied(*arguments)
        while targets:
            await guest.qemu_io("write -z 5T 64K", targets.pop())

    async with host.running() as parts:
        guest = await with_snapshot(parts, tmp_path, 8 * TIB)
        monkeypatch.setattr(block_jobs, "start", start_and_write)
        monkeypatch.setattr(block_jobs, "wait_copied", lose_the_write)
        with guest.writing(monkeypatch):
            await merge(parts)
        guest.assert_paused_only_to_switch()
        await guest.assert_disk(32 * MIB)


@pytest.mark.parametrize("outrun", [False, True])
async def test_a_large_merge_gets_its_tables_first_and_is_flushed_in_steps(
    host, tmp_path, monkeypatch, outrun
):
    """The guest would wait for each table that the job creates, and for its one large flush."""
    set_speed, flush, tables, steps = block_jobs.set_speed, nbd.Export.flush, [], []

    async def count_tables(qemu, bytes_per_second):
        tables.append(len(qcow2.locate_tables(base)))
        await set_speed(qemu, bytes_per_second)

    async def note_step(export):
        [job] = await qemu.execute("query-block-jobs")
        steps.extend([job["offset"]] if job["speed"] else [])
        await flush(export)

    monkeypatch.setattr(paced_commit, "STEP_BYTES", 64 * KIB)
    monkeypatch.setattr(paced_commit, "MAX_PASSES", 0 if outrun else 2)
    monkeypatch.setattr(block_jobs, "set_speed", count_tables)
    monkeypatch.setattr(nbd.Export, "flush", note_step)
    async with host.running() as parts:
        guest = await with_snapshot(parts, tmp_path, TIB)
        [qemu] = parts.power.all_guests()
        files = parts.pools.get("local").vms.glob("*/*.qcow2")
        [base] = [path for path in files if not qcow2.read_header(path).backing]
        await guest.write(*(f"write -P 4 {number * GIB + MIB} 4K" for number in range(1, 21)))
        await merge(parts)
        await guest.assert_disk(32 * MIB)
    assert tables[0] == 22
    assert bool(steps) != outrun


async def test_a_merge_of_a_few_seconds_of_writes_is_synced_before_qemu_drains_or_flushes_it(
    host, tmp_path, monkeypatch, lossy
):
    """Both hold up the guest for as long as the job's data takes."""
    stop_recording, sync = missed_writes.stop_recording, paced_commit.sync
    jobs, syncs_before_drain = [], []

    def note_and_sync(path):
        jobs.extend(trio.from_thread.run(qemu.execute, "query-jobs"))
        sync(path)

    async def count_syncs(*arguments):
        syncs_before_drain.append(len(jobs))
        await stop_recording(*arguments)

    monkeypatch.setattr(paced_commit, "sync", note_and_sync)
    monkeypatch.setattr(missed_writes, "stop_recording", count_syncs)
    async with host.running() as parts:
        guest = await with_snapshot(parts, tmp_path, TIB)
        [qemu] = parts.power.all_guests()
        await guest.write("write -P 4 9M 5M", "write -P 5 100M 1M")
        await merge(parts)
        await guest.assert_disk(32 * MIB)
    assert syncs_before_drain[0] >= 1
    assert jobs[0]["status"] != "ready"
    assert 0 < jobs[0]["current-progress"] < jobs[0]["total-progress"]


@pytest.mark.parametrize(("rest_mib", "step_bytes"), [(99, 16 * MIB), (14, 1), (2, 16 * MIB)])
def test_a_job_is_held_before_it_would_flush_a_whole_step(tmp_path, rest_mib, step_bytes):
    plan = paced_commit.Plan(tmp_path, 16 * MIB, [])
    assert paced_commit.next_step_bytes(plan, rest_mib * MIB) == step_bytes


async def test_a_job_that_remembers_zeroes_scans_while_the_guest_is_paused(
    host, tmp_path, monkeypatch, lossy
):
    start, states = block_jobs.start, []

    async def start_and_ask(qemu, command, arguments):
        await start(qemu, command, arguments)
        states.append((await qemu.execute("query-status"))["status"])

    monkeypatch.setattr(block_nodes, "TARGET_IS_ZERO_VERSION", (0, 0, 0))
    monkeypatch.setattr(block_jobs, "start", start_and_ask)
    async with host.running() as parts:
        guest = await with_snapshot(parts, tmp_path, 8 * GIB)
        await merge(parts)
        assert states == ["paused"]
        await guest.assert_disk(32 * MIB)


async def test_a_merge_resumes_after_its_node_died_while_it_copied_missed_writes(
    host, tmp_path, monkeypatch, lossy
):
    died = trio.Event()

    async def hang(*arguments, **options):
        died.set()
        await trio.sleep_forever()

    async def leave_the_job(qemu):
        pass

    with monkeypatch.context() as patch:
        async with host.running() as parts:
            guest = await with_snapshot(parts, tmp_path, TIB)
            patch.setattr(extent_copy, "copy", hang)
            patch.setattr(block_jobs, "cancel", leave_the_job)
            await parts.snapshots.delete(DeleteSnapshot(vm="db", snapshot="old"), "test")
            with trio.fail_after(DEADLINE):
                await died.wait()
    async with host.running() as parts:
        await assert_clean(parts)
        await parts.power.guest_of(vm_named(parts.inventory, "db")).wait_connected(DEADLINE)
        guest.attach(parts)
        await guest.assert_disk(12 * MIB)
        assert len(list(parts.pools.get("local").vms.glob("*/*.qcow2"))) == 1


async def test_a_move_allocates_only_data_and_loses_no_write(host, other, tmp_path, monkeypatch):
    start = block_jobs.start

    async def trim_and_start(qemu, command, arguments):
        if not guest.pauses:
            await guest.write("write -z -u 1M 1G")
        await start(qemu, command, arguments)

    async with host.running() as parts:
        guest = await with_snapshot(parts, tmp_path, 8 * TIB)
        monkeypatch.setattr(block_jobs, "start", trim_and_start)
        with guest.writing(monkeypatch):
            await move(parts, "other")
        guest.assert_paused_only_to_switch()
        await guest.assert_disk(32 * MIB)


@pytest.mark.parametrize("fault", ["copy fails", "guest is resumed"])
async def test_a_move_that_cannot_switch_leaves_the_disk_whole(
    host, other, tmp_path, monkeypatch, fault
):
    end_mirror = block_jobs.end_mirror

    async def fail(*arguments, **options):
        raise VmError("cannot copy", why="Input/output error")

    async def end_and_write(qemu):
        await end_mirror(qemu)
        await guest.write("aio_write -P 3 0 1M", "aio_flush")

    async with host.running() as parts:
        guest = await with_snapshot(parts, tmp_path, GIB)
        if fault == "copy fails":
            monkeypatch.setattr(extent_copy, "copy", fail)
        else:
            monkeypatch.setattr(block_jobs, "end_mirror", end_and_write)
        task = await parts.disk_moves.move(MoveDisk(vm="db", disk="root", pool="other"), "test")
        reason = "Input/output error" if fault == "copy fails" else "the guest was resumed"
        assert reason in str(await failure(parts, task))
        assert list(other.glob("machines/*")) == []
        await guest.assert_disk(16 * MIB)


async def test_a_newer_qemu_moves_a_disk_with_one_job(host, other, tmp_path, monkeypatch):
    monkeypatch.setattr(disk_move, "DIRECT_MIRROR_VERSION", (0, 0, 0))
    monkeypatch.delitem(disk_move.DIRECT_MIRROR, "target-is-zero")  # QEMU 10.0 does not know it.
    monkeypatch.delattr(qemu_img, "copy_export")
    async with host.running() as parts:
        guest = await with_snapshot(parts, tmp_path, GIB)
        await move(parts, "other")
        await guest.write("write -P 3 0 1M")
        await guest.assert_disk(16 * MIB)
        assert vm_named(parts.inventory, "db").disks[0].pool == "other"


@pytest.mark.root("mounts a small pool")
async def test_a_merge_that_fills_its_pool_is_postponed(host, other, monkeypatch, caplog, lossy):
    start, filler = block_jobs.start, other / "filler"

    async def fill_and_start(qemu, *arguments):
        monkeypatch.setattr(block_jobs, "start", start)
        with pytest.raises(OSError, match="No space"):
            filler.write_bytes(bytes(32 * MIB))
        await start(qemu, *arguments)
        with trio.fail_after(DEADLINE):
            while (await qemu.execute("query-block-jobs"))[0]["status"] != "paused":
                await trio.sleep(0.01)
        await qemu.execute("cont")  # As `vm resume` does; it clears the job's error.

    await trio.run_process(["mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", other])
    try:
        async with host.running() as parts:
            guest = await with_snapshot(parts, other.parent, 8 * GIB, pool="other")
            monkeypatch.setattr(block_jobs, "start", fill_and_start)
            await parts.snapshots.delete(DeleteSnapshot(vm="db", snapshot="old"), "test")
            await until(lambda: "postponed: cannot merge overlays of db: No space" in caplog.text)
            filler.unlink()
            await until(lambda: len(list(other.glob("machines/*/*.qcow2"))) == 1)
            await guest.assert_disk(12 * MIB)
    finally:
        await trio.run_process(["umount", "--lazy", other])
