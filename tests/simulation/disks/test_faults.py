"""What the simulated pools do under faults, and that the ledger sees each kind of damage."""

from __future__ import annotations

import errno
import os
import shutil
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.storage import qcow2
from novacron.vm.storage.directory import disk_locks, nfs_mounts
from novacron.vm.storage.pool import Pool
from tests.simulation.disks import ledger
from tests.simulation.disks.bare import bare_storage, create_disk, start_qemu
from tests.simulation.disks.fenced_pool import FencedWriters
from tests.simulation.disks.layers import BlockError
from tests.simulation.disks.mounts import Hung
from tests.simulation.disks.storage import LEASE_SECONDS


async def writing(storage, host, disk, writes=5, **options):
    qemu = await start_qemu(storage, host, disk, **options)
    for _ in range(writes):
        await qemu.guest_write()
    return qemu


async def queue_write(storage, qemu):
    """Cut the QEMU's host off with a write in flight; the list gets that write's error."""
    errors = []

    async def write():
        try:
            await qemu.guest_write()
        except BlockError as exc:
            errors.append(exc.errno)

    storage.hang(host=qemu.host)
    storage.nursery.start_soon(write)
    await trio.sleep(1)
    assert qemu.has_requests
    return errors


async def switch_to_overlay(qemu, disk):
    overlay = create_disk(disk.with_name("overlay.qcow2"), disk.name)
    data = {"node-name": "disk-root", "snapshot-file": str(overlay), "snapshot-node-name": "top"}
    actions = [{"type": "blockdev-snapshot-sync", "data": data}]
    await qemu.execute("transaction", {"actions": actions})
    return overlay


def only_violation(storage):
    [text] = storage.ledger.violations
    return text


@given(st.integers(1, 600), st.data())
def test_a_disk_is_torn_exactly_if_a_block_lacks_its_last_write(last, data):
    blocks = {ledger.block_of(number): ledger.stamp(number, 1) for number in range(1, last + 1)}
    assert (ledger.last_write(blocks), ledger.why_torn(blocks)) == (last, "")
    block = data.draw(st.sampled_from(sorted(blocks)))
    if ledger.last_write(rest := blocks | {block: b""}) == last:
        assert "but not write" in ledger.why_torn(rest)


async def test_a_dead_hosts_locks_last_until_its_lease_ends(autojump_clock, tmp_path):
    async with bare_storage(tmp_path, nfs="locks") as storage:
        disk, storage.caller = create_disk(tmp_path / "nfs" / "root.qcow2"), "n2"
        assert nfs_mounts.read_mount(disk.parent)[1:] == ("", LEASE_SECONDS)
        await writing(storage, "n1", disk)
        storage.power_off("n1")
        await trio.sleep_until(storage.fence_end("nfs", "n1") - 1)
        assert disk_locks.is_locked_for_takeover(disk)
        with pytest.raises(BlockError, match="Is another process using the image"):
            await start_qemu(storage, "n2", disk)
        await trio.sleep(1)
        assert not disk_locks.is_locked_for_takeover(disk)
        await writing(storage, "n2", disk)
        assert (storage.ledger.confirmed("0a"), storage.ledger.violations) == (10, [])


async def test_without_leases_a_dead_hosts_locks_last_until_it_boots(autojump_clock, tmp_path):
    async with bare_storage(tmp_path, nfs="plain") as storage:
        disk, storage.caller = create_disk(tmp_path / "nfs" / "root.qcow2"), "n2"
        assert "NFS 3" in nfs_mounts.read_mount(disk.parent).problem
        await writing(storage, "n1", disk)
        storage.power_off("n1")
        await trio.sleep(3600)
        assert qcow2.is_in_use(disk)
        storage.power_on("n1")
        assert not qcow2.is_in_use(disk)


async def test_a_write_fails_once_its_lease_has_ended(autojump_clock, tmp_path):
    async with bare_storage(tmp_path, nfs="locks") as storage:
        disk = create_disk(tmp_path / "nfs" / "root.qcow2")
        errors = await queue_write(storage, await writing(storage, "n1", disk))
        await trio.sleep(LEASE_SECONDS)
        await writing(storage, "n2", disk)
        storage.heal()
        await trio.sleep(1)
        assert (errors, storage.ledger.violations) == ([errno.EIO], [])


async def test_no_lease_ends_while_the_server_hangs(autojump_clock, tmp_path):
    async with bare_storage(tmp_path, nfs="locks") as storage:
        qemu = await writing(storage, "n1", create_disk(tmp_path / "nfs" / "root.qcow2"))
        storage.hang("nfs")
        await trio.sleep(10 * LEASE_SECONDS)
        storage.heal()
        await qemu.guest_write()
        assert storage.ledger.confirmed("0a") == 6


