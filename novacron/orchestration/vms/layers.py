"""Putting layers on the disks of machines, running or not, and merging those that nobody needs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path

import trio

from novacron.orchestration.tasks.queue import TaskContext, Tasks
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.hypervisor import START_DEADLINE, Hypervisor
from novacron.vm.live import live_layers
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.layers import (
    Layer,
    Merge,
    Removal,
    backing_name,
    needed,
    next_step,
    read_layers,
)
from novacron.vm.storage.pools import Pool, Pools

GONE = 5.0
"""Seconds until a QEMU that ends has gone, once it hung up."""


class Layers:
    """The layers of this node's machines. Whoever calls holds the machine by a task."""

    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        tasks: Tasks,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._tasks = tasks
        tasks.handle("vm.merge", self._merge)
        tasks.undo("merge_layers", self.tidy)

    async def guest(self, id: str) -> Guest | None:
        """The running machine, once it can be asked. One that an earlier run of the node held goes on."""
        guest = self._power.guests.get(id)
        if guest is None:
            return None
        try:
            await guest.reached(START_DEADLINE)
            await live_layers.let_go(guest)
        except VmUnresponsiveError:
            if not await _has_ended(guest):
                raise
            return None
        return guest

    # --- Putting on ------------------------------------------------------------------------------

    async def above(self, machine: Vm, disks: Iterable[Disk]) -> list[Disk]:
        """*disks* with the names of files that can stand on theirs."""
        found = []
        for disk in disks:
            if disk.kind == "disk":
                layers = await read_layers(self._pools.get(disk.pool), machine.id)
                taken = [layer.file for layer in layers]
                disk = disk.model_copy(update={"file": volumes.next_file(disk.file, taken)})
            found.append(disk)
        return found

    async def free_file(self, machine: Vm, pool: Pool, disk: str) -> str:
        """Where a new *disk* of the machine can lie."""
        file = volumes.first_file(machine.id, disk)
        taken = [layer.file for layer in await read_layers(pool, machine.id)]
        return volumes.next_file(file, taken) if file in taken else file

    async def make(self, disks: Iterable[Disk], upper: Iterable[Disk]) -> None:
        """Make the files of *upper*, each to stand on that of its disk."""
        for disk, above in zip(disks, upper, strict=True):
            if disk.kind == "disk":
                pool = self._pools.get(disk.pool)
                await volumes.new_layer(self._pools, pool, disk.file, above.file)

    async def prepare(self, running: TaskContext, machine: Vm) -> dict[Path, Path]:
        """Make an empty layer on each disk, and have it on record. Returns what
        :func:`live_layers.put_on` wants, for a machine that runs.

        On record first: an empty layer shows what it stands on, so that the machine starts from all it
        wrote, whether its QEMU came to use the layer or not.
        """
        upper = await self.above(machine, machine.disks)
        made = [(disk.pool, disk.file) for disk in upper if disk.kind == "disk"]
        await running.undo_with("merge_layers", id=machine.id, gone=made)
        await self.make(machine.disks, upper)
        current = self._inventory.machine(machine.id)
        await self._inventory.save(current.model_copy(update={"disks": tuple(upper)}))
        layers = {
            self._hypervisor.path(disk): self._hypervisor.path(above)
            for disk, above in zip(machine.disks, upper, strict=True)
            if disk.kind == "disk"
        }
        if machine.id in self._power.guests:
            await self._hypervisor.admit(*map(str, layers.values()))
        return layers

    # --- Merging ---------------------------------------------------------------------------------

    async def merge_later(self, machine: Vm, gone: Iterable[Layer]) -> None:
        """As a task of its own, once the one that holds *machine* has ended."""
        arguments = {"id": machine.id, "gone": [tuple(layer) for layer in gone]}
        await self._tasks.submit(
            "vm.merge", machine.name, arguments, holds=[machine.id], resumes=True
        )

    async def _merge(self, running: TaskContext) -> None:
        await self.tidy(**running.task.arguments, running=running)
        await running.commit()

    async def tidy(
        self, id: str, gone: Iterable[Sequence[str]] = (), running: TaskContext | None = None
    ) -> None:
        """Remove the layers *gone* (pool and file) with what they alone show, and merge all others that
        no disk and no snapshot names. Harmless when repeated; cut off at any point, every disk and
        snapshot shows what it showed."""
        removed = {Layer(*layer) for layer in gone}
        while (machine := self._inventory.machines.get(id)) is not None:
            guest = await self.guest(id)
            kept = needed(machine)
            below: dict[Layer, Layer | None] = {}
            for pool in {layer.pool for layer in kept | removed}:
                below |= await read_layers(self._pools.get(pool), id)
            match next_step(below, kept, removed):
                case None:
                    return
                case Removal() as removal:
                    layer = removal.layer
                    if (lower := below[layer]) is not None:
                        removed.add(lower)
                    await volumes.remove(self._pools.get(layer.pool), layer.file)
                case Merge() as merge:
                    alone = merge.upper not in below.values()
                    try:
                        await self._join(machine, guest, merge, alone=alone, running=running)
                    except VmUnresponsiveError:
                        # One that ended meanwhile leaves its files to this node.
                        if guest is None or not await _has_ended(guest):
                            raise

    async def _join(
        self,
        machine: Vm,
        guest: Guest | None,
        merge: Merge,
        *,
        alone: bool,
        running: TaskContext | None,
    ) -> None:
        """Merge a layer and the one above it, in the direction that copies less where there is a choice:
        only what a disk writes to (*alone*: nothing stands on it) can take another name."""
        lower, upper = merge.layer, merge.upper
        pool = self._pools.get(lower.pool)
        files = await live_layers.open_files(guest) if guest else live_layers.OpenFiles()
        nodes = [files.node(pool.place(one.file)) for one in (lower, upper)]
        written = next(
            (disk for disk in machine.disks if Layer(disk.pool, disk.file) == upper), None
        )
        sizes = [await volumes.used_bytes(pool, [one.file]) for one in (lower, upper)]

        def tell(part: float) -> None:
            if running is not None:
                running.progress("merging layers", round(part * min(sizes)), min(sizes), "bytes")

        if written is not None and alone and (sizes[1] < sizes[0] or (nodes[0] and not nodes[1])):
            record = partial(self._rename, machine.id, written, lower.file)
            if nodes[0] and nodes[1]:
                assert guest is not None
                await live_layers.push_down(guest, nodes[1], nodes[0], record, tell)
            else:
                if not nodes[0]:
                    await volumes.fold(pool, upper.file, tell)
                # Else QEMU has never come to use the upper one, or has left it.
                await record()
            await volumes.remove(pool, upper.file)
        elif nodes[0] and nodes[1]:
            assert guest is not None
            name = await trio.to_thread.run_sync(backing_name, pool.place(lower.file))
            base = files.node(pool.place(lower.file).parent / name) if name else None
            await live_layers.pull_up(guest, nodes[1], nodes[0], base, name, tell)
            await volumes.remove(pool, lower.file)
        else:
            await volumes.drop_layer(self._pools, pool, lower.file, [upper.file], tell)

    async def _rename(self, id: str, disk: Disk, file: str) -> None:
        machine = self._inventory.machine(id)
        disks = tuple(
            one.model_copy(update={"file": file}) if one.id == disk.id else one
            for one in machine.disks
        )
        await self._inventory.save(machine.model_copy(update={"disks": disks}))


async def _has_ended(guest: Guest) -> bool:
    with trio.move_on_after(GONE):
        await guest.settled.wait()
    return guest.settled.is_set()
