"""A restore that discards the present state, for the tests of each kind of pool."""

from novacron.orchestration.storage.requests import RestoreSnapshot
from novacron.vm.devices.registry import writable_disks
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.disk_contents import mebibytes
from tests.orchestration.qemu_host import ended, until
from tests.orchestration.replicas import write
from tests.vm_names import vm_named


async def assert_reverts(parts, snapshot, expected):
    """Write to the running VM db, and discard that for *snapshot*, which holds *expected*."""
    await write(parts, "write -P 66 0 1M")
    vm, entries = vm_named(parts.inventory, "db"), len(parts.trash_store.entries())
    request = RestoreSnapshot(vm="db", snapshot=snapshot)
    await ended(parts, await parts.snapshots.restore(request, "test", discard=True))
    await until(lambda: not parts.tasks.active(vm.id), "the clean-up")
    assert (await mebibytes(parts), len(parts.trash_store.entries())) == (expected, entries)
    for disk in writable_disks(vm):
        assert disk.file not in await driver_for(parts.pools, disk.pool).list_vm_volumes(vm.id)