@pytest.mark.parametrize("kind", ["locks", "plain"])
async def test_the_late_write_of_a_killed_qemu_is_a_second_writer(autojump_clock, tmp_path, kind):
    async with bare_storage(tmp_path, nfs=kind) as storage:
        disk = create_disk(tmp_path / "nfs" / "root.qcow2")
        await queue_write(storage, first := await writing(storage, "n1", disk))
        first.close()
        await trio.sleep(LEASE_SECONDS)
        await writing(storage, "n2", disk, locking="off")
        assert storage.ledger.violations == []
        storage.heal()
        assert "a write of the QEMU of db on n1 has landed" in only_violation(storage)


@pytest.mark.parametrize("remedy", ["copy", "reset"])
async def test_a_late_write_misses_a_copy_and_ends_with_its_host(autojump_clock, tmp_path, remedy):
    async with bare_storage(tmp_path, nfs="plain") as storage:
        disk, storage.caller = create_disk(tmp_path / "nfs" / "root.qcow2"), "n2"
        await queue_write(storage, await writing(storage, "n1", disk))
        if remedy == "copy":
            os.rename(shutil.copy(disk, disk.with_name("copy")), disk)
        else:
            storage.power_off("n1")
            storage.power_on("n1")
        second = await writing(storage, "n2", disk, locking="off")
        storage.heal()
        await second.guest_write()
        assert (storage.ledger.confirmed("0a"), storage.ledger.violations) == (11, [])


async def test_a_write_to_a_former_copy_is_a_second_writer_unless_its_host_has_just_woken(
    autojump_clock, tmp_path
):
    async with bare_storage(tmp_path) as storage:
        disk = create_disk(tmp_path / "n1" / "root.qcow2")
        first = await writing(storage, "n1", disk)
        shutil.copy(disk, copy := disk.with_name("copy.qcow2"))
        await writing(storage, "n2", copy)
        storage.set_suspended("n1", True)
        storage.set_suspended("n1", False)
        await first.guest_write()
        assert storage.ledger.violations == []
        await trio.sleep(1)
        await first.guest_write()
        assert "on n1 writes after the QEMU of db on n2 has begun" in only_violation(storage)


async def test_writes_into_an_overlay_that_the_next_host_does_not_open_are_lost(
    autojump_clock, tmp_path
):
    async with bare_storage(tmp_path, nfs="locks") as storage:
        disk = create_disk(tmp_path / "nfs" / "root.qcow2")
        await switch_to_overlay(first := await writing(storage, "n1", disk), disk)
        await first.guest_write()
        first.close()
        await writing(storage, "n2", disk)
        assert "lacks the confirmed write 6" in only_violation(storage)


@pytest.mark.parametrize("name", ["root.qcow2", "overlay.qcow2"])
async def test_the_deletion_of_a_file_in_use_loses_writes(autojump_clock, tmp_path, name):
    async with bare_storage(tmp_path, nfs="locks") as storage:
        disk = create_disk(tmp_path / "nfs" / "root.qcow2")
        await switch_to_overlay(qemu := await writing(storage, "n1", disk), disk)
        disk.with_name(name).unlink()
        await qemu.guest_write()
        assert f"its file {name} is missing" in only_violation(storage)


async def test_a_fenced_pool_refuses_a_former_owners_deletion(autojump_clock, tmp_path):
    def at(generation):
        return SimpleNamespace(id="0a", name="db", current_generation=lambda: generation)

    async with bare_storage(tmp_path, ceph="fenced") as storage:
        pool = Pool("ceph", tmp_path / "ceph")
        first, second = (create_disk(pool.vms / "0a" / name) for name in ("a.qcow2", "b.qcow2"))
        writers = FencedWriters(storage, pool, "0a")
        async with writers.as_owner(at(1)):
            first.unlink()
            await writers.fence_other_nodes(at(2))
            with pytest.raises(OSError, match="Operation canceled"):
                second.unlink()


async def test_a_hung_mount_stops_only_its_own_hosts_calls(autojump_clock, tmp_path):
    async with bare_storage(tmp_path, nfs="locks") as storage:
        disk = create_disk(tmp_path / "nfs" / "root.qcow2")
        storage.hang("nfs", "n1")
        for call in (disk.stat, disk.read_bytes, disk.unlink, lambda: [*disk.parent.iterdir()]):
            with pytest.raises(Hung):
                call()
        storage.caller = "n2"
        assert disk.exists()


async def test_a_full_pool_takes_no_new_file_and_no_new_block(autojump_clock, tmp_path):
    async with bare_storage(tmp_path, nfs="locks") as storage:
        disk, events = create_disk(tmp_path / "nfs" / "root.qcow2"), []
        qemu = await writing(storage, "n1", disk, writes=3)
        qemu.on_event = lambda name, data: events.append((name, data["nospace"]))
        storage.fill("nfs")
        assert os.statvfs(disk).f_bavail == 0
        with pytest.raises(OSError, match="No space left"):
            disk.with_name("new").touch()
        with pytest.raises(BlockError, match="No space left"):
            await qemu.guest_write()
        storage.empty()
        await qemu.guest_write()
        assert (events, storage.ledger.confirmed("0a")) == ([("BLOCK_IO_ERROR", True)], 4)
