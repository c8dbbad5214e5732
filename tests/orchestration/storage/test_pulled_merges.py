"""A large disk whose data is in the active overlay is merged by copying only the backing file."""

import os
import signal

import pytest
import trio

from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.orchestration.storage.requests import DeleteSnapshot, TakeSnapshot
from novacron.units import GIB, KIB, MIB
from novacron.vm.errors import VmError
from novacron.vm.storage import block_jobs, nbd, qcow2
from novacron.vm.storage.directory import pulling
from tests.orchestration.disk_contents import assert_clean
from tests.orchestration.qemu_host import bring, create, do, until
from tests.orchestration.writing_guest import WritingGuest
from tests.vm.storage.sparse_disks import TIB, qemu_io
from tests.vm_names import vm_named
from tests.waiting import DEADLINE


@pytest.fixture(autouse=True)
def by_data_alone(monkeypatch):
    monkeypatch.setattr(pulling, "MIN_SAVED_BYTES", 0)


@pytest.fixture
def no_job(monkeypatch):
    monkeypatch.delattr(block_jobs, "start")


async def snapshot(parts, name):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name=name, memory=False))


async def delete(parts, name):
    await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot=name))
    await assert_clean(parts)


async def with_snapshots(parts, tmp_path, size_bytes=TIB, *, base=True, **more):
    """The snapshot old has data, and zeros that hide data of the snapshot base."""
    await create(parts, "db", disk_bytes=size_bytes, **more)
    guest = WritingGuest(parts, tmp_path / "reference")
    if base:
        await guest.write("write -P 1 0 2M", "write -P 1 50G 4M")
        await snapshot(parts, "base")
    await guest.write("write -z -u 0 128K", "write -P 2 1M 512K", "write -z -u 2G 1G")
    await guest.write(f"write -P 2 {size_bytes - MIB} 1M")
    await snapshot(parts, "old")
    await guest.write("write -P 3 1280K 6M")
    return guest


def files_of(parts, pool="local"):
    return list(parts.pools.get(pool).vms.glob("*/*.qcow2"))


async def active_node(qemu):
    [node] = [one["inserted"] for one in await qemu.execute("query-block") if "root" in one["qdev"]]
    return node


@pytest.mark.parametrize(("base", "restarted"), [(False, False), (True, True)])
async def test_only_the_backing_file_is_copied_while_the_guest_writes(
    host, tmp_path, monkeypatch, base, restarted
):
    copy_on_read, copied, commands = nbd.Export.copy_on_read, [], []

    async def race(export, offset, length):
        copied.append(length)
        await guest.write(f"write -P 4 {offset + 4 * KIB} 4K")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(guest.write, f"write -P 5 {offset + length - 8 * KIB} 4K")
            await copy_on_read(export, offset, length)

    async def write_and_execute(command, *arguments, **options):
        commands.append(command)
        await guest.write(f"write -P 6 {50 * GIB + len(commands) * 4 * KIB} 512")
        return await execute(command, *arguments, **options)

    async with host.running() as parts:
        guest = await with_snapshots(parts, tmp_path, base=base)
        if restarted:  # QEMU then opens the backing files by itself.
            await restart(parts, guest)
        [qemu] = parts.power.all_guests()
        execute, before = qemu.execute, await active_node(qemu)
        with monkeypatch.context() as patch:
            patch.delattr(block_jobs, "start")
            patch.setattr(nbd.Export, "copy_on_read", race)
            patch.setattr(qemu, "execute", write_and_execute)
            await delete(parts, "old")
        assert sum(copied) == 1536 * KIB + base * 128 * KIB
        assert "stop" not in commands
        after = await active_node(qemu)
        for key in ("node-name", "detect_zeroes", "ro"):
            assert after[key] == before[key]
        assert after["cache"]["direct"] == before["cache"]["direct"]
        assert after["backing_file_depth"] == len(files_of(parts)) - 1 == base
        await guest.assert_disk(24 * MIB)

        for name, write in (("pulled", "write -P 7 500G 16M"), ("committed", "write -P 8 0 1M")):
            await snapshot(parts, name)
            await guest.write(write)
            await delete(parts, name)
        await restart(parts, guest)
        await guest.assert_disk(40 * MIB)


async def restart(parts, guest):
    await guest.qemu_io("flush")
    await do(parts, parts.commands.stop, StopVm(vm="db", force=True))
    await do(parts, parts.commands.start, OfVm(vm="db"))
    guest.attach(parts)


