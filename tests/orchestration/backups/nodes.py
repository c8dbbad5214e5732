"""Backups of the VM db in the target vault."""

from novacron.orchestration.backups.requests import CreateBackup, ListBackups, RestoreBackup
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.devices.registry import writable_disks
from tests.orchestration.qemu_host import disk_path, do, until
from tests.orchestration.replicas import content
from tests.vm_names import vm_named


async def migrate(parts, to):
    await do(parts, parts.migration.migrate, MigrateVm(vm="db", to=to))


async def back_up(parts, vm="db", **more):
    return await do(
        parts, parts.backups.creation.create, CreateBackup(vm=vm, target="vault", **more)
    )


async def listed(parts, source=None):
    return (await parts.backups.targets.list_backups(ListBackups(target="vault", source=source)))[
        "backups"
    ]


def disks(parts, name="db"):
    vm = vm_named(parts.inventory, name)
    return {disk.name: content(disk_path(parts, disk)) for disk in writable_disks(vm)}


async def restored(parts, source="db", **more):
    """The disks of a copy that is restored and deleted again."""
    await do(
        parts,
        parts.backups.restores.restore,
        RestoreBackup(target="vault", source=source, name="copy", **more),
    )
    found = disks(parts, "copy")
    await do(parts, parts.vms.delete, DeleteVm(vm="copy"))
    return found


async def assert_no_leftovers(parts):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
    assert (await parts.pool_service.check("local"))["findings"] == []
    assert list(parts.pools.get("local").incoming.iterdir()) == []
    assert not any(one.temporary for vm in parts.inventory.vms.values() for one in vm.snapshots)
