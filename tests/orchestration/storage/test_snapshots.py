"""Machines go back to what they were, in memory and on disk, and nothing that fails costs them either."""

import errno
import os
import re
import signal

import pytest

from novacron.orchestration.frame.requests import EditVm, OfVm, StopVm
from novacron.orchestration.storage.requests import DeleteSnapshot, RestoreSnapshot, TakeSnapshot
from novacron.orchestration.vms.overlays import Overlays
from novacron.vm.errors import VmCapacityError, VmConflictError, VmNotFoundError
from novacron.vm.live import memory_file, saved_memory
from novacron.vm.qemu.guest import Guest
from tests.orchestration.dying_node import die_in_task
from tests.orchestration.qemu_host import (
    MIB,
    answering,
    boot_with_disk,
    create,
    empty_trash,
    ended,
    failure,
    layers,
    restore,
    shell,
    state,
    take,
    until,
    vm_directory,
)
from tests.sampling import share
from tests.vm_names import id_of, vm_named


async def delete(parts, name):
    wanted = DeleteSnapshot(vm="web", snapshot=name)
    return await ended(parts, await parts.snapshots.delete(wanted, "test"))


def snapshots(parts):
    return [snapshot.name for snapshot in vm_named(parts.inventory, "web").snapshots]


async def write(parts, text):
    """To the guest's memory and to its disk."""
    await shell(parts, f"echo {text} >/tmp/memory; echo {text} >/mnt/disk; sync")


async def read(parts):
    """What memory and disk hold; the latter past the guest's own cache."""
    said = await shell(parts, "echo 3 >/proc/sys/vm/drop_caches; cat /tmp/memory /mnt/disk")
    return said.split()


async def idle(parts):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")


async def test_a_running_machine_returns_to_each_of_its_snapshots(host):
    async with host.running() as parts:
        await boot_with_disk(parts)
        await shell(parts, "memory fill 32; memory dirty 500")
        await write(parts, "one")
        result = await take(parts, "first")
        assert result["memory_bytes"] > 32 * MIB
        assert result["paused_seconds"] > 0
        assert state(parts, "web")["state"] == "running"
        await write(parts, "two")
        await take(parts, "second")
        await write(parts, "three")
        assert layers(parts) == ["root", "root", "root"]

        for name, text in (("first", "one"), ("second", "two"), ("first", "one")):
            await restore(parts, name)
            assert await read(parts) == [text, text]
            assert (await shell(parts, "memory check")).startswith("good")
            await write(parts, "lost")
        assert len(parts.trash_store.entries()) == 3
        await empty_trash(parts)
        assert len(layers(parts)) == 3
        shown = (await parts.vms.view(id_of(parts, "web")))["snapshots"]
        assert [(one["name"], one["current"]) for one in shown] == [
            ("first", True),
            ("second", False),
        ]

        await delete(parts, "first")
        assert await read(parts) == ["lost", "lost"]
        await restore(parts, "second")
        assert await read(parts) == ["two", "two"]
        await delete(parts, "second")
        await empty_trash(parts)
        assert len(layers(parts)) == 1
        await write(parts, "four")
        assert await read(parts) == ["four", "four"]
        assert not list(vm_directory(parts, vm_named(parts.inventory, "web")).glob("*.memory"))

        # From the record alone it starts with all of that.
        await ended(parts, await parts.commands.stop(StopVm(vm="web", force=True), "test"))
        await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        await answering(parts)
        assert await shell(parts, "mkdir -p /mnt; mount /dev/vda /mnt; cat /mnt/disk") == "four"


@pytest.mark.slow
async def test_a_machine_stays_paused_running_or_stopped_through_its_snapshots(host):
    async with host.running() as parts:
        await boot_with_disk(parts)
        await write(parts, "one")
        await parts.vms.pause(OfVm(vm="web"))
        assert (await take(parts, "first"))["paused_seconds"] == 0
        await take(parts, "second")
        assert state(parts, "web")["state"] == "paused"
        await delete(parts, "first")
        assert state(parts, "web")["state"] == "paused"
        await parts.vms.resume(OfVm(vm="web"))
        assert await read(parts) == ["one", "one"]
        await delete(parts, "second")

        assert (await take(parts, "disks", memory=False))["memory_bytes"] == 0
        await write(parts, "two")
        await restore(parts, "disks")
        await answering(parts)
        assert await shell(parts, "mkdir /mnt; mount /dev/vda /mnt; cat /mnt/disk") == "one"
        assert await shell(parts, "ls /tmp") == ""

        await ended(parts, await parts.commands.stop(StopVm(vm="web", force=True), "test"))
        await take(parts, "stopped")
        await restore(parts, "disks")
        await delete(parts, "stopped")
        await delete(parts, "disks")
        assert state(parts, "web")["state"] == "stopped"
        await empty_trash(parts)
        assert len(layers(parts)) == 1


