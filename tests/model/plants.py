"""``python -m tests.model.plants FAULT …``: a node with a fault that once lost data, for the model to find."""

from __future__ import annotations

import runpy
import sys
from typing import Any


def _replace(owner: type, name: str, function: Any) -> None:
    assert hasattr(owner, name), f"{owner.__name__}.{name} is gone: plant the fault elsewhere"
    setattr(owner, name, function)


def shrinking_resize() -> None:
    """The new size is checked when the task is submitted, and QEMU is given it whatever it is by then."""
    from novacron.orchestration.vms.disks import Disks

    resize = Disks._resize

    async def unchecked(self: Any, context: Any, arguments: Any) -> None:
        guest = await self._layers.guest(arguments.id)
        vm = self._inventory.machine(arguments.id)
        disk = next((one for one in vm.disks if one.id == arguments.disk), None)
        if guest is None or disk is None or not 0 < arguments.size < disk.size_bytes:
            return await resize(self, context, arguments)
        device = f"/machine/peripheral/device-{disk.name}/virtio-backend"
        [block] = [one for one in await guest.execute("query-block") if one["qdev"] == device]
        node = block["inserted"]["node-name"]
        await guest.execute("block_resize", {"node-name": node, "size": arguments.size})
        cut = disk.model_copy(update={"size_bytes": arguments.size})
        await self._inventory.update(
            vm.id, disks=tuple(cut if one is disk else one for one in vm.disks)
        )
        return await context.commit()

    _replace(Disks, "_resize", unchecked)


def deleting_migration() -> None:
    """The nodes go by vm.shared_pools alone, and a failed arrival removes the VM's directory."""
    from novacron.orchestration.migration.destination import MigrationDestination
    from novacron.orchestration.migration.preflight import Preflight
    from novacron.orchestration.migration.shared_storage import SharedStorage

    end_arrival = MigrationDestination._end_arrival

    async def by_name(self: Any, node: Any, pool: Any) -> tuple[str, ...]:
        return (pool.name,) if pool.name == "shared" else ()

    async def unchecked(*_: Any) -> None:
        return None

    async def remove_all(self: Any, step: Any) -> None:
        vm = self._inventory.machines.get(step.id)
        if vm is not None and vm.move is not None and vm.move.state == "arriving":
            await self._provisioner.remove_files(vm, vm.move.shared)
        await end_arrival(self, step)

    _replace(SharedStorage, "_probe", by_name)
    _replace(Preflight, "_check_storage", unchecked)
    _replace(MigrationDestination, "_end_arrival", remove_all)


PLANTS = {plant.__name__: plant for plant in (shrinking_resize, deleting_migration)}

if __name__ == "__main__":
    PLANTS[sys.argv.pop(1)]()
    runpy.run_module("novacron.boot", run_name="__main__")
