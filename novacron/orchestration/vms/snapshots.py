"""Snapshots of machines: taken while they run, returned to, deleted."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

import trio

from novacron.orchestration.references import find
from novacron.orchestration.requests import DeleteSnapshot, RestoreSnapshot, TakeSnapshot
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.admission import Admission
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.layers import Layers
from novacron.orchestration.vms.ports import check_ports
from novacron.orchestration.vms.power import Power
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import live_layers, saved_memory
from novacron.vm.qemu.machine_types import check_machine_type
from novacron.vm.spec import Hardware, Snapshot, Vm, new_id
from novacron.vm.storage import volumes
from novacron.vm.storage.layers import needed
from novacron.vm.storage.pools import Pools


class Snapshots:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        admission: Admission,
        tasks: Tasks,
        layers: Layers,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._admission = admission
        self._tasks = tasks
        self._layers = layers
        tasks.handle("vm.snapshot", self._take)
        tasks.handle("vm.restore", self._restore)
        tasks.handle("vm.snapshot.delete", self._delete)
        tasks.undo("remove_file", self._remove_file, safe_later=True)
        tasks.undo("return_to", self._return_to)

    def find(self, machine: Vm, reference: str) -> Snapshot:
        """Raises VmNotFoundError, VmInvalidError."""
        return find(
            reference,
            {snapshot.id: snapshot for snapshot in machine.snapshots},
            lambda one: one.name,
            f"snapshot of {machine.name} called",
            f"novacron vm snapshots {machine.name}",
        )

    # --- Taking ----------------------------------------------------------------------------------

    async def take(self, wanted: TakeSnapshot, caller: str) -> Task:
        """Keep the machine as it is now, with the memory of one that runs if that is wanted.

        Raises VmError: it has one of this name, nothing to keep, or no room for it.
        """
        machine = self._inventory.machine(wanted.vm)
        _check_name(machine, wanted.name)
        memory = wanted.memory and machine.id in self._power.guests
        if not memory and not any(disk.kind == "disk" for disk in machine.disks):
            raise VmConflictError(
                f"there is nothing of {machine.name} to keep",
                why="it has no disk, and its memory is there only while it runs",
            )
        pool = self._pools.get(machine.pool)
        await self._pools.require(pool, machine.memory_bytes if memory else 0, "a snapshot")
        arguments = {"id": machine.id, "snapshot": new_id()}
        return await self._submit("vm.snapshot", machine, caller, arguments | wanted.model_dump())

    async def _take(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        machine = self._inventory.machine(arguments["id"])
        _check_name(machine, arguments["name"])
        guest = await self._layers.guest(machine.id)
        snapshot = Snapshot(
            id=arguments["snapshot"],
            name=arguments["name"],
            parent=machine.current,
            disks={disk.id: disk.file for disk in machine.disks if disk.kind == "disk"},
            hardware=machine.hardware(),
        )
        running.progress("preparing its disks")
        layers = await self._layers.prepare(running, machine)
        if guest is not None and arguments["memory"]:
            file = _memory_file(machine, snapshot.id)
            await running.undo_with("remove_file", pool=machine.pool, file=file)
            size = machine.memory_bytes
            saved = await saved_memory.save(
                guest,
                self._pools.get(machine.pool).place(file),
                partial(live_layers.put_on, guest, layers),
                lambda part: running.progress("saving its memory", int(part * size), size, "bytes"),
            )
            snapshot = snapshot.model_copy(
                update={
                    "memory": file,
                    "memory_bytes": saved.bytes,
                    "paused_seconds": saved.paused_seconds,
                    "hardware": await self._hypervisor.hardware(machine),
                }
            )
        elif guest is not None:
            await live_layers.put_on(guest, layers)
        machine = self._inventory.machine(machine.id)
        kept = {"snapshots": (*machine.snapshots, snapshot), "current": snapshot.id}
        machine = machine.model_copy(update=kept)
        result = {
            "id": machine.id,
            "name": machine.name,
            "snapshot": snapshot.name,
            "memory_bytes": snapshot.memory_bytes,
            "paused_seconds": round(snapshot.paused_seconds, 3),
        }
        await running.commit(self._inventory.to_record(machine), result=result)
        self._inventory.cache(machine)

    async def _remove_file(self, pool: str, file: str) -> None:
        await volumes.remove(self._pools.get(pool), file)

    # --- Returning -------------------------------------------------------------------------------

    async def restore(self, wanted: RestoreSnapshot, caller: str) -> Task:
        """Take the machine back to a snapshot: what it wrote since is gone. With a saved memory it goes
        on where it was; else it is started if it runs now.

        Raises VmError: there is no such snapshot, or no room for the machine as it was.
        """
        machine = self._inventory.machine(wanted.vm)
        snapshot = self.find(machine, wanted.snapshot)
        restored = as_it_was(machine, snapshot)
        if snapshot.memory is not None:
            check_machine_type(
                (await self._hypervisor.facts()).qemu,
                restored,
                f"cannot restore the memory of {machine.name} at {snapshot.name}",
                "migrate the VM to a node whose QEMU has that type, or boot a copy of the snapshot's "
                f"disks: novacron vm clone {machine.name} NEW --snapshot {snapshot.name} --start",
            )
        if snapshot.memory is not None and machine.id not in self._power.guests:
            self._admission.check_room(restored, self._power.running())
            await check_ports(restored, self._power.running())
        arguments = {"id": machine.id, "snapshot": snapshot.id}
        return await self._submit("vm.restore", machine, caller, arguments, resumes=True)

    async def _restore(self, running: TaskContext) -> None:
        machine = self._inventory.machine(running.task.arguments["id"])
        snapshot = self.find(machine, running.task.arguments["snapshot"])
        restored = as_it_was(machine, snapshot)
        home = self._pools.get(machine.pool)
        memory = home.place(snapshot.memory) if snapshot.memory else None
        if memory is not None and not await trio.Path(memory).exists():
            raise VmNotFoundError(
                f"the memory of {machine.name} at {snapshot.name} is missing", why=str(memory)
            )
        if memory is not None or machine.wanted == "running":
            self._admission.check_room(restored, self._power.running())
            restored = restored.model_copy(update={"wanted": "running"})
        running.progress("preparing its disks")
        upper = await self._layers.above(machine, restored.disks)
        await running.undo_with(
            "return_to",
            id=machine.id,
            hardware=machine.hardware().model_dump(mode="json"),
            current=machine.current,
            wanted=machine.wanted,
            made=[(disk.pool, disk.file) for disk in upper if disk.kind == "disk"],
        )
        await self._layers.make(restored.disks, upper)
        # What it ran with ends here; up to now it could go on.
        await self._power.stop(machine, force=True, within=0)
        restored = restored.model_copy(update={"disks": tuple(upper)})
        await self._inventory.save(restored)
        if memory is not None:
            running.progress("taking up its memory")
            guest = await self._power.start(restored, incoming=True)
            failure = partial(self._hypervisor.failure, machine.id)
            await saved_memory.load(guest, memory, failure)
        elif restored.wanted == "running":
            running.progress("starting it")
            restored = await self._power.make_bootable(restored)
            await self._power.start(restored)
        await self._layers.merge_later(restored, needed(machine) - needed(restored))
        result = {"id": machine.id, "name": machine.name, "snapshot": snapshot.name}
        await running.commit(self._inventory.to_record(restored), result=result)
        self._inventory.cache(restored)

    async def _return_to(
        self,
        id: str,
        hardware: dict[str, Any],
        current: str | None,
        wanted: str,
        made: Sequence[tuple[str, str]],
    ) -> None:
        """Take a restore back. A machine that it ended is started again, without its memory."""
        machine = self._inventory.machines.get(id)
        if machine is None:
            return
        before = Hardware.model_validate(hardware)
        if machine.disks != before.disks:
            await self._power.stop(machine, force=True, within=0)
            changes = {"current": current, "wanted": wanted}
            machine = machine.with_hardware(before).model_copy(update=changes)
            await self._inventory.save(machine)
        await self._layers.tidy(id, made)
        if wanted == "running" and id not in self._power.guests:
            await self._submit("vm.start", machine, "", {"id": id})

    # --- Deleting --------------------------------------------------------------------------------

    async def delete(self, wanted: DeleteSnapshot, caller: str) -> Task:
        """Forget a snapshot. Its disks' layers are merged while the machine runs on."""
        machine = self._inventory.machine(wanted.vm)
        snapshot = self.find(machine, wanted.snapshot)
        pools = {disk.id: disk.pool for disk in (snapshot.hardware or machine).disks}
        arguments = {
            "id": machine.id,
            "snapshot": snapshot.id,
            "gone": [(pools[id], file) for id, file in snapshot.disks.items() if id in pools],
        }
        return await self._submit("vm.snapshot.delete", machine, caller, arguments, resumes=True)

    async def _delete(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        machine = self._inventory.machine(arguments["id"])
        # Off the record first: from here on it cannot be whole.
        machine = await self._inventory.save(_without(machine, arguments["snapshot"]))
        file = _memory_file(machine, arguments["snapshot"])
        await volumes.remove(self._pools.get(machine.pool), file)
        await self._layers.tidy(machine.id, arguments["gone"], running)
        await running.commit(result={"id": machine.id, "name": machine.name})

    async def _submit(
        self,
        kind: str,
        machine: Vm,
        caller: str,
        arguments: dict[str, Any],
        *,
        resumes: bool = False,
    ) -> Task:
        return await self._tasks.submit(
            kind, machine.name, arguments, caller=caller, holds=[machine.id], resumes=resumes
        )


def _check_name(machine: Vm, name: str) -> None:
    for snapshot in machine.snapshots:
        if snapshot.name.lower() == name.lower():
            raise VmConflictError(
                f"{machine.name} has a snapshot {snapshot.name} already",
                remedy="choose another name, or delete it: "
                f"novacron vm snapshots {machine.name} --delete {snapshot.name}",
            )


def _memory_file(machine: Vm, snapshot: str) -> str:
    return f"{volumes.directory_of(machine.id)}/{snapshot}.memory"


def as_it_was(machine: Vm, snapshot: Snapshot) -> Vm:
    """With the disks of the snapshot, which must not be written to. What this host does for it, such as
    published ports, stays as it is now."""
    hardware = snapshot.hardware or machine.hardware()
    ports = {nic.id: nic.publish for nic in machine.nics}
    disks = [
        disk.model_copy(update={"file": snapshot.disks[disk.id]}) if disk.kind == "disk" else disk
        for disk in hardware.disks
        if disk.kind != "disk" or disk.id in snapshot.disks
    ]
    nics = [
        nic.model_copy(update={"publish": ports.get(nic.id, nic.publish)}) for nic in hardware.nics
    ]
    changes = {"disks": tuple(disks), "nics": tuple(nics), "current": snapshot.id}
    return machine.with_hardware(hardware).model_copy(update=changes)


def _without(machine: Vm, id: str) -> Vm:
    """*machine* without the snapshot with this id; what stood on it stands on what is below."""
    gone = next((snapshot for snapshot in machine.snapshots if snapshot.id == id), None)
    if gone is None:
        return machine
    rest = tuple(
        one.model_copy(update={"parent": gone.parent}) if one.parent == id else one
        for one in machine.snapshots
        if one.id != id
    )
    current = gone.parent if machine.current == id else machine.current
    return machine.model_copy(update={"snapshots": rest, "current": current})
