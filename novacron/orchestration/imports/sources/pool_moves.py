"""Brings an import into a pool whose disks cannot be overlays, such as one in Ceph.

A raw disk cannot tell a block that is still at the source from one that the guest has zeroed. So
the VM arrives in a staging pool, and a task moves its disks on when their copy has ended.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.errors import NovaCronError
from novacron.orchestration.host import Host
from novacron.orchestration.imports.sources.requests import ImportFromSource
from novacron.orchestration.storage.disk_moves import MoveDiskTask
from novacron.orchestration.vms.live_copies.imports import ImportCopies
from novacron.orchestration.vms.live_copies.overlays import takes_overlays
from novacron.tasks.children import run_child
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.traits import Resource, Traits
from novacron.units import VmId
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.storage.pool import LOCAL
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron import responses


class MoveToPoolTask(TaskArguments):
    KIND = "source.move"
    TRAITS = Traits(
        title="Moving the imported disks of {} to their pool",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    id: VmId
    pool: str
    staging_pool: str


def as_it_arrives(pools: Pools, vm: Vm, request: ImportFromSource) -> Vm:
    """Return the planned *vm* in the pool that its copy fills. Raises VmError for an unknown one."""
    if takes_overlays(pools.get(vm.pool)):
        return vm
    pool = pools.get(request.staging_pool or LOCAL).name
    disks = tuple(disk.model_copy(update={"pool": pool}) for disk in vm.disks)
    return vm.model_copy(update={"pool": pool, "disks": disks})


def copy_step(view: responses.LiveImportView) -> str:
    return f"waiting: {view['problem']}" if view["problem"] else f"copying disk {view['disks'][0]}"


class PoolMoves:
    def __init__(self, host: Host, copies: ImportCopies) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._copies = copies
        host.tasks.register(MoveToPoolTask, self._run)

    async def begin(self, vm: Vm, pool: str, caller: str) -> None:
        """Queue the task that moves the disks of the staged *vm* to *pool* after their copy."""
        arguments = MoveToPoolTask(id=vm.id, pool=pool, staging_pool=vm.pool)
        await self._tasks.enqueue(arguments, vm.name, caller=caller, resumes=True)

    def task_of(self, vm_id: VmId) -> Task | None:
        views = (view for view in self._tasks.list() if view["kind"] == MoveToPoolTask.KIND)
        tasks = (self._tasks.matching(view["id"])[0] for view in views)
        return next((task for task in tasks if task.arguments["id"] == vm_id), None)

    async def _run(self, task: TaskContext, move: MoveToPoolTask) -> None:
        name = task.task.subject
        result: responses.VmResult = {"id": move.id, "name": name}
        try:
            await self._copies.wait_copied(
                move.id,
                lambda view: task.progress(copy_step(view), view["percent"], 100, "percent"),
            )
        except VmNotFoundError:
            result["warning"] = f"{name} is no longer on this node, so no disk was moved"
            await task.commit(result=result)
            return
        try:
            for disk in writable_disks(vm := self._inventory.get(move.id)):
                if disk.pool == move.staging_pool:
                    await self._move(task, vm, disk.id, move.pool)
            vm = self._inventory.get(move.id)
            if vm.pool == move.staging_pool:  # A restart came between its last disk and its files.
                await self._move(task, vm, writable_disks(vm)[0].id, move.pool)
        except NovaCronError as exc:
            raise VmConflictError(
                f"{name} is imported, but not all of it has moved from pool {move.staging_pool} to pool {move.pool}",
                why=": ".join(filter(None, (exc.what, exc.why))),
                remedy=f"fix that, and run `novacron vm disk move {name} DISK --pool {move.pool}` for each disk that `novacron vm show {name}` lists in {move.staging_pool}",
            ) from exc
        await task.commit(result=result)

    async def _move(self, task: TaskContext, vm: Vm, disk_id: str, pool: str) -> None:
        arguments = MoveDiskTask(id=vm.id, disk=disk_id, pool=pool)
        child = await self._tasks.enqueue(
            arguments, vm.name, caller=task.task.caller, holds=[vm.id], resumes=True
        )
        check_done(await run_child(self._tasks, child, task, task.progress))
