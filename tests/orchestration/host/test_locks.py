"""A VM that a fail-over started without image locks takes them while it runs."""

import contextlib
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host import locks
from novacron.orchestration.host.locks import acquire_locks
from novacron.orchestration.storage.requests import AddDisk, DeleteSnapshot, TakeSnapshot
from novacron.vm.devices.registry import state_files, writable_disks
from novacron.vm.spec import Taken
from novacron.vm.storage.qcow2 import is_in_use
from tests.orchestration.qemu_host import MIB, create, disk_path, ended, state, until
from tests.orchestration.replicas import content, write
from tests.vm_names import vm_named


@contextlib.asynccontextmanager
async def locked_by_another_qemu(path):
    process = await trio.lowlevel.open_process(
        ["qemu-io", path], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL
    )
    try:
        await until(lambda: is_in_use(path), "the other process's lock")
        yield
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()
            await process.stdin.aclose()


async def qemu_io(path, command):
    """What it prints on standard error."""
    options = {"capture_stdout": True, "capture_stderr": True, "check": False}
    return (await trio.run_process(["qemu-io", "-c", command, path], **options)).stderr


async def snapshot(parts, name):
    request = TakeSnapshot(vm="db", name=name, memory=False)
    await ended(parts, await parts.snapshots.create(request, "test"))


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_meanwhile", [False, True])
async def test_locks_return_once_the_lost_nodes_qemu_is_gone(host, monkeypatch, snapshot_meanwhile):
    monkeypatch.setattr(locks, "RETRY_SECONDS", 0.05)
    async with host.running() as parts:
        await create(parts, "db", start=False, firmware="uefi")
        data = AddDisk(vm="db", name="data", size_bytes=MIB)
        await ended(parts, await parts.disks.add(data, "test"))
        [root, _] = writable_disks(vm_named(parts.inventory, "db"))
        assert not await qemu_io(disk_path(parts, root), "write -P 1 0 64k")
        await snapshot(parts, "before")
        vm = vm_named(parts.inventory, "db")
        await parts.inventory.update(vm.id, taken=Taken(node="a", node_name="a", at=1.0))
        files = [disk_path(parts, disk) for disk in writable_disks(vm)]
        files += [parts.pools.get(one.pool).path_of(one.file) for one in state_files(vm)]
        assert len(files) == 3

        async with locked_by_another_qemu(files[0]):
            await ended(parts, await parts.commands.start(OfVm(vm="db"), "test"))
            guest = parts.power.state(vm.id).guest
            await write(parts, "write -P 2 64k 64k")
            if snapshot_meanwhile:
                await snapshot(parts, "meanwhile")
            assert not await acquire_locks(parts.pools, vm, guest)
            assert not any(is_in_use(file) for file in files[1:])
        await until(lambda: vm_named(parts.inventory, "db").taken.locks, "the locks")
        assert all(is_in_use(file) for file in files)
        assert b"lock" in await qemu_io(files[0], "quit")

        await write(parts, "write -P 3 128k 64k")
        for name in ["meanwhile"] * snapshot_meanwhile + ["before"]:
            request = DeleteSnapshot(vm="db", snapshot=name)
            result = await ended(parts, await parts.snapshots.delete(request, "test"))
            assert "warning" not in result
        await write(parts, "write -P 4 192k 64k")
        path = disk_path(parts, writable_disks(vm_named(parts.inventory, "db"))[0])
        assert is_in_use(path)
        assert list(content(path)[: 256 * 1024 : 64 * 1024]) == [1, 2, 3, 4]
        assert (state(parts, "db")["state"], parts.power.state(vm.id).guest) == ("running", guest)
        open_files = [str(fd.readlink()) for fd in Path(f"/proc/{guest.process.pid}/fd").iterdir()]
        assert not [file for file in open_files if file.endswith(".qcow2 (deleted)")]


async def test_a_frozen_qemu_is_not_asked_to_take_its_locks(host):
    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        await parts.inventory.update(vm.id, taken=Taken(node="a", node_name="a", at=1.0))
        without_monitor = SimpleNamespace(id=vm.id, state="paused", freeze_reason="no quorum")
        assert not await parts.power._missing_locks._try_acquire(without_monitor)
