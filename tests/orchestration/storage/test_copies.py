"""A clone, an export or a memory snapshot is the whole VM, as it is when the task runs."""

import contextlib

import pytest

from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.storage.requests import AddDisk, CloneVm, DeleteSnapshot, RemoveDisk
from novacron.vm.cloud_init.seed import instance_id, seed_image
from novacron.vm.devices import state_files
from novacron.vm.devices.registry import cdrom_drives, writable_disks
from novacron.vm.errors import VmConflictError
from novacron.vm.qemu import freeze
from tests.orchestration.qemu_host import (
    MIB,
    boot_with_disk,
    bring,
    create,
    ended,
    layers,
    restore,
    shell,
    take,
    until,
)
from tests.orchestration.storage.test_archive_imports import idle, parts_of
from tests.orchestration.storage.test_snapshots import die
from tests.vm_names import id_of, vm_named

ISO = (bytes(32768) + b"\1CD001\1").ljust(MIB, b"\0")


async def with_iso(parts, tmp_path, **more):
    (tmp_path / "setup.iso").write_bytes(ISO)
    await bring(parts, "setup", tmp_path / "setup.iso", "iso")
    return await create(parts, "web", iso="setup", **more)


async def test_an_import_is_the_same_instance_only_in_place_of_its_original(host, tmp_path):
    (tmp_path / "tank").mkdir()
    async with host.running(pools={"tank": str(tmp_path / "tank")}) as parts:
        original = await with_iso(parts, tmp_path, start=False, user_data="#!/bin/sh")
        data = b"".join([chunk async for chunk in parts.exports.send(id_of(parts, "web"), "test")])

        async def imported(name, pool="local"):
            task = await parts.imports.receive(name, 0, "test", parts_of(data), pool)
            return parts.inventory.get((await ended(parts, task))["vm"]["id"])

        await idle(parts)
        await parts.vms.edit(EditVm(vm="web", name="old"))
        beside = await imported("")
        assert instance_id(beside) == beside.id
        assert cdrom_drives(beside)[0].image == cdrom_drives(original)[0].image
        for name in ("old", "web"):
            await ended(parts, await parts.vms.delete(DeleteVm(vm=name), "test"))
        await parts.images.delete("setup")

        restored = await imported("", "tank")
        assert instance_id(restored) == original.id
        tank = parts.pools.get("tank")
        assert {disk.pool for disk in restored.disks} == {"tank"}
        assert tank.path_of(cdrom_drives(restored)[0].file).read_bytes() == ISO
        assert original.id.encode() in seed_image(restored)
        assert (tank.vms / restored.id / "seed.iso").read_bytes() == seed_image(restored)
        await ended(parts, await parts.clones.clone(CloneVm(vm="web", name="copy"), "test"))
        assert vm_named(parts.inventory, "copy").instance_id is None


async def test_a_queued_clone_copies_the_vm_as_it_is_when_it_runs(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False, firmware="uefi")
        state = {"uefi-variables.fd": b"boot entries"}
        await state_files.write_all(parts.pools, vm, state)
        await parts.disks.add(AddDisk(vm="web", name="data", size_bytes=MIB), "test")
        await ended(parts, await parts.clones.clone(CloneVm(vm="web", name="copy"), "test"))
        copy = vm_named(parts.inventory, "copy")
        assert [disk.name for disk in writable_disks(copy)] == ["root", "data"]
        assert await state_files.read_all(parts.pools, copy, {}) == state


async def test_a_clone_of_a_snapshot_has_its_uefi_variables(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False, firmware="uefi")
        then = await state_files.read_all(parts.pools, vm, {})
        await take(parts, "clean")
        await state_files.write_all(parts.pools, vm, {"uefi-variables.fd": b"later"})
        request = CloneVm(vm="web", name="copy", snapshot="clean")
        await ended(parts, await parts.clones.clone(request, "test"))
        assert (
            await state_files.read_all(parts.pools, vm_named(parts.inventory, "copy"), {}) == then
        )


async def test_nothing_is_deleted_or_merged_under_an_export(host):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        await take(parts, "older")

        async def delete(name):
            request = DeleteSnapshot(vm="web", snapshot=name)
            await ended(parts, await parts.snapshots.delete(request, "test"))

        async with contextlib.aclosing(parts.exports.send(id_of(parts, "web"), "test")) as chunks:
            await anext(chunks)
            before = layers(parts)
            await delete("older")
            with pytest.raises(VmConflictError):
                await delete(vm_named(parts.inventory, "web").snapshots[0].id)
            assert layers(parts) == before
            assert b"QFI\xfb" in b"".join([chunk async for chunk in chunks])
        await idle(parts)
        assert len(layers(parts)) == 1


async def test_the_snapshot_of_an_export_does_not_outlive_a_crash(host):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        async with contextlib.aclosing(parts.exports.send(id_of(parts, "web"), "test")) as chunks:
            await anext(chunks)
            parts.tasks.close()  # The clean-up is queued, and never runs.
        await until(lambda: len(parts.tasks.list("active")) == 1)
        await parts.tasks.cancel(parts.tasks.list("active")[0]["id"])
        assert vm_named(parts.inventory, "web").snapshots[0].temporary
    async with host.running() as parts:
        await until(lambda: not vm_named(parts.inventory, "web").snapshots)
        await idle(parts)
        assert len(layers(parts)) == 1


@pytest.mark.parametrize("how", ["edit", "disk remove"])
async def test_an_ejected_iso_leaves_qemu_and_saved_memory(host, tmp_path, how):
    async with host.running() as parts:
        vm = await with_iso(parts, tmp_path)
        if how == "edit":
            await parts.vms.edit(EditVm(vm="web", eject=True))
        else:
            task = await parts.disks.remove(RemoveDisk(vm="web", disk="cdrom"), "test")
            await ended(parts, task)
        await parts.images.delete("setup")
        await take(parts, "installed")
        await restore(parts, "installed")
        blocks = await parts.power.state(vm.id).guest.execute("query-block")
        [drive] = [block for block in blocks if "cdrom" in block["qdev"]]
        assert "inserted" not in drive


async def test_an_iso_that_only_qemu_still_has_stays_in_use(host, tmp_path):
    async with host.running() as parts:
        vm = await with_iso(parts, tmp_path)
        # What an eject did in earlier releases.
        await parts.inventory.update(vm.id, disks=tuple(writable_disks(vm)))
        with pytest.raises(VmConflictError):
            await parts.images.delete("setup")


@pytest.mark.slow
async def test_a_guest_that_a_killed_node_left_frozen_is_thawed(host):
    async with host.running() as parts:
        vm = await boot_with_disk(parts)
        guest = parts.power.state(vm.id).guest
        task = await parts.clones.clone(CloneVm(vm="web", name="copy"), "test")
        assert (await ended(parts, task))["frozen"]
        assert await guest.agent.call("guest-fsfreeze-status") == "thawed"
    die(host, "vm.snapshot", "transaction", id=vm.id, snapshot="s1", name="first", memory=False)
    assert (guest.directory / freeze.MARKER).exists()
    async with host.running() as parts:
        await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
        await until(lambda: not (guest.directory / freeze.MARKER).exists(), "the thaw")
        await shell(parts, "echo written >/mnt/file; sync")
