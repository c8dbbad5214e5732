"""A node that imports from real libvirt, with only the steps that concern the disks."""

from __future__ import annotations

import contextlib
import subprocess

import trio

from novacron.files.stored import new_id
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.hooks import Provider
from novacron.orchestration.vms.live_copies.imports import ImportCopies
from novacron.orchestration.vms.live_copies.overlays import create_overlays
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.sources.connection import connect
from novacron.vm.spec import Disk, Vm, VmImport
from novacron.vm.storage.volumes import new_name
from tests.orchestration import replicas
from tests.orchestration.qemu_host import MIB, disk_path, do, until
from tests.vm_names import vm_named

HOLDER = "the-import"
WORK = "copy the disks of imports"


class Owner:
    """Records what the feature would be asked to do."""

    def __init__(self, address) -> None:
        self._address = address
        self.calls: list[str] = []

    async def address(self, source):
        assert source == "old"
        return self._address

    async def copied(self, vm):
        self.calls.append(f"copied {vm.importing.vm_name}")

    async def cancelled(self, vm):
        self.calls.append(f"cancelled {vm.importing.vm_name}")
        return "the guard is lifted"


@contextlib.asynccontextmanager
async def importing_node(host, address):
    """Run the node of *host*. Leaving it ends the links too, as a kill of the node does."""
    host.without_work.add(WORK)
    async with host.running() as parts, own_copies(parts, address):
        yield parts


@contextlib.asynccontextmanager
async def own_copies(parts, address):
    """Put copies for the source at *address* in place of the feature's, whose work is stopped."""
    parts.owner, hooks = Owner(address), parts.context.hooks
    parts.copies = copies = ImportCopies(parts.node[Orchestration].host, Fence(hooks), parts.owner)

    async def use():
        return copies

    hooks.live_imports.provider = Provider(lambda: copies, use, lambda: False, AssertionError)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(copies.controller.run)
        yield
        nursery.cancel_scope.cancel()


async def import_vm(parts, source_id, *, start=True, pool="local", **origin):
    """Import the stopped VM *source_id* as db, with the disks root and data."""
    id = new_id()
    async with connect(await parts.owner.address("old")) as driver:
        sources = (await driver.inspect(source_id)).disks
        await driver.guard(source_id, HOLDER)
        mark = await driver.mark(source_id, sources)
    disks = [
        Disk(name=name, pool=pool, file=new_name(id, name), size_bytes=MIB, slot=slot)
        for slot, name in enumerate(("root", "data")[: len(sources)], BOOT_DISK_SLOT)
    ]
    vm = Vm(id=id, name="db", pool=pool, memory_bytes=64 * MIB, restart="no", disks=tuple(disks))
    origin = VmImport(source="old", vm_id=source_id, vm_name="shop", holder=HOLDER, **origin)
    await parts.inventory.save(await create_overlays(parts.pools, vm, origin, sources))
    await parts.copies.connect(id)
    await parts.copies.begin(id, mark)
    if start:
        await do(parts, parts.commands.start, OfVm(vm="db"))
    return id


async def write(parts, command, disk="root"):
    """Write through the guest's device. QEMU counts only qemu-io's asynchronous writes."""
    await replicas.write(parts, f"aio_{command}", disk)
    await replicas.write(parts, "aio_flush", disk)


def progress(parts):
    return parts.copies.view(vm_named(parts.inventory, "db"))


async def copied(parts):
    await until(lambda: vm_named(parts.inventory, "db").importing is None, "the end of the copy")


def assert_same(parts, *expected):
    for disk, path in zip(vm_named(parts.inventory, "db").disks, expected, strict=True):
        subprocess.run(["qemu-img", "compare", "-qU", disk_path(parts, disk), path], check=True)
