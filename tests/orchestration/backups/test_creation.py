"""Backups stay incremental through a VM's life, and a bitmap in doubt means a full read."""

import itertools
import re

import pytest
import trio

from bench.harness import ROOT
from novacron.orchestration.availability.replication import blocks
from novacron.orchestration.backups.requests import CreateBackup, OfBackup
from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.orchestration.storage.images.requests import RebuildVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    DeleteSnapshot,
    ResizeDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.vm.backups import writer
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import VmConflictError
from novacron.vm.live import bitmap_files
from novacron.vm.storage import block_jobs, block_nodes
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.availability.replication.test_replication import replica
from tests.orchestration.backups.nodes import (
    assert_no_leftovers,
    back_up,
    disks,
    listed,
    migrate,
    restored,
)
from tests.orchestration.qemu_host import MIB, bring, create, do, ended, until
from tests.orchestration.replicas import next_round, write
from tests.vm.backups.repositories import shell
from tests.vm_names import vm_named

BLOCK = 65536
_writes = itertools.count()


async def filled(parts, **more):
    vm = await create(parts, "db", disk_bytes=8 * MIB, restart="no", **more)
    await write(parts, "write -P 255 0 6M")
    return vm


async def change(parts):
    """Write one block that the last hundred calls have left alone."""
    number = next(_writes) % 128
    await write(parts, f"write -P {number + 1} {number * BLOCK} 4k")


async def stop(parts):
    await do(parts, parts.commands.stop, StopVm(vm="db", force=True))


async def start(parts):
    await do(parts, parts.commands.start, OfVm(vm="db"))


async def assert_reads(parts, blocks):
    result = await back_up(parts)
    assert (result["full_reads"], result["read_bytes"]) == ({}, blocks * BLOCK)


async def test_restic_and_qemu_img_alone_restore_a_disk_as_the_manual_shows(a, tmp_path):
    await filled(a)
    first = await back_up(a)
    assert (first["read_bytes"], first["backup"]["incremental"]) == (6 * MIB, False)
    await change(a)
    await write(a, "write -z 5M 64k")
    id = (await back_up(a))["backup"]["id"]
    await assert_no_leftovers(a)
    section = (ROOT / "docs/reference/backups.md").read_text().partition("## Without NovaCron")[2]
    script = "\n".join(re.findall(r"(?m)^    (?!export)(.*)", section.partition("\n## ")[0]))
    shell(tmp_path / "vault", script.replace("ID", id), tmp_path)
    assert (tmp_path / "root.raw").read_bytes() == disks(a)["root"]


@pytest.mark.slow
async def test_only_the_root_disk_is_read_in_full_after_a_rebuild_and_its_return(a, tmp_path):
    (tmp_path / "image").write_bytes(b"\7" * MIB)
    await bring(a, "image", tmp_path / "image", "disk")
    await filled(a)
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    await back_up(a)
    await write(a, "write -P 9 0 4k", "data")
    request = RebuildVm(vm="db", image="image", force=True, timeout=0)
    [entry] = (await do(a, a.rebuilds.rebuild, request))["trash"]
    assert list((await back_up(a))["full_reads"]) == ["root"]
    assert await restored(a) == disks(a)
    await stop(a)
    await do(a, a.trash.restore, RestoreTrashEntry(entry=entry["id"]))
    assert list((await back_up(a))["full_reads"]) == ["root"]
    await assert_no_leftovers(a)


@pytest.mark.slow
async def test_backups_stay_incremental_across_stops_and_snapshots(a):
    await filled(a)
    await back_up(a)
    for memory, stopped in ((False, False), (True, False), (False, True)):
        for action, request in (
            (a.snapshots.create, TakeSnapshot(vm="db", name="before", memory=memory)),
            (a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="before")),
        ):
            await change(a)
            if stopped:
                await stop(a)
            await do(a, action, request)
            if not stopped:
                await change(a)
            await assert_reads(a, 1 if stopped else 2)
            if stopped:
                await start(a)
    await do(a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=12 * MIB))
    await write(a, "write -P 9 11M 64k")
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    result = await back_up(a)
    assert (list(result["full_reads"]), result["read_bytes"]) == (["data"], BLOCK)
    assert await restored(a) == disks(a)
    vm = vm_named(a.inventory, "db")
    assert (
        len(
            await driver_for(a.pools, "local").bitmaps(vm.disks[0].file, a.power.state(vm.id).guest)
        )
        == 2
    )
    await assert_no_leftovers(a)


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["local", "team"])
async def test_backups_stay_incremental_across_migrations(a, b, pool, monkeypatch):
    save = bitmap_files.save

    async def save_between_writes(*arguments):
        await change(a)
        saved = await save(*arguments)
        await change(a)
        return saved

    await filled(a, pool=pool)
    await back_up(a)
    await change(a)
    await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="before", memory=False))
    with monkeypatch.context() as patch:
        patch.setattr(bitmap_files, "save", save_between_writes)
        await migrate(a, "b")
    await change(b)
    await assert_reads(b, 4 if pool == "local" else 2)
    await change(b)
    await stop(b)
    await migrate(b, "a")
    await assert_reads(a, 1)
    assert await restored(b) == disks(a)


