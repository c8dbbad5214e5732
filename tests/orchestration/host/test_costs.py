"""What each task says that it takes in a pool whose volumes have their full size."""

import pytest

from novacron.orchestration.component import Orchestration
from novacron.orchestration.host.costs import CostlyTask, cost_of_task
from novacron.orchestration.storage.requests import TakeSnapshot
from novacron.tasks.record import Task
from tests.orchestration.qemu_host import MIB, create, do
from tests.vm_names import vm_named
from tools.generate.tasks import task_classes

FULL = "where each disk has its full size from the start"
PURGED = "until they are purged from the trash"
UNREAD = "each disk takes its full size in pool local from the start"
RETURNS = "a disk that returns to a pool whose disks are not thin takes its full size there"


def cases(vm):
    """Return kinds of task, each with its stored arguments and its cost."""
    record, disk, snapshot = vm.model_dump(mode="json"), vm.disks[0].id, vm.snapshots[0].id
    new, backup = f"db takes 8 MiB in pool local, {FULL}", {"target": "nas", "source": "db"}
    clone = {"original": vm.id, "machine": record, "start": False, "snapshot": False}
    upload = {"name": "db", "received": {"pool": "local"}}
    replace = backup | {"vm": vm.id, "at": None}
    return [
        ("vm.create", {"machine": record, "start": False}, new),
        ("vm.clone", clone, new),
        ("vm.import.foreign", {"vm": record, "staged": {"directory": "d"}, "omitted": []}, new),
        (
            "vm.fetch",
            {"wanted": {"name": "db", "pool": "local"}, "sources": []},
            "the VM's disk takes its full size in pool local from the start",
        ),
        ("vm.import", upload, UNREAD),
        ("vm.import", upload | {"former_pools": True}, RETURNS),
        ("backup.restore", {"request": backup | {"pool": "local"}}, UNREAD),
        ("backup.restore_all", {"request": {"target": "nas"}}, RETURNS),
        ("backup.restore_live", {"restore": "ended"}, ""),
        (
            "backup.replace",
            replace,
            "the restore needs twice the full size of the backup's disks for a moment, "
            f"and the present disks keep 8 MiB in pool local {PURGED}",
        ),
        ("backup.attach", replace | {"disk": "root"}, ""),
        (
            "vm.snapshot",
            {"snapshot": "new", "name": "new"},
            "the snapshot takes 8 MiB in pool local, the full size of its disks, until it is deleted",
        ),
        (
            "vm.restore",
            {"snapshot": snapshot},
            "the restore takes 8 MiB in pool local more, until the present disks are purged from the trash",
        ),
        (
            "vm.restore",
            {"snapshot": snapshot, "discard": True},
            "the restore takes 8 MiB in pool local until the present disks are wiped; "
            "without room for that, it reuses their space",
        ),
        (
            "vm.disk.add",
            {"name": "data", "pool": "local", "size": MIB},
            f"the disk takes 1 MiB in pool local, {FULL}",
        ),
        (
            "vm.disk.resize",
            {"disk": disk, "size": 0, "grow_bytes": 2 * MIB},
            "the larger disk takes another 2 MiB in pool local at once",
        ),
        ("vm.disk.move", {"disk": disk, "pool": "local"}, ""),
        (
            "vm.disk.move",
            {"disk": disk, "pool": "other"},
            f"the disk takes 8 MiB in pool other, {FULL}",
        ),
        (
            "vm.disk.remove",
            {"disk": disk},
            "the disk keeps 8 MiB in pool local until it is purged from the trash",
        ),
        (
            "vm.rebuild",
            {"request": {"vm": vm.id}},
            "the former root disk keeps 8 MiB in pool local until it is purged from the trash",
        ),
        ("vm.delete", {}, ""),
        (
            "vm.delete",
            {"trash": True},
            f"the VM's disks and snapshots keep 16 MiB in pool local {PURGED}",
        ),
        ("vm.start", {}, ""),
    ]


@pytest.mark.slow
async def test_each_task_says_what_it_takes(host, tmp_path):
    (tmp_path / "other").mkdir()
    host.vm["pools"] = {"other": str(tmp_path / "other")}
    async with host.running() as parts:
        for feature in parts.node[Orchestration].features.values():
            await feature.use()
        await create(parts, "db", disk_bytes=8 * MIB, start=False)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="early"))
        vm, pools = vm_named(parts.inventory, "db"), parts.pools.configured()
        for name, pool in list(pools.items()):
            pools[name] = pool._replace(
                capabilities=pool.capabilities._replace(thin_overlays=False)
            )
        for kind, arguments, expected in cases(vm):
            task = Task(kind=kind, arguments={"id": vm.id} | arguments)
            assert cost_of_task(parts.node[Orchestration].host, task) == expected, kind
    costly = {kind for kind, task in task_classes().items() if issubclass(task, CostlyTask)}
    assert costly <= {kind for kind, _, _ in cases(vm)}
