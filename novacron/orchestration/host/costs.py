"""Tells whoever submits a task what it takes in pools whose volumes have their full size."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from novacron.parsing.text import format_size
from novacron.tasks.record import Task, TaskArguments
from novacron.units import VmId
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import allocation

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host import Host
    from novacron.vm.storage.pools import Pools

FULL_SIZE: Final = "where each disk has its full size from the start"


class CostlyTask(TaskArguments):
    """A task that takes or keeps space in such a pool."""

    @abstractmethod
    def cost(self, host: Host) -> str:
        """Return how much, in a sentence; nothing if the pools that it uses are thin."""


def task_started(host: Host, task: Task) -> responses.TaskStarted:
    """Return the response to the request that has submitted *task*."""
    started: responses.TaskStarted = {"task": host.tasks.view(task.id)}
    is_any_thick = any(allocation.is_thick(host.pools, one) for one in host.pools.configured())
    if is_any_thick and (cost := cost_of_task(host, task)):
        started["cost"] = cost
    return started


def cost_of_task(host: Host, task: Task) -> str:
    kind = host.tasks.class_of(task)
    return kind.model_validate(task.arguments).cost(host) if issubclass(kind, CostlyTask) else ""


def cost_of_round(pools: Pools, vm: Vm) -> str:
    """Return what each round to another site takes, if a replica keeps it from reading a view."""
    text = f"{vm.name} has a replica, so each round takes {{}} for a temporary snapshot"
    return cost_of_disks(pools, vm.disks, text) if vm.replicate_seconds else ""


def cost_of_new_vm(pools: Pools, vm: Vm) -> str:
    return cost_of_disks(pools, vm.disks, f"{vm.name} takes {{}}, {FULL_SIZE}")


def cost_of_unread_disks(pools: Pools, pool: str | None) -> str:
    """Return the cost of the disks in a backup or an archive, whose sizes are not known yet.

    Without a *pool*, each disk returns to the one that it was in.
    """
    if pool is None:
        return "a disk that returns to a pool whose disks are not thin takes its full size there"
    is_thick = allocation.is_thick(pools, pool)
    return f"each disk takes its full size in pool {pool} from the start" if is_thick else ""


def cost_of_disks(pools: Pools, disks: Iterable[Disk], text: str) -> str:
    """Like :func:`cost_of_bytes`, for the full sizes of *disks*."""
    return cost_of_bytes(allocation.by_pool(pools, disks), text)


def cost_of_bytes(by_pool: Mapping[str, int], text: str) -> str:
    """Return *text* with the amounts in place of ``{}``, or nothing if all are zero."""
    amounts = [f"{format_size(size)} in pool {pool}" for pool, size in by_pool.items() if size]
    return text.replace("{}", " and ".join(amounts)) if amounts else ""


def disks_of(host: Host, vm_id: VmId, disk_id: str | None = None) -> list[Disk]:
    """Return a VM's disks, or only the one with *disk_id*; none if the VM is not on this node."""
    vm = host.inventory.vms.get(vm_id)
    return [disk for disk in vm.disks if disk_id in (None, disk.id)] if vm else []