@pytest.mark.slow
@pytest.mark.parametrize("doubt", ["crash", "crash and start", "restore", "older node", "deletion"])
async def test_a_bitmap_in_doubt_means_a_full_read(members, a, b, doubt):
    vm = await filled(a)
    await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="before", memory=False))
    await change(a)
    first = (await back_up(a))["backup"]
    await stop(a)
    await start(a)
    await change(a)
    if doubt.startswith("crash"):
        await a.power.state(vm.id).guest.kill()
        await until(lambda: vm_named(a.inventory, "db").wanted == "stopped")
        if doubt.endswith("start"):
            await start(a)
        await do(a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=9 * MIB))
    elif doubt == "restore":
        await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="before"))
    elif doubt == "deletion":
        await do(
            a, a.backups.targets.delete_backup, OfBackup(target="vault", backup=first["id"][:8])
        )
    else:
        del members[1].host.peers.methods["vm.bitmaps"]
        await migrate(a, "b")
        a = b
    assert list((await back_up(a))["full_reads"]) == ["root"]
    assert await restored(a) == disks(a)


@pytest.mark.slow
async def test_a_new_chain_begins_when_it_is_long_or_requested(a, monkeypatch):
    monkeypatch.setattr(writer, "MAX_CHAIN_FILES", 2)
    await create(a, "db", start=False)
    for full in (False, False, False, True):
        await back_up(a, full=full)
    assert [one["incremental"] for one in await listed(a)] == [False, True, False, False]


@pytest.mark.slow
@pytest.mark.parametrize("cancelled", [False, True])
async def test_a_stalled_target_holds_up_neither_guest_nor_replica(a, b, cancelled, monkeypatch):
    store, stalled, recovered = Repository.store, trio.Event(), trio.Event()

    async def stall(*arguments):
        stalled.set()
        await recovered.wait()
        return await store(*arguments)

    await filled(a, replicate_seconds=3600)
    await back_up(a)
    await change(a)
    then = disks(a)
    monkeypatch.setattr(Repository, "store", stall)
    task = await a.backups.creation.create(CreateBackup(vm="db", target="vault"), "test")
    await stalled.wait()
    await change(a)
    await next_round(a)
    assert await replica(b) == disks(a)
    await stop(a)
    await start(a)
    with pytest.raises(VmConflictError, match="being backed up"):
        await migrate(a, "b")
    if cancelled:
        await a.tasks.cancel(task.id)
    recovered.set()
    if not cancelled:
        await ended(a, task)
        assert await restored(a) == then
    assert len(await listed(a)) == 2 - cancelled
    await assert_reads(a, 1 + cancelled)
    assert await restored(a) == disks(a)
    await do(a, a.commands.stop, StopVm(vm="db", force=True))
    await assert_no_leftovers(a)


@pytest.mark.slow
async def test_a_replica_is_not_compared_again_after_stops_snapshots_and_backups(a, b, monkeypatch):
    send, tracked = blocks.ReplicaSender.send, []

    async def note(sender, number, view):
        tracked.append(view.tracked)
        await send(sender, number, view)

    await filled(a, replicate_seconds=3600)
    await next_round(a)
    monkeypatch.setattr(blocks.ReplicaSender, "send", note)
    await change(a)
    await stop(a)
    await next_round(a)
    assert await replica(b) == disks(a)
    await start(a)
    await change(a)
    await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="before", memory=False))
    await change(a)
    await back_up(a)
    await next_round(a)
    assert await replica(b) == disks(a)
    assert set(tracked) == {True}


async def test_the_guest_runs_while_a_lossy_qemu_begins_to_merge(a, monkeypatch):
    wait_scanned, running = block_jobs.wait_scanned, []

    async def note(guest):
        await wait_scanned(guest)
        running.append((await guest.execute("query-status"))["running"])

    monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
    monkeypatch.setattr(block_jobs, "wait_scanned", note)
    guest = a.power.guest_of(await filled(a))
    await back_up(a)
    assert running == [True]
    assert (await guest.execute("query-status"))["running"]


@pytest.mark.slow
@pytest.mark.root("mounts a small pool")
async def test_a_vm_with_bitmaps_migrates_out_of_a_full_pool(hosts, tmp_path):
    small, large = tmp_path / "small", tmp_path / "large"
    for host, pool in zip(hosts, (small, large), strict=True):
        pool.mkdir()
        host.vm["pools"] = {"data": str(pool)}
    await trio.run_process(["mount", "-t", "tmpfs", "-o", "size=12m", "tmpfs", small])
    try:
        async with hosts[0].running() as a, hosts[1].running() as b:
            vm = await filled(a, pool="data")
            await driver_for(a.pools, "data").add_bitmap(
                vm.disks[0].file, "backup-1", a.power.guest_of(vm)
            )
            await change(a)
            with pytest.raises(OSError, match="No space"):
                (small / "filler").write_bytes(bytes(12 * MIB))
            await migrate(a, "b")
            vm = vm_named(b.inventory, "db")
            assert await driver_for(b.pools, "data").bitmaps(
                vm.disks[0].file, b.power.guest_of(vm)
            ) == {"backup-1"}
    finally:
        await trio.run_process(["umount", "--lazy", small])
