"""Disks of machines: added, enlarged and removed, also while they run."""

from __future__ import annotations

import re
from typing import Any

from novacron.orchestration.references import find
from novacron.orchestration.requests import AddDisk, RemoveDisk, ResizeDisk
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.layers import Layers
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.survival import check_survives
from novacron.text import readable
from novacron.vm.devices.pci import free_disk_slot
from novacron.vm.devices.registry import drive_of
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import hot_plug
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.layers import Layer
from novacron.vm.storage.pools import Pools

LONGEST_NAME = 20
"""Characters of a virtio disk's serial number, by which the guest knows it."""


class Disks:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        tasks: Tasks,
        layers: Layers,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._tasks = tasks
        self._layers = layers
        tasks.handle("vm.disk.add", self._add)
        tasks.handle("vm.disk.resize", self._resize)
        tasks.handle("vm.disk.remove", self._remove)
        tasks.undo("remove_disk", self._take_back)

    # --- Adding ----------------------------------------------------------------------------------

    async def add(self, wanted: AddDisk, caller: str) -> Task:
        """Give the machine an empty disk; one that runs finds it at once.

        Raises VmError: the name is taken or too long, there is no room, or a running machine cannot reach
        the pool.
        """
        machine = self._inventory.machine(wanted.vm)
        if not re.fullmatch(rf"[A-Za-z0-9][A-Za-z0-9-]{{0,{LONGEST_NAME - 1}}}", wanted.name):
            raise VmInvalidError(
                f"a disk cannot be called {wanted.name}",
                why=f"the guest sees the name as a serial number of up to {LONGEST_NAME} characters",
                remedy="use letters, digits and -",
            )
        _check_name(machine, wanted.name)
        free_disk_slot(machine)
        pool = self._pools.get(wanted.pool or machine.pool)
        there = machine.model_copy(update={"pool": pool.name})
        check_survives(there, self._inventory.images, self._pools.all())
        await self._pools.require(pool, volumes.THIN, f"the disk {wanted.name}")
        size = volumes.rounded(wanted.size_bytes, f"make the disk {wanted.name}")
        return await self._submit(
            "vm.disk.add", machine, caller, name=wanted.name, pool=pool.name, size=size
        )

    async def _add(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        machine = self._inventory.machine(arguments["id"])
        _check_name(machine, arguments["name"])
        pool = self._pools.get(arguments["pool"])
        guest = await self._layers.guest(machine.id)
        if guest is not None:
            known = (await self._hypervisor.hardware(machine)).disks
            if pool.name not in {machine.pool, *(one.pool for one in known if one.kind == "disk")}:
                raise VmConflictError(
                    f"cannot add a disk in the pool {pool.name} while {machine.name} runs",
                    why="QEMU may use the pools alone that its machine had disks in when it started",
                    remedy=f"stop it first, or use the pool {machine.pool}",
                )
        disk = Disk(
            name=arguments["name"],
            pool=pool.name,
            # Snapshots may hold files of a disk that had the name before.
            file=await self._layers.free_file(machine, pool, arguments["name"]),
            size_bytes=arguments["size"],
            slot=free_disk_slot(machine),
        )
        await running.undo_with("remove_disk", id=machine.id, disk=disk.model_dump(mode="json"))
        await volumes.create_empty(self._pools, pool, disk.file, disk.size_bytes)
        changed = machine.model_copy(update={"disks": (*machine.disks, disk)})
        if guest is not None:
            path = self._hypervisor.path(disk)
            await self._hypervisor.admit(str(path))
            await hot_plug.plug(self._hypervisor, guest, machine, disk)
        await self._commit(running, changed, disk)

    async def _take_back(self, id: str, disk: dict[str, Any]) -> None:
        gone = Disk.model_validate(disk)
        if (guest := await self._layers.guest(id)) is not None:
            await hot_plug.unplug(self._hypervisor, guest, self._inventory.machine(id), gone)
        await self._layers.tidy(id, [Layer(gone.pool, gone.file)])

    # --- Changing --------------------------------------------------------------------------------

    async def resize(self, wanted: ResizeDisk, caller: str) -> Task:
        """Make a disk larger. The guest sees that at once, and has to enlarge what is on it.

        Raises VmInvalidError: it is that large already.
        """
        machine, disk = self._find(wanted)
        if disk.kind != "disk":
            raise VmInvalidError(f"{disk.name} of {machine.name} has the size of what is on it")
        size = volumes.rounded(wanted.size_bytes, f"resize the disk {disk.name}")
        volumes.check_growth(disk.size_bytes, size)
        if size == disk.size_bytes:
            raise VmInvalidError(
                f"the disk {disk.name} of {machine.name} has {readable(size)} already",
                remedy="ask for more",
            )
        return await self._submit("vm.disk.resize", machine, caller, disk=disk.id, size=size)

    async def _resize(self, running: TaskContext) -> None:
        machine = self._inventory.machine(running.task.arguments["id"])
        disk = _by_id(machine, running.task.arguments["disk"])
        size = running.task.arguments["size"]
        guest = await self._layers.guest(machine.id)
        if guest is not None:
            await hot_plug.grow(guest, self._hypervisor.path(disk), size)
        else:
            await volumes.grow(self._pools.get(disk.pool), disk.file, size)
        larger = disk.model_copy(update={"size_bytes": size})
        disks = tuple(larger if one.id == disk.id else one for one in machine.disks)
        changed = machine.model_copy(update={"disks": disks})
        await self._commit(running, changed, larger)

    async def remove(self, wanted: RemoveDisk, caller: str) -> Task:
        """Take a disk out, and remove it with all that is on it but what snapshots need. A cdrom is ejected.

        Raises VmConflictError: the machine cannot be without it.
        """
        machine, disk = self._find(wanted)
        if blocker := drive_of(disk).removal_blocker():
            raise VmConflictError(
                f"cannot remove the disk {disk.name} of {machine.name}",
                why=blocker,
                remedy=f"delete the machine if nobody needs it: novacron vm delete {machine.name}",
            )
        if disk.kind == "disk":
            check_unprotected(machine, f"remove the disk {disk.name} of {machine.name}")
        return await self._submit("vm.disk.remove", machine, caller, disk=disk.id)

    async def _remove(self, running: TaskContext) -> None:
        machine = self._inventory.machine(running.task.arguments["id"])
        disk = _by_id(machine, running.task.arguments["disk"])
        if disk.kind == "disk":
            check_unprotected(machine, f"remove the disk {disk.name} of {machine.name}")
        guest = await self._layers.guest(machine.id)
        rest = tuple(one for one in machine.disks if one.id != disk.id)
        changed = machine.model_copy(update={"disks": rest})
        if guest is not None:
            running.progress("waiting for the guest to let it go")
            await hot_plug.unplug(self._hypervisor, guest, machine, disk)
        if disk.kind == "disk":
            # Its file goes once no record names it, whatever happens to this task.
            await self._layers.merge_later(machine, [Layer(disk.pool, disk.file)])
        await self._commit(running, changed, disk)

    # --- What all of them do ---------------------------------------------------------------------

    def _find(self, wanted: ResizeDisk | RemoveDisk) -> tuple[Vm, Disk]:
        machine = self._inventory.machine(wanted.vm)
        disk = find(
            wanted.disk,
            {disk.id: disk for disk in machine.disks},
            lambda one: one.name,
            f"disk of {machine.name} called",
            f"novacron vm show {machine.name}",
        )
        return machine, disk

    async def _submit(self, kind: str, machine: Vm, caller: str, **arguments: Any) -> Task:
        return await self._tasks.submit(
            kind,
            machine.name,
            {"id": machine.id, **arguments},
            caller=caller,
            holds=[machine.id],
            resumes=True,
        )

    async def _commit(self, running: TaskContext, machine: Vm, disk: Disk) -> None:
        result = {"id": machine.id, "name": machine.name, "disk": disk.name}
        await running.commit(self._inventory.to_record(machine), result=result)
        self._inventory.cache(machine)


def _check_name(machine: Vm, name: str) -> None:
    if any(disk.name.lower() == name.lower() for disk in machine.disks):
        raise VmConflictError(
            f"{machine.name} has a disk {name} already", remedy="choose another name"
        )


def _by_id(machine: Vm, id: str) -> Disk:
    for disk in machine.disks:
        if disk.id == id:
            return disk
    raise VmConflictError(f"{machine.name} has lost this disk meanwhile")
