"""Checks what rests on the disks or has left them: stopped VMs, snapshots, clones, backups, exports.

*at_least* is ``ledger.confirmed(vm_id)`` from before the task began.
"""

from __future__ import annotations

import io
import tarfile

from novacron.orchestration.backups.requests import AddBackupTarget
from novacron.vm.devices.registry import writable_disks
from novacron.vm.storage.volumes import volumes_of
from tests.simulation.disks import layers, ledger
from tests.simulation.disks.layers import BlockError

TARGET = "vault"


async def add_backup_target(host):
    (path := host.world.root / TARGET).mkdir(exist_ok=True)
    request = AddBackupTarget(name=TARGET, location=str(path), password="simulated")
    await host.boot.call(host.boot.parts.targets.add, request)


def check_backup(world, result, at_least):
    """*result* is that of the backup's task."""
    world.storage.backup_target.check(result["backup"]["id"], at_least)


def check_archive(world, content, at_least):
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        names = [name for name in archive.getnames() if name.endswith(".qcow2")]
        assert names, "the archive has no disk"
        for name in names:
            blocks = layers.decode(archive.extractfile(name).read(), "qcow2").blocks
            world.storage.ledger.check_copy(f"the exported {name}", blocks, at_least)


def check_clone(host, vm, at_least):
    for disk in writable_disks(vm):
        _check_volume(host, disk.pool, disk.file, f"the clone {vm.name}", at_least)


def check_vm(host, vm):
    """Check the record that *host* has of its VM: each confirmed write, and each snapshot."""
    storage, user = host.world.storage, f"{vm.name} on {host.name}"
    for disk in writable_disks(vm):
        path = storage.path_of(host.name, disk.pool, disk.file)
        storage.ledger.check_volume(vm.id, disk.name, path, user)
    for pool, name in sorted(volumes_of(vm)):
        _check_volume(host, pool, name, f"a volume of {user}", 0)


def _check_volume(host, pool, name, what, at_least):
    storage = host.world.storage
    try:
        chain = ledger.read_chain(storage.path_of(host.name, pool, name))
    except BlockError as exc:
        storage.ledger.report(f"lost write: {what} is damaged: {exc}")
    else:
        storage.ledger.check_copy(what, ledger.blocks_of(chain), at_least)
