"""Tells whoever submits a task what it takes in pools whose volumes have their full size."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from novacron.parsing.text import format_size
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import allocation

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host import Host
    from novacron.tasks.record import Task
    from novacron.vm.storage.pools import Pools

_FULL_SIZE = "where each disk has its full size from the start"


def task_started(host: Host, task: Task) -> responses.TaskStarted:
    """Return the response to the request that has submitted *task*."""
    started: responses.TaskStarted = {"task": host.tasks.view(task.id)}
    is_any_thick = any(allocation.is_thick(host.pools, one) for one in host.pools.configured())
    if is_any_thick and (cost := _cost_of(host, task.kind, task.arguments)):
        started["cost"] = cost
    return started


def cost_of_round(pools: Pools, vm: Vm) -> str:
    """Return what each round to another site takes, if a replica keeps it from reading a view."""
    text = f"{vm.name} has a replica, so each round takes {{}} for a temporary snapshot"
    return _say(allocation.by_pool(pools, vm.disks), text) if vm.replicate_seconds else ""


def _cost_of(host: Host, kind: str, arguments: Mapping[str, Any]) -> str:
    pools = host.pools
    if kind in ("vm.create", "vm.clone"):
        new = Vm.model_validate(arguments["machine"])
        text = _say(allocation.by_pool(pools, new.disks), f"{new.name} takes {{}}, {_FULL_SIZE}")
        if (
            text
            and host.power.state(arguments.get("original", "")).has_qemu
            and not arguments["snapshot"]
        ):
            text += "; a temporary snapshot of the running VM takes as much during the copy"
        return text
    if kind == "vm.fetch" and allocation.is_thick(pools, pool := arguments["wanted"]["pool"]):
        return f"the VM's disk takes its full size in pool {pool} from the start"
    if kind == "backup.restore_live":
        restores = (one for one in host.tasks.unfinished() if one.id == arguments["restore"])
        return next((_cost_of(host, one.kind, one.arguments) for one in restores), "")
    if kind in ("backup.restore", "backup.restore_all"):
        return _cost_of_unread_disks(pools, arguments["request"].get("pool"))
    if kind == "vm.import":
        chosen = None if arguments.get("former_pools") else arguments["received"]["pool"]
        return _cost_of_unread_disks(pools, chosen)
    if kind == "vm.import.foreign":
        return _cost_of(host, "vm.create", {"machine": arguments["vm"]})
    vm = host.inventory.vms.get(arguments.get("vm" if kind == "backup.replace" else "id", ""))
    return "" if vm is None else _cost_for_vm(pools, vm, kind, arguments)


def _cost_of_unread_disks(pools: Pools, pool: str | None) -> str:
    """Their sizes and former pools are known only once the task has read the backup or archive."""
    if pool is None:
        return "a disk that returns to a pool whose disks are not thin takes its full size there"
    is_thick = allocation.is_thick(pools, pool)
    return f"each disk takes its full size in pool {pool} from the start" if is_thick else ""


def _cost_for_vm(pools: Pools, vm: Vm, kind: str, arguments: Mapping[str, Any]) -> str:
    named = [disk for disk in vm.disks if disk.id == arguments.get("disk")]
    match kind:
        case "vm.snapshot":
            text = "the snapshot takes {}, the full size of its disks, until it is deleted"
            return _say(allocation.by_pool(pools, vm.disks), text)
        case "vm.restore":
            earlier = (one for one in vm.snapshots if one.id == arguments["snapshot"])
            disks = [disk for one in earlier for disk in (one.hardware or vm).disks]
            text = "the restore takes {} more, until the present disks are purged from the trash"
            if arguments.get("discard"):
                text = (
                    "the restore takes {} until the present disks are wiped; "
                    "without room for that, it reuses their space"
                )
            return _say(allocation.by_pool(pools, disks), text)
        case "backup.replace":
            text = (
                "the restore needs twice the full size of the backup's disks for a moment, "
                "and the present disks keep {} until they are purged from the trash"
            )
            return _say(allocation.by_pool(pools, vm.disks), text)
        case "vm.disk.add":
            size_bytes = allocation.allocated_bytes(pools, arguments["pool"], arguments["size"])
            return _say({arguments["pool"]: size_bytes}, f"the disk takes {{}}, {_FULL_SIZE}")
        case "vm.disk.resize":
            growth = {
                one.pool: allocation.growth_bytes(
                    pools, one, arguments["size"] or one.size_bytes + arguments["grow_bytes"]
                )
                for one in named
            }
            return _say(growth, "the larger disk takes another {} at once")
        case "vm.disk.move":
            to = {"pool": arguments["pool"]}
            moved = [one.model_copy(update=to) for one in named if one.pool != to["pool"]]
            return _say(allocation.by_pool(pools, moved), f"the disk takes {{}}, {_FULL_SIZE}")
        case "vm.disk.remove":
            text = "the disk keeps {} until it is purged from the trash"
            return _say(allocation.by_pool(pools, named), text)
        case "vm.delete" if arguments.get("trash"):
            text = "the VM's disks and snapshots keep {} until they are purged from the trash"
            return _say(allocation.by_pool(pools, _all_volumes(vm)), text)
    return ""


def _all_volumes(vm: Vm) -> Iterable[Disk]:
    found = {(disk.pool, disk.file): disk for disk in vm.disks}
    for snapshot in vm.snapshots:
        for disk in (snapshot.hardware or vm).disks:
            found.setdefault((disk.pool, snapshot.disks.get(disk.id, disk.file)), disk)
    return found.values()


def _say(taken: Mapping[str, int], text: str) -> str:
    amounts = [f"{format_size(size)} in pool {pool}" for pool, size in taken.items() if size]
    return text.replace("{}", " and ".join(amounts)) if amounts else ""
