"""A VM is exported, also while it runs, and imported as a new VM."""

import contextlib

import pytest
import trio

from novacron.orchestration.frame.requests import DeleteVm, OfVm
from novacron.vm.errors import VmConflictError, VmInvalidError
from tests.orchestration.qemu_host import (
    answering,
    boot_with_disk,
    create,
    ended,
    failure,
    layers,
    shell,
    state,
    until,
)
from tests.vm_names import id_of, vm_named


async def parts_of(data, size=100_000):
    for start in range(0, len(data), size):
        await trio.lowlevel.checkpoint()
        yield data[start : start + size]


async def take_in(parts, data, name=""):
    return await parts.imports.receive(name, len(data), "test", parts_of(data))


async def idle(parts):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")


@pytest.mark.slow
async def test_a_running_vm_is_exported_and_imported_as_a_new_vm(host):
    async with host.running() as parts:
        machine = await boot_with_disk(parts)
        await shell(parts, "echo kept >/mnt/disk; sync")
        data = b"".join([chunk async for chunk in parts.exports.send(id_of(parts, "web"), "test")])
        await idle(parts)
        assert len(layers(parts)) == 1
        assert vm_named(parts.inventory, "web").snapshots == ()
        assert await shell(parts, "cat /mnt/disk") == "kept"

        with pytest.raises(VmConflictError):
            await take_in(parts, data, "web")
        assert (await failure(parts, await take_in(parts, data)))["code"] == VmConflictError.code
        broken = data[: len(data) // 2] + b"damaged" + data[len(data) // 2 + 7 :]
        error = await failure(parts, await take_in(parts, broken, "broken"))
        assert error["code"] == VmInvalidError.code
        assert [vm["name"] for vm in parts.vms.list()] == ["web"]
        assert len(list(parts.pools.get("local").vms.iterdir())) == 1

        result = await ended(parts, await take_in(parts, data, "copy"))
        assert (result["vm"]["name"], result["vm"]["state"]) == ("copy", "stopped")
        copy = vm_named(parts.inventory, "copy")
        assert (copy.id != machine.id, copy.nics[0].mac != machine.nics[0].mac) == (True, True)
        # Its kernel was here already.
        assert (copy.kernel, copy.initrd) == (machine.kernel, machine.initrd)
        assert len(list(parts.pools.get("local").images.iterdir())) == 2
        await ended(parts, await parts.vms.delete(DeleteVm(vm="web", force=True), "test"))
        await ended(parts, await parts.commands.start(OfVm(vm="copy"), "test"))
        await answering(parts, "copy")
        said = await shell(
            parts, "mkdir /mnt; mount /dev/vda /mnt; cat /mnt/disk; hostname", "copy"
        )
        assert said.split() == ["kept", "copy"]


async def test_an_abandoned_export_fails_and_leaves_no_snapshot(host):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        async with contextlib.aclosing(parts.exports.send(id_of(parts, "web"), "test")) as chunks:
            async for _ in chunks:
                break
        await idle(parts)
        assert len(layers(parts)) == 1
        task = next(task for task in parts.tasks.list() if task["kind"] == "vm.export")
        assert task["state"] == "failed"
        assert vm_named(parts.inventory, "web").snapshots == ()
        assert state(parts, "web")["state"] == "stopped"
