"""Machines sent away as archives, and made of them.

An export reads a snapshot that is there for as long as it takes, so the machine can be used meanwhile,
started and stopped too. Besides, its pool holds a compressed copy of one disk at a time. An import
needs the size of the archive twice for as long as it unpacks it.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterable, AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import trio

from novacron.orchestration.requests import DeleteSnapshot, TakeSnapshot
from novacron.orchestration.tasks.queue import ENDED, Task, TaskContext, Tasks
from novacron.orchestration.tasks.record import check_done
from novacron.orchestration.vms.admission import Admission
from novacron.orchestration.vms.blueprint import new_mac
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.snapshots import Snapshots, as_it_was
from novacron.orchestration.vms.views import summary
from novacron.vm import archive
from novacron.vm.cloud_init.seed import write_seed
from novacron.vm.errors import VmError, VmNotFoundError
from novacron.vm.spec import Image, Vm, new_id
from novacron.vm.storage import images
from novacron.vm.storage.incoming import Received, receive
from novacron.vm.storage.pools import LOCAL, Pools

LOOK = 1.0
"""Seconds without a part of an archive after which its task is looked at."""


class Archives:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        power: Power,
        admission: Admission,
        tasks: Tasks,
        snapshots: Snapshots,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._power = power
        self._admission = admission
        self._tasks = tasks
        self._snapshots = snapshots
        self._readers: dict[str, trio.MemorySendChannel[bytes]] = {}
        """Machine exports under way, by the snapshot that each reads or an id of its own."""
        tasks.handle("vm.export", self._export)
        tasks.handle("vm.import", self._import)
        tasks.undo("drop_snapshot", self._drop_snapshot)
        tasks.undo("remove_import", self._remove_import, safe_later=True)

    # --- Sending ---------------------------------------------------------------------------------

    async def send(self, reference: str, caller: str) -> AsyncIterator[bytes]:
        """The archive of a machine as it is now; of one that runs, its disks as after a power cut.

        Raises VmError: it cannot be exported, or the export failed on its way.
        """
        machine = self._inventory.machine(reference)
        name = ""
        if any(disk.kind == "disk" for disk in machine.disks):
            name = f"export-{new_id()[:8]}"
            wanted = TakeSnapshot(vm=machine.id, name=name, memory=False)
            check_done(await self._tasks.ended((await self._snapshots.take(wanted, caller)).id))
        key = new_id()
        self._readers[key], chunks = trio.open_memory_channel[bytes](0)
        try:
            arguments = {"id": machine.id, "snapshot": name, "reader": key}
            task = await self._tasks.submit("vm.export", machine.name, arguments, caller=caller)
            while True:
                chunk = b""
                with trio.move_on_after(LOOK), contextlib.suppress(trio.EndOfChannel):
                    chunk = await chunks.receive()
                if chunk:
                    yield chunk
                elif (await self._tasks.watch(task.id))["state"] in ENDED:
                    break
        finally:
            # One that nobody reads any more ends by that.
            chunks.close()
        check_done(await self._tasks.ended(task.id))

    async def _export(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        reader = self._readers.pop(arguments["reader"])
        machine = self._inventory.machine(arguments["id"])
        await running.undo_with("drop_snapshot", id=machine.id, name=arguments["snapshot"])
        snapshot = None
        if arguments["snapshot"]:
            snapshot = self._snapshots.find(machine, arguments["snapshot"])
            machine = as_it_was(machine, snapshot)
        boot: dict[str, Image] = {
            part: self._inventory.images[id]
            for part, id in (("kernel", machine.kernel), ("initrd", machine.initrd))
            if id is not None
        }
        try:
            await archive.export(
                self._pools,
                machine,
                reader.send,
                boot=boot,
                snapshot=snapshot,
                progress=partial(_tell, running, "sending"),
            )
        except trio.BrokenResourceError:
            raise VmError(
                f"the export of {machine.name} was broken off", why="nobody took it any more"
            ) from None
        await self._drop_snapshot(machine.id, arguments["snapshot"])
        await running.commit(result={"id": machine.id, "name": machine.name})

    async def _drop_snapshot(self, id: str, name: str) -> None:
        machine = self._inventory.machines.get(id)
        if machine is not None and any(one.name == name for one in machine.snapshots):
            await self._snapshots.delete(DeleteSnapshot(vm=id, snapshot=name), "")

    # --- Receiving -------------------------------------------------------------------------------

    async def receive(
        self, name: str, size: int, caller: str, chunks: AsyncIterable[bytes]
    ) -> Task:
        """Take the archive of a machine, which is stopped and has a new id here. *name*: empty, the one
        it had.

        Raises VmError: it cannot be taken.
        """
        self._admission.check_cordon(name or "a machine")
        if name:
            self._inventory.check_name(name)
        received = await receive(
            self._pools, self._pools.get(LOCAL), chunks, name or "the archive", size=size
        )
        arguments = {
            "received": received._asdict() | {"path": str(received.path)},
            "name": name,
            "id": new_id(),
        }
        return await self._tasks.submit("vm.import", name or "a machine", arguments, caller=caller)

    async def _import(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        received = Received(**arguments["received"] | {"path": Path(arguments["received"]["path"])})
        pool = self._pools.get(received.pool)
        await running.undo_with("remove_import", id=arguments["id"], pool=pool.name)
        unpacked = await archive.unpack(
            self._pools, received, pool, arguments["id"], partial(_tell, running, "unpacking")
        )
        machine = self._fitted(unpacked.machine, arguments["name"])
        self._inventory.check_name(machine.name)
        self._admission.check_size(machine)
        if any(disk.kind == "seed" for disk in machine.disks):
            # It tells the guest its name.
            await write_seed(pool, machine)
        new = []
        for image in unpacked.images:
            known = self._known(image)
            if known is None:
                new.append(image.model_copy(update={"name": self._free_name(image.name)}))
            else:
                part = "kernel" if machine.kernel == image.id else "initrd"
                machine = machine.model_copy(update={part: known.id})
                await images.remove(pool, image.id)
        await running.commit(
            *(self._inventory.image_changes(image) for image in new),
            self._inventory.to_record(machine),
            result={"vm": summary(machine, self._power, "", "")},
        )
        for image in new:
            self._inventory.image_kept(image)
        self._inventory.cache(machine)

    def _fitted(self, machine: Vm, name: str) -> Vm:
        """With *name*, and addresses that no other machine here has."""
        taken = {nic.mac for other in self._inventory.machines.values() for nic in other.nics}
        nics = [
            nic.model_copy(update={"id": new_id(), "mac": new_mac()}) if nic.mac in taken else nic
            for nic in machine.nics
        ]
        changes: dict[str, Any] = {"nics": tuple(nics), "wanted": "stopped"}
        return machine.model_copy(update=changes | ({"name": name} if name else {}))

    def _known(self, image: Image) -> Image | None:
        """The same content that is here already."""
        for one in self._inventory.images.values():
            if (one.kind, one.sha256) == (image.kind, image.sha256):
                return one
        return None

    def _free_name(self, name: str) -> str:
        try:
            self._inventory.image(name)
        except VmNotFoundError:
            return name
        return f"{name[:50]}-{new_id()[:8]}"

    async def _remove_import(self, id: str, pool: str) -> None:
        if id not in self._inventory.machines:
            await archive.remove_unpacked(self._pools.get(pool), id)


def _tell(running: TaskContext, text: str, done: int, total: int) -> None:
    running.progress(text, done, total, "bytes")
