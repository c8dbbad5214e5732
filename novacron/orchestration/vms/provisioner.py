"""Making and unmaking machines, as tasks that leave nothing half made."""

from __future__ import annotations

import shutil
from collections.abc import Collection

import trio

from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.admission import Admission, Purpose
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.lifetimes import ending
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.views import summary
from novacron.vm.cloud_init.seed import seed_files, write_seed
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.networks.bridges import check_bridge
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.qemu.installation import firmware
from novacron.vm.spec import Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.layers import needed
from novacron.vm.storage.pools import Pools

CREATE_DEADLINE = 600.0


class Provisioner:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        tasks: Tasks,
        bridges: tuple[str, ...],
        admission: Admission,
    ) -> None:
        self._admission = admission
        self._bridges = bridges
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._tasks = tasks
        tasks.handle("vm.create", self._create)
        tasks.handle("vm.delete", self._delete)
        tasks.undo("remove_machine", self.remove)

    async def check(self, machine: Vm) -> None:
        """Check that the files of *machine* could be made now.

        Raises VmError: no room, no pool, no firmware, keys or user data that nobody could use.
        """
        for pool in {disk.pool for disk in machine.disks} | {machine.pool}:
            await self._pools.require(self._pools.get(pool), 0, machine.name)
        for nic in machine.nics:
            if nic.bridge is not None:
                check_bridge(nic.bridge, self._bridges)
        if machine.firmware == "uefi":
            firmware()
        if any(disk.kind == "seed" for disk in machine.disks):
            seed_files(machine)

    async def create(self, machine: Vm, *, start: bool, caller: str) -> Task:
        return await self._tasks.submit(
            "vm.create",
            machine.name,
            {"machine": machine.model_dump(mode="json"), "start": start},
            caller=caller,
            holds=[machine.id],
            deadline=scaled_seconds(CREATE_DEADLINE, machine.memory_bytes),
        )

    async def delete(self, machine: Vm, *, caller: str) -> Task:
        return await self._tasks.submit(
            "vm.delete",
            machine.name,
            {"id": machine.id},
            caller=caller,
            holds=[machine.id],
            resumes=True,
        )

    async def _create(self, running: TaskContext) -> None:
        machine = Vm.model_validate(running.task.arguments["machine"])
        await self._admission.admit(machine, Purpose.CREATE, runs=running.task.arguments["start"])
        # On record from here on: its name is taken, and a list shows it.
        await running.undo_with("remove_machine", self._inventory.to_record(machine), id=machine.id)
        self._inventory.cache(machine)
        running.progress("making its disks")
        await self.make_files(machine)
        if running.task.arguments["start"]:
            running.progress("starting it")
            machine = machine.model_copy(update={"wanted": "running"})
            await self._power.start(machine)
        shown = summary(machine, self._power, "", self._hypervisor.accelerator_name)
        await running.commit(self._inventory.to_record(machine), result={"vm": shown})
        self._inventory.cache(machine)

    async def make_files(self, machine: Vm, but: Collection[str] = ()) -> None:
        """Its directory, disks, seed and variables. What is there already is made anew. *but*: pools
        where its files stay as they are."""
        directory = self._hypervisor.machine_directory(machine)
        await trio.to_thread.run_sync(lambda: directory.mkdir(mode=0o770, exist_ok=True))
        for disk in machine.disks:
            if disk.pool in but:
                continue
            if disk.kind == "seed":
                await write_seed(self._pools.get(disk.pool), machine)
            elif disk.kind == "disk":
                pool = self._pools.get(disk.pool)
                if disk.image:
                    image = self._inventory.images[disk.image]
                    await volumes.clone_image(self._pools, image, pool, disk.file, disk.size_bytes)
                else:
                    await volumes.create_empty(self._pools, pool, disk.file, disk.size_bytes)
        if machine.firmware == "uefi" and machine.pool not in but:
            await trio.to_thread.run_sync(
                shutil.copyfile, firmware()[1], directory / "uefi-variables.fd"
            )

    async def _delete(self, running: TaskContext) -> None:
        id = running.task.arguments["id"]
        machine = self._inventory.machines.get(id)
        if machine is not None:
            check_unprotected(machine, f"delete {machine.name}")
        await self.remove(id)
        await self._inventory.forget_dependency(id)
        await running.commit(*([ending(machine)] if machine else ()))

    async def remove(self, id: str) -> None:
        """End a machine, and remove its files and its record. Harmless when there is none."""
        machine = self._inventory.machines.get(id)
        if machine is not None:
            await self.remove_files(machine)
            await self._inventory.drop(id)

    async def remove_files(self, machine: Vm, but: Collection[str] = ()) -> None:
        """End a machine, and remove what this host has of it, but for its record and files in the pools
        *but*."""
        await self._power.stop(machine, force=True, within=0)
        pools = {layer.pool for layer in needed(machine)} | {machine.pool}
        for name in pools - set(but):
            await volumes.remove_machine(self._pools.get(name), machine.id)
        await trio.to_thread.run_sync(
            lambda: shutil.rmtree(self._hypervisor.directory(machine.id), ignore_errors=True)
        )