async def test_it_returns_with_the_memory_and_processors_it_had(host):
    async with host.running() as parts:
        await create(parts, "web", cpus=1)
        # Changed in the description alone: QEMU goes on with what it has.
        await parts.vms.edit(EditVm(vm="web", cpus=2))
        await take(parts, "first")
        edited = EditVm(vm="web", memory_bytes=128 * MIB, cpus=2, restart="always")
        await parts.vms.edit(edited)
        await restore(parts, "first")
        machine = vm_named(parts.inventory, "web")
        assert (machine.cpus, machine.memory_bytes, machine.restart) == (1, 64 * MIB, "always")
        assert state(parts, "web")["state"] == "running"


async def test_what_cannot_be_kept_or_found_is_refused_at_once(host):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        await take(parts, "first")
        with pytest.raises(VmConflictError, match=r"already has .* first"):
            await take(parts, "First")
        with pytest.raises(VmNotFoundError, match="mean first"):
            await restore(parts, "frist")
        with pytest.raises(VmNotFoundError):
            await delete(parts, "other")


@pytest.mark.slow
async def test_a_failure_leaves_the_machine_running_on_whole_disks(host, monkeypatch):
    async with host.running() as parts:
        await boot_with_disk(parts)
        await write(parts, "one")

        async def full(*_):
            raise OSError(28, "No space left on device")

        with monkeypatch.context() as patched:
            patched.setattr(saved_memory, "_wait_for_memory_save_status", full)
            wanted = TakeSnapshot(vm="web", name="first")
            await failure(parts, await parts.snapshots.create(wanted, "test"))
        assert snapshots(parts) == []
        assert layers(parts) == ["root"]
        assert await read(parts) == ["one", "one"]

        # One whose QEMU dies is started again with all that it wrote.
        async def dies(guest, *_):
            os.kill(guest.process.pid, signal.SIGKILL)
            await guest.ended.wait()
            raise OSError

        with monkeypatch.context() as patched:
            patched.setattr(saved_memory, "_wait_for_memory_save_status", dies)
            await failure(parts, await parts.snapshots.create(wanted, "test"))
        await until(lambda: state(parts, "web")["state"] == "running")
        await answering(parts)
        assert await shell(parts, "mkdir /mnt; mount /dev/vda /mnt; cat /mnt/disk") == "one"
        assert len(layers(parts)) == 1

        # A saved memory that is damaged: it starts again from the disks that it had.
        await take(parts, "first")
        await write(parts, "two")
        machine = vm_named(parts.inventory, "web")
        memory = parts.pools.get("local").path_of(machine.snapshots[0].memory)
        os.truncate(memory, 10 * MIB)
        wanted = RestoreSnapshot(vm="web", snapshot="first")
        error = await failure(parts, await parts.snapshots.restore(wanted, "test"))
        assert error["code"] == "vm.unavailable"
        assert re.search(r"saved memory .*web", error["what"])
        await idle(parts)
        await answering(parts)
        assert await shell(parts, "mkdir /mnt; mount /dev/vda /mnt; cat /mnt/disk") == "two"
        assert vm_named(parts.inventory, "web").disks == machine.disks


async def test_a_restore_whose_rollback_failed_is_not_rolled_back_by_a_later_node_start(
    host, monkeypatch
):
    async def full(*_):
        raise OSError(28, "No space left on device")

    async with host.running() as parts:
        await create(parts, "web", start=False)
        await take(parts, "first")
        with monkeypatch.context() as patched:
            patched.setattr(Overlays, "create", full)
            patched.setattr(Overlays, "consolidate", full)
            wanted = RestoreSnapshot(vm="web", snapshot="first")
            await failure(parts, await parts.snapshots.restore(wanted, "test"))
        await take(parts, "second")
        await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        before = state(parts, "web")["pid"], vm_named(parts.inventory, "web").disks, layers(parts)
    async with host.running() as parts:
        await idle(parts)
        after = state(parts, "web")["pid"], vm_named(parts.inventory, "web").disks, layers(parts)
        assert after == before


async def test_a_pool_that_fills_up_or_cannot_be_read_is_named(host, monkeypatch):
    to_file = memory_file.to_file

    def to_full_disk(stream, file):
        with open("/dev/full", "wb", buffering=0) as full:
            to_file(stream, full)

    def from_broken_disk(stream, file):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    async with host.running() as parts:
        await create(parts, "web")
        with monkeypatch.context() as patched:
            patched.setattr(memory_file, "to_file", to_full_disk)
            wanted = TakeSnapshot(vm="web", name="first")
            error = await failure(parts, await parts.snapshots.create(wanted, "test"))
        assert error["code"] == "vm.capacity"
        assert (snapshots(parts), state(parts, "web")["state"]) == ([], "running")
        await take(parts, "first")
        monkeypatch.setattr(memory_file, "from_file", from_broken_disk)
        wanted = RestoreSnapshot(vm="web", snapshot="first")
        error = await failure(parts, await parts.snapshots.restore(wanted, "test"))
        assert error["code"] == "vm.unavailable"
        assert os.strerror(errno.EIO) in error["why"]


