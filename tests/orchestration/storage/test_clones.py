"""A copy is a machine of its own: it survives its original, and differs in what must be unique."""

import pytest

from bench.processes import free_port
from novacron.orchestration.frame.requests import DeleteVm, OfVm, PublishedPort
from novacron.orchestration.storage.requests import CloneVm, TakeSnapshot
from novacron.vm.errors import VmConflictError
from tests.orchestration.qemu_host import (
    MIB,
    answering,
    boot_with_disk,
    bring,
    create,
    ended,
    layers,
    shell,
    state,
    vm_directory,
)
from tests.vm_names import vm_named


async def clone(parts, name, **more):
    wanted = CloneVm(vm="web", name=name, **more)
    return await ended(parts, await parts.clones.clone(wanted, "test"))


@pytest.mark.slow
async def test_a_running_machine_is_copied_as_it_is_and_as_it_was(host):
    port = PublishedPort(host_port=free_port(), guest_port=80)
    async with host.running() as parts:
        machine = await boot_with_disk(parts, publish=(port,))
        await shell(parts, "echo old >/mnt/disk; sync")
        wanted = TakeSnapshot(vm="web", name="first", memory=False)
        await ended(parts, await parts.snapshots.create(wanted, "test"))
        await shell(parts, "echo new >/mnt/disk; sync")

        result = await clone(parts, "copy", start=True)
        assert result["vm"]["name"] == "copy"
        await clone(parts, "older", snapshot="first")
        assert layers(parts) == ["root", "root"]
        assert state(parts, "older")["state"] == "stopped"
        copy = vm_named(parts.inventory, "copy")
        assert copy.id != machine.id
        assert copy.nics[0].mac != machine.nics[0].mac
        assert copy.nics[0].publish == copy.snapshots == ()

        # The original runs on, and neither needs the other.
        assert await shell(parts, "cat /mnt/disk") == "new"
        await ended(parts, await parts.vms.delete(DeleteVm(vm="web", force=True), "test"))
        await ended(parts, await parts.commands.start(OfVm(vm="older"), "test"))
        for name, text in (("copy", "new"), ("older", "old")):
            await answering(parts, name)
            said = await shell(
                parts, "mkdir /mnt; mount /dev/vda /mnt; cat /mnt/disk; hostname", name
            )
            assert said.split() == [text, name]


async def test_copies_of_a_machine_from_an_image_share_the_image(host, tmp_path):
    disk = tmp_path / "disk.raw"
    with disk.open("wb") as file:
        file.write(bytes(510) + b"\x55\xaa" + b"x" * 8 * MIB)
    async with host.running() as parts:
        await bring(parts, "base", disk, "disk")
        await create(parts, "web", image="base", disk_bytes=None, start=False)
        await clone(parts, "copy")
        directory = vm_directory(parts, vm_named(parts.inventory, "copy"))
        assert next(directory.glob("root*.qcow2")).stat().st_blocks * 512 < MIB
        assert parts.images.view("base")["used_by"] == ["copy", "web"]
        with pytest.raises(VmConflictError, match="copy already exists"):
            await clone(parts, "copy")


async def test_an_isolated_clone_has_no_nic_and_never_starts_by_itself(host):
    async with host.running() as parts:
        policies = {"autostart": "always", "restart": "always", "tags": ("prod",)}
        await create(parts, "web", start=False, cpus=2, **policies)
        await clone(parts, "copy", isolated=True, start=True)
        copy = vm_named(parts.inventory, "copy")
        assert (copy.nics, copy.autostart, copy.restart, copy.tags) == ((), "never", "no", ())
        assert (copy.cpus, state(parts, "copy")["state"]) == (2, "running")
        assert vm_named(parts.inventory, "web").nics
