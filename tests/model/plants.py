"""``python -m tests.model.plants FAULT …``: a node with a fault that loses data, for the model to find."""

from __future__ import annotations

import runpy
import sys
from typing import Any


def _replace(owner: Any, name: str, function: Any) -> None:
    assert hasattr(owner, name), f"{owner.__name__}.{name} is gone: plant the fault elsewhere"
    setattr(owner, name, function)


async def _nothing(*_: Any) -> None:
    return None


def stale_undo() -> None:
    """The undo of a restore fails in a full pool. Later tasks pass it, and the node's next start replays it
    on whatever the VM has become."""
    from novacron.orchestration.storage.restores import VmRestores
    from novacron.tasks.queue import Tasks

    roll_back = VmRestores._roll_back

    async def blindly(self: Any, undo: Any) -> None:
        vm = self._inventory.vms.get(undo.id)
        if vm is None:
            return
        for disk in vm.disks:
            await self._pools.require_space(self._pools.get(disk.pool), 1024**2, "a merge")
        if vm.disks != undo.hardware.disks and {one.file for one in vm.disks}.isdisjoint(
            file for _, file in undo.made
        ):
            await self._power.stop(vm, force=True, timeout_seconds=0)
            changes = {"current": undo.current, "wanted": undo.wanted}
            await self._inventory.save(vm.with_hardware(undo.hardware).model_copy(update=changes))
        await roll_back(self, undo)

    _replace(VmRestores, "_roll_back", blindly)
    _replace(Tasks, "_finish_rollbacks", _nothing)
    _replace(Tasks, "_retry_rollback", _nothing)
    _replace(Tasks, "pending_rollback", lambda self, id: None)


def shrinking_resize() -> None:
    """The new size is checked when the task is submitted, and QEMU is given it whatever it is by then."""
    from novacron.orchestration.storage.disks import Disks

    resize = Disks._run_resize_disk_task

    async def unchecked(self: Any, context: Any, arguments: Any) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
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

    _replace(Disks, "_run_resize_disk_task", unchecked)


def deleting_migration() -> None:
    """The nodes go by vm.shared_pools alone, and a failed arrival removes the VM's directory."""
    from novacron.orchestration.migration.destination import MigrationDestination
    from novacron.orchestration.migration.preflight import MigrationPreflight
    from novacron.orchestration.migration.shared_storage import SharedStorage

    end_arrival = MigrationDestination._end_arrival

    async def by_name(self: Any, node: Any, pool: Any) -> tuple[str, ...]:
        return (pool.name,) if pool.name == "shared" else ()

    async def remove_all(self: Any, step: Any) -> None:
        vm = self._inventory.vms.get(step.id)
        if vm is not None and vm.move is not None and vm.move.state == "arriving":
            await self._provisioner.remove_files(vm, vm.move.shared)
        await end_arrival(self, step)

    _replace(SharedStorage, "_probe_pool_sharing", by_name)
    _replace(MigrationPreflight, "_check_storage", _nothing)
    _replace(MigrationDestination, "_end_arrival", remove_all)


def early_mirror_end() -> None:
    """A live migration stops copying the disks once they are equal, though the guest goes on writing."""
    from novacron.vm.live import mirroring

    wait_ready = mirroring.wait_ready

    async def and_end(guest: Any, mirrors: Any, progress: Any) -> None:
        await wait_ready(guest, mirrors, progress)
        await mirroring.complete_mirrors(guest, mirrors)

    _replace(mirroring, "wait_ready", and_end)


def chain_breaking_deletion() -> None:
    """Deleting a backup removes the files that it stored, though later increments need them."""
    from novacron.vm.backups.index import Index

    def own_files(self: Any, deleted: Any, now: float) -> list[Any]:
        return [file for file in self.files if any(one.id in file.name for one in deleted)]

    _replace(Index, "garbage", own_files)


def restore_without_increments() -> None:
    """A restore downloads the increments, but does not apply them."""
    from novacron.vm.backups import reader

    commit = reader.qemu_img.commit

    async def unless_restoring(*arguments: Any, **options: Any) -> None:
        if options.get("what") != reader.ACTION:
            await commit(*arguments, **options)

    _replace(reader.qemu_img, "commit", unless_restoring)


def live_restore_without_increments() -> None:
    """A live restore copies only the full backup with which a disk's chain begins."""
    from novacron.vm.backups.reader import BackupReader

    chain = BackupReader.chain

    def only_base(self: Any, disk: Any) -> Any:
        whole = chain(self, disk)
        return whole.model_copy(update={"files": dict(sorted(whole.files.items())[:1])})

    _replace(BackupReader, "chain", only_base)


def forgotten_volume() -> None:
    """Deleting a VM leaves the LV of its records, which `pool check` does not look for."""
    from novacron.vm.storage.lvm import records

    _replace(records, "delete", _nothing)


PLANTS = {
    plant.__name__: plant
    for plant in (
        stale_undo,
        shrinking_resize,
        deleting_migration,
        early_mirror_end,
        chain_breaking_deletion,
        restore_without_increments,
        live_restore_without_increments,
        forgotten_volume,
    )
}

if __name__ == "__main__":
    PLANTS[sys.argv.pop(1)]()
    runpy.run_module("novacron.boot", run_name="__main__")