@pytest.mark.slow
async def test_saved_memory_takes_only_the_space_that_the_pool_has(host, monkeypatch):
    memory_bytes, room, commands = 256 * MIB, [0], []

    async def space(storage):
        return (await real_space(storage))._replace(free_bytes=reserved_bytes + room[0])

    async def execute(guest, command, arguments=None, **options):
        commands.append(command)
        if command == "migrate-set-parameters":
            arguments = arguments | {"max-bandwidth": bandwidth}
        if command == "migrate":
            room[0] = room_while_saving
        if command == "stop" and room[0] >= 0:
            await real_execute(guest, "migrate-set-parameters", {"max-bandwidth": 2**40})
        return await real_execute(guest, command, arguments, **options)

    async with host.running() as parts:
        await create(parts, "web", memory_bytes=memory_bytes)
        storage = type(parts.pools.storage(parts.pools.get("local")))
        real_space, real_execute = storage.space, Guest.execute
        reserved_bytes = parts.pools._reserved_bytes
        monkeypatch.setattr(storage, "space", space)
        monkeypatch.setattr(Guest, "execute", execute)
        monkeypatch.setattr(saved_memory, "SPACE_CHECK_INTERVAL_SECONDS", 0)
        wanted = TakeSnapshot(vm="web", name="first")
        room[0] = 2 * memory_bytes
        with pytest.raises(VmCapacityError, match="--no-memory"):
            await parts.snapshots.create(wanted, "test")

        # Another writer leaves too little for more rounds, and then nothing.
        room[0], bandwidth, room_while_saving = 3 * memory_bytes, 1000, memory_bytes
        await take(parts, "paused-early")
        assert commands.index("stop") < commands.index("migrate-continue")
        room[0], room_while_saving = 3 * memory_bytes, -1
        error = await failure(parts, await parts.snapshots.create(wanted, "test"))
        assert error["code"] == "vm.capacity"
        assert (snapshots(parts), state(parts, "web")["state"]) == (["paused-early"], "running")
        assert len([*parts.pools.get("local").vms.glob("*/*.memory")]) == 1


def die(host, kind, moment, **arguments):
    """Have a run of the node end by kill -9 at *moment* of a task."""
    die_in_task(host, kind, moment, arguments)


TAKING = ("2", "3", "migrate", "-transaction", "transaction", "migrate-continue", "-cont", "cont")
RESTORING = ("3", "quit", "4", "-migrate-incoming", "migrate-incoming", "cont", "5")


@pytest.mark.slow
async def test_a_node_that_is_killed_while_it_takes_or_restores_a_snapshot_costs_nothing(host):
    async with host.running() as parts:
        machine = await boot_with_disk(parts)
        await shell(parts, "memory fill 32; memory dirty 500")
        pid = state(parts, "web")["pid"]
    for moment in share(TAKING, 3, 1):
        async with host.running() as parts:
            await answering(parts)
            await write(parts, f"before{moment}")
        die(
            host, "vm.snapshot", moment, id=machine.id, snapshot=f"s{moment}", name="x", memory=True
        )
        async with host.running() as parts:
            await until(lambda: state(parts, "web")["state"] == "running", moment)
            await idle(parts)
            # The task was taken back, then run again.
            assert snapshots(parts) == ["x"], moment
            assert await read(parts) == [f"before{moment}"] * 2
            await delete(parts, "x")
            assert len(layers(parts)) == 1, moment
            assert (await shell(parts, "memory check")).startswith("good")
            assert state(parts, "web")["pid"] == pid

    # A restore is done when the node is back.
    async with host.running() as parts:
        await answering(parts)
        await write(parts, "kept")
        await take(parts, "first")
        snapshot = vm_named(parts.inventory, "web").snapshots[0].id
    for moment in share(RESTORING, 3, 1):
        async with host.running() as parts:
            await until(lambda: state(parts, "web")["state"] == "running", moment)
            await answering(parts)
            await write(parts, "lost")
        die(host, "vm.restore", moment, id=machine.id, snapshot=snapshot)
        async with host.running() as parts:
            await idle(parts)
            assert state(parts, "web")["state"] == "running", moment
            assert await read(parts) == ["kept", "kept"], moment
            await empty_trash(parts)
            assert len(layers(parts)) == 2, moment