async def test_the_copy_marks_no_bitmap_and_trimming_still_frees_space(host, tmp_path, no_job):
    async with host.running() as parts:
        guest = await with_snapshots(parts, tmp_path)
        [qemu] = parts.power.all_guests()
        bitmap = {"node": (await active_node(qemu))["node-name"], "name": "b"}
        await qemu.execute("block-dirty-bitmap-add", bitmap | {"persistent": True})
        await guest.write("write -P 4 1G 64K")
        await delete(parts, "old")
        await guest.write("write -P 4 2G 64K")
        assert [one["count"] for one in (await active_node(qemu))["dirty-bitmaps"]] == [128 * KIB]
        await qemu.execute("block-dirty-bitmap-remove", bitmap)
        await guest.write("write -z -u 2M 5M")
        await guest.assert_disk(12 * MIB)


@pytest.mark.parametrize("killed", ["node", "both"])
@pytest.mark.parametrize(
    "after", ["nbd-server-start", "block-export-del", "change-backing-file", "blockdev-reopen"]
)
async def test_a_merge_resumes_after_a_crash(host, tmp_path, monkeypatch, no_job, after, killed):
    died = trio.Event()

    async def execute_until_dead(command, *arguments, **options):
        if died.is_set():
            raise VmError("the node is dead")
        result = await execute(command, *arguments, **options)
        if command == after:
            died.set()
            await trio.sleep_forever()
        return result

    async with host.running() as parts:
        guest = await with_snapshots(parts, tmp_path, base=after != "change-backing-file")
        await guest.qemu_io("flush")
        [qemu] = parts.power.all_guests()
        execute, count, pid = qemu.execute, len(files_of(parts)), qemu.process.pid
        monkeypatch.setattr(qemu, "execute", execute_until_dead)
        await parts.snapshots.delete(DeleteSnapshot(vm="db", snapshot="old"), "test")
        with trio.fail_after(DEADLINE):
            await died.wait()
        if killed == "both":
            os.kill(pid, signal.SIGKILL)
    async with host.running() as parts:
        await until(lambda: len(files_of(parts)) == count - 1)
        await assert_clean(parts)
        if killed == "both" and not parts.power.all_guests():
            await do(parts, parts.commands.start, OfVm(vm="db"))
        await parts.power.guest_of(vm_named(parts.inventory, "db")).wait_connected(DEADLINE)
        guest.attach(parts)
        await guest.assert_disk(24 * MIB)


async def test_a_chain_that_qemu_refuses_to_change_is_streamed(host, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(pulling, "SMALL_DISK_BYTES", 0)
    monkeypatch.setattr(pulling, "table_cache_options", lambda **_: {"unknown": 1})
    async with host.running() as parts:
        guest = await with_snapshots(parts, tmp_path, 4 * GIB, base=False)
        await delete(parts, "old")
        assert "with block-stream instead" in caplog.text
        assert len(files_of(parts)) == 1
        await guest.assert_disk(12 * MIB)


async def test_a_disk_stays_on_its_smaller_image(host, tmp_path, no_job):
    image = tmp_path / "image.qcow2"
    await trio.run_process(["qemu-img", "create", "-q", "-f", "qcow2", image, "8M"])
    await qemu_io(image, "write -P 9 0 8M")
    async with host.running() as parts:
        await bring(parts, "image", image, "disk")
        guest = await with_snapshots(parts, tmp_path, base=False, image="image")
        guest._reference._commands.insert(0, "write -P 9 0 8M")
        await delete(parts, "old")
        [top] = files_of(parts)
        assert qcow2.read_header(top).backing
        await restart(parts, guest)
        await guest.assert_disk(24 * MIB)


@pytest.mark.root("mounts a small pool")
async def test_a_copy_that_fills_its_pool_is_postponed(host, tmp_path, monkeypatch, caplog, no_job):
    other, copy_on_read = tmp_path / "other", nbd.Export.copy_on_read
    other.mkdir()
    host.vm["pools"] = {"other": str(other)}

    async def fill_and_copy(*arguments):
        monkeypatch.setattr(nbd.Export, "copy_on_read", copy_on_read)
        with pytest.raises(OSError, match="No space"):
            (other / "filler").write_bytes(bytes(32 * MIB))
        await copy_on_read(*arguments)

    await trio.run_process(["mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", other])
    try:
        async with host.running() as parts:
            guest = await with_snapshots(parts, tmp_path, base=False, pool="other")
            monkeypatch.setattr(nbd.Export, "copy_on_read", fill_and_copy)
            await parts.snapshots.delete(DeleteSnapshot(vm="db", snapshot="old"), "test")
            await until(lambda: "postponed: cannot merge overlays of db: No space" in caplog.text)
            (other / "filler").unlink()
            await until(lambda: len(files_of(parts, "other")) == 1)
            await guest.assert_disk(12 * MIB)
    finally:
        await trio.run_process(["umount", "--lazy", other])
