"""Disks come and go while their machine runs, and are there after a restart."""

import pytest
import trio

from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    DeleteSnapshot,
    RemoveDisk,
    ResizeDisk,
    RestoreSnapshot,
    TakeSnapshot,
)
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.live import hot_plug
from tests.orchestration.qemu_host import (
    MIB,
    answering,
    boot,
    boot_with_disk,
    create,
    empty_trash,
    ended,
    failure,
    layers,
    shell,
    state,
    until,
    vm_directory,
)
from tests.vm_names import vm_named
from tests.waiting import DEADLINE


async def add(parts, name, size=32 * MIB, **more):
    wanted = AddDisk(vm="web", name=name, size_bytes=size, **more)
    return await ended(parts, await parts.disks.add(wanted, "test"))


async def resize(parts, disk, size):
    wanted = ResizeDisk(vm="web", disk=disk, size_bytes=size)
    return await ended(parts, await parts.disks.resize(wanted, "test"))


async def remove(parts, disk):
    wanted = RemoveDisk(vm="web", disk=disk)
    return await ended(parts, await parts.disks.remove(wanted, "test"))


async def has(parts, **wanted):
    """Wait until the guest has found that it has these disks, with their sizes in MiB."""
    with trio.fail_after(DEADLINE):
        while await disks(parts) != wanted:
            await trio.sleep(0.1)


async def disks(parts):
    """Size in MiB of each disk that the guest has, by its serial number."""
    said = await shell(
        parts, "for d in /sys/block/vd*; do echo $(cat $d/serial) $(($(cat $d/size) / 2048)); done"
    )
    return {name: int(size) for name, size in map(str.split, said.splitlines()) if name != "seed"}


@pytest.mark.slow
async def test_a_running_machine_gets_larger_and_more_disks_and_gives_them_back(host):
    async with host.running() as parts:
        await boot_with_disk(parts)
        await add(parts, "data")
        await has(parts, root=64, data=32)
        await resize(parts, "data", 48 * MIB)
        await resize(parts, "root", 65 * MIB - 5)
        await has(parts, root=65, data=48)
        await shell(
            parts, "mke2fs /dev/vdc; mkdir /data; mount /dev/vdc /data; echo x >/data/x; sync"
        )

        # A snapshot knows the disk, also when it is removed, and brings it back.
        taken = await parts.snapshots.create(TakeSnapshot(vm="web", name="both"), "test")
        await ended(parts, taken)
        await shell(parts, "umount /data")
        await remove(parts, "data")
        await has(parts, root=65)
        await add(parts, "data", 16 * MIB)
        await has(parts, root=65, data=16)
        restored = RestoreSnapshot(vm="web", snapshot="both")
        await ended(parts, await parts.snapshots.restore(restored, "test"))
        assert await shell(parts, "echo 3 >/proc/sys/vm/drop_caches; cat /data/x") == "x"
        deleted = DeleteSnapshot(vm="web", snapshot="both")
        await ended(parts, await parts.snapshots.delete(deleted, "test"))
        await resize(parts, "data", 64 * MIB)

        await ended(parts, await parts.commands.stop(StopVm(vm="web", force=True), "test"))
        await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        await answering(parts)
        await has(parts, root=65, data=64)
        await empty_trash(parts)
        assert len(layers(parts)) == 2


async def test_a_stopped_machine_has_them_at_its_next_start(host):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        await add(parts, "data")
        await resize(parts, "data", 40 * MIB)
        await add(parts, "more")
        await remove(parts, "more")
        await until(lambda: layers(parts) == ["data", "root"])
        await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        assert state(parts, "web")["state"] == "running"


@pytest.mark.slow
async def test_a_guest_that_does_not_let_go_keeps_its_disk(host, monkeypatch):
    async with host.running() as parts:
        await boot(parts, disk_bytes=MIB)
        await add(parts, "data")
        await parts.vms.pause(OfVm(vm="web"))
        wanted = RemoveDisk(vm="web", disk="data")
        with monkeypatch.context() as patched:
            patched.setattr(hot_plug, "UNPLUG_TIMEOUT_SECONDS", 1.0)
            error = await failure(parts, await parts.disks.remove(wanted, "test"))
        assert error["code"] == "vm.conflict"
        assert "release disk data" in error["what"]
        assert [disk.name for disk in vm_named(parts.inventory, "web").disks][-1] == "data"
        await parts.vms.resume(OfVm(vm="web"))
        await remove(parts, "data")
        await has(parts, root=1)


async def test_what_cannot_be_is_refused_with_a_remedy(host):
    async with host.running() as parts:
        await create(parts, "web")
        await add(parts, "big", 4 * MIB)
        with pytest.raises(VmConflictError, match=r"already has .* root"):
            await add(parts, "root")
        with pytest.raises(VmInvalidError, match="20 characters"):
            await add(parts, "a-name-of-more-than-20-letters")
        with pytest.raises(VmInvalidError, match="shrink"):
            await resize(parts, "big", MIB)
        with pytest.raises(VmInvalidError, match="already 1 MiB"):
            await resize(parts, "root", MIB)
        with pytest.raises(VmNotFoundError, match="mean root"):
            await resize(parts, "rot", MIB)
        with pytest.raises(VmConflictError):
            await remove(parts, "root")


async def test_a_deleted_vm_leaves_nothing_in_a_pool_that_it_once_used(host, tmp_path):
    pools = {name: tmp_path / name for name in ("once", "never")}
    for place in pools.values():
        place.mkdir()
    async with host.running(pools={name: str(place) for name, place in pools.items()}) as parts:
        await create(parts, "web", start=False)
        await add(parts, "data", pool="once")
        await remove(parts, "data")
        await ended(parts, await parts.vms.delete(DeleteVm(vm="web"), "test"))
        assert not list((pools["once"] / "machines").iterdir())
        assert not list(pools["never"].iterdir())


async def test_an_absent_pool_of_a_snapshot_does_not_hold_up_the_clean_up_in_others(host, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    async with host.running(pools={"other": str(other)}) as parts:
        vm = await create(parts, "web", start=False)
        await add(parts, "data", pool="other")
        await ended(parts, await parts.snapshots.create(TakeSnapshot(vm="web", name="s"), "test"))
        await remove(parts, "data")
        await until(lambda: not parts.tasks.busy(vm.id))
        other.rename(tmp_path / "unmounted")
        await add(parts, "logs")
        await remove(parts, "logs")
        await until(lambda: not parts.tasks.busy(vm.id))
        assert not list(vm_directory(parts, vm).glob("logs*"))
