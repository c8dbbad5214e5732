"""Copies of machines, of their disks as they are or as they were at a snapshot.

A copy stands on the image that its original was made from, where both are in one pool, and on nothing
of the original: either can be deleted. What the original wrote since is copied.
"""

from __future__ import annotations

import shutil

import trio

from novacron.orchestration.requests import CloneVm
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.admission import Admission
from novacron.orchestration.vms.blueprint import new_mac
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.layers import Layers
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.snapshots import Snapshots, as_it_was
from novacron.orchestration.vms.views import summary
from novacron.vm.cloud_init.seed import write_seed
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import live_layers
from novacron.vm.spec import Disk, Nic, Vm, new_id
from novacron.vm.storage import volumes
from novacron.vm.storage.pools import Pools


class Clones:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        admission: Admission,
        tasks: Tasks,
        layers: Layers,
        snapshots: Snapshots,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._admission = admission
        self._tasks = tasks
        self._layers = layers
        self._snapshots = snapshots
        tasks.handle("vm.clone", self._clone)

    async def clone(self, wanted: CloneVm, caller: str) -> Task:
        """Make a machine with the same disks, but an id, addresses and a host name of its own. It
        publishes no ports: its original has them.

        Raises VmError: the name is taken, or there is no room.
        """
        original = self._inventory.machine(wanted.vm)
        self._admission.check_cordon(wanted.name)
        self._inventory.check_name(wanted.name)
        if wanted.snapshot is not None:
            original = as_it_was(original, self._snapshots.find(original, wanted.snapshot))
        clone = copy_of(original, wanted.name)
        self._admission.check_size(clone)
        if wanted.start:
            self._admission.check_room(clone, self._power.running())
        return await self._tasks.submit(
            "vm.clone",
            clone.name,
            {
                "original": original.id,
                "snapshot": wanted.snapshot is not None,
                # Each with the file that it is copied from; None: what the disk writes to then.
                "sources": {
                    copy.id: (disk.id, disk.file if wanted.snapshot else None)
                    for disk, copy in zip(original.disks, clone.disks, strict=True)
                },
                "machine": clone.model_dump(mode="json"),
                "start": wanted.start,
            },
            caller=caller,
            holds=[clone.id, original.id],
        )

    async def _clone(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        clone = Vm.model_validate(arguments["machine"])
        original = self._inventory.machine(arguments["original"])
        self._inventory.check_name(clone.name)
        await running.undo_with("remove_machine", self._inventory.to_record(clone), id=clone.id)
        self._inventory.cache(clone)
        written = {disk.id: disk.file for disk in original.disks}
        guest = None if arguments["snapshot"] else await self._layers.guest(original.id)
        if guest is not None:
            running.progress(f"putting layers on the disks of {original.name}")
            await live_layers.put_on(guest, await self._layers.prepare(running, original))
        for copy in clone.disks:
            id, file = arguments["sources"][copy.id]
            if copy.kind == "disk":
                await self._copy(running, copy, file or written[id])
            elif copy.kind == "seed":
                await write_seed(self._pools.get(copy.pool), clone)
        if clone.firmware == "uefi":
            home = self._pools.get(clone.pool)
            old, new = (home.place(volumes.variables_file(one.id)) for one in (original, clone))
            await trio.to_thread.run_sync(lambda: shutil.copyfile(old, new))
        if guest is not None:
            await self._layers.tidy(original.id, running=running)
        if arguments["start"]:
            running.progress("starting it")
            clone = await self._power.make_bootable(clone.model_copy(update={"wanted": "running"}))
            await self._power.start(clone)
        shown = summary(clone, self._power, "", self._hypervisor.accelerator_name)
        await running.commit(self._inventory.to_record(clone), result={"vm": shown})
        self._inventory.cache(clone)

    async def _copy(self, running: TaskContext, disk: Disk, file: str) -> None:
        pool = self._pools.get(disk.pool)
        image = self._inventory.images.get(disk.image) if disk.image else None

        def tell(part: float) -> None:
            running.progress(f"copying {disk.name}", round(part * 100), 100, "")

        await volumes.copy(self._pools, pool, file, pool, disk.file, image, tell)


def copy_of(machine: Vm, name: str) -> Vm:
    """The description of a new machine like *machine*."""
    id = new_id()
    disks = []
    for disk in machine.disks:
        file = disk.file
        if disk.kind == "disk":
            file = volumes.first_file(id, disk.name)
        elif disk.kind == "seed":
            file = f"{volumes.directory_of(id)}/seed.iso"
        disks.append(disk.model_copy(update={"id": new_id(), "file": file}))
    nics = [
        Nic(kind=nic.kind, bridge=nic.bridge, mac=new_mac(), slot=nic.slot) for nic in machine.nics
    ]
    own = {"id": id, "name": name, "disks": tuple(disks), "nics": tuple(nics)}
    fresh = {"snapshots": (), "current": None, "wanted": "stopped", "taken": None}
    return Vm.model_validate(
        machine.model_copy(update=own | fresh).model_dump(exclude={"created_at"})
    )
