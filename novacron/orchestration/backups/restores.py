"""Restoring backups as new VMs: one, or all that a target holds."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Mapping

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.backup_requests import RestoreAllBackups, RestoreBackup
from novacron.orchestration.backups import core
from novacron.orchestration.backups.catalog import BackupCatalog, byte_progress
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.network_requests import CreateNetwork
from novacron.orchestration.networks.catalog import NetworkCatalog
from novacron.orchestration.vms.admission import VmAdmission
from novacron.orchestration.vms.imports import Adapt, VmImports
from novacron.stored import new_id
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.tasks.record import TaskArguments, check_done
from novacron.vm.archive import UnpackedVm
from novacron.vm.backups.reader import BackupReader
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import LOCAL, Pool, Pools


class RestoreTask(TaskArguments):
    KIND = "backup.restore"
    id: str
    request: RestoreBackup
    new_ids: dict[str, str]
    """By their former ids, the VMs that this one refers to and that are restored with it."""


class RestoreAllTask(TaskArguments):
    KIND = "backup.restore_all"
    request: RestoreAllBackups


class BackupRestores:
    """A restored VM gets a new id: the original, its replica or its trash may still exist."""

    def __init__(
        self,
        catalog: BackupCatalog,
        pools: Pools,
        tasks: Tasks,
        admission: VmAdmission,
        imports: VmImports,
        networks: NetworkCatalog,
        create_network: Callable[[CreateNetwork], Awaitable[object]],
    ) -> None:
        self._catalog = catalog
        self._pools = pools
        self._tasks = tasks
        self._admission = admission
        self._imports = imports
        self._networks = networks
        self._create_network = create_network
        tasks.register(RestoreTask, self._run_restore, idle=True)
        tasks.register(RestoreAllTask, self._run_restore_all, idle=True)

    async def restore(self, request: RestoreBackup, caller: str) -> Task:
        await self._catalog.find_target(request.target)
        self._pools.get(request.pool or LOCAL)
        name = request.name or request.source
        await self._check_name_free(name)
        arguments = RestoreTask(id=new_id(), request=request, new_ids={})
        return await self._tasks.enqueue(arguments, name, caller=caller, holds=[arguments.id])

    async def restore_all(self, request: RestoreAllBackups, caller: str) -> Task:
        target = await self._catalog.find_target(request.target)
        self._pools.get(request.pool or LOCAL)
        return await self._tasks.enqueue(
            RestoreAllTask(request=request), target.name, caller=caller
        )

    async def _check_name_free(self, name: str) -> None:
        try:
            await self._admission.names.check(name)
        except VmConflictError as exc:
            raise VmConflictError(
                exc.what,
                why=exc.why,
                remedy="restore a copy with --name NEW, or replace the VM's disks with --replace",
            ) from exc

    async def _run_restore(self, task: TaskContext, arguments: RestoreTask) -> None:
        request = arguments.request
        reader = await self._catalog.open_backup(task, request.target, request.source, request.at)
        await self._check_name_free(request.name or reader.manifest.vm.name)
        pool = choose_pool(self._pools, request.pool, reader.manifest.vm.pool)

        async def unpack(adapt: Adapt) -> UnpackedVm:
            return await reader.unpack(
                self._pools, pool, arguments.id, lambda vm: adapt(_relinked(vm, arguments.new_ids))
            )

        result = {"backup": backup_view(request.target, reader.backup)}
        await self._imports.create_vm(task, arguments.id, request.name or "", pool, unpack, result)

    async def _run_restore_all(self, task: TaskContext, arguments: RestoreAllTask) -> None:
        request = arguments.request
        repository, index = await self._catalog.open(task, request.target)
        by_vm = {one.vm_id: one for one in core.up_to(index.backups, request.at)}
        if not by_vm:
            raise VmNotFoundError(
                f"backup target {repository.name} has no backups to restore",
                remedy=f"see `novacron backup list --from {repository.name}`",
            )
        in_order = sorted(by_vm.values(), key=lambda one: one.created_at)
        missing, existing, failures = [], [], []
        for backup in {one.vm_name.lower(): one for one in in_order}.values():
            try:
                await self._admission.names.check(backup.vm_name)
                missing.append(backup)
            except VmConflictError:
                existing.append(backup.vm_name)
        new_ids = {one.vm_id: new_id() for one in missing}
        warnings: list[str] = []
        for number, backup in enumerate(missing):
            task.progress(f"restoring {backup.vm_name}", number, len(missing), "VMs")
            try:
                reader = await BackupReader.open(repository, index, backup, byte_progress(task))
                done = await self._restore_with_networks(task, request, reader, new_ids)
                warnings += filter(None, [done.result.get("warning")])
            except NovaCronError as exc:
                failures.append(f"{backup.vm_name}: {exc}")
        if failures:
            raise VmConflictError(
                f"cannot restore {len(failures)} of {len(missing)} VMs",
                why="\n".join(failures),
                remedy="fix the cause and run the command again; it skips the VMs that exist",
            )
        restored = [one.vm_name for one in missing]
        result = {"restored": restored, "existing": existing, "warning": "; ".join(warnings)}
        await task.commit(result=result)

    async def _restore_with_networks(
        self,
        task: TaskContext,
        request: RestoreAllBackups,
        reader: BackupReader,
        new_ids: Mapping[str, str],
    ) -> Task:
        backup, vm = reader.backup, reader.manifest.vm
        for network in reader.manifest.networks:
            if network["name"] not in self._networks.networks:
                await self._create_network(CreateNetwork(**network))
        peers = {rule.peer_vm or "" for rule in vm.firewall.rules} if vm.firewall else set()
        arguments = RestoreTask(
            id=new_ids[backup.vm_id],
            request=RestoreBackup(target=request.target, pool=request.pool, source=backup.id),
            new_ids={id: new_ids[id] for id in new_ids.keys() & {*peers, *vm.related_ids.values()}},
        )
        return await run_subtask(self._tasks, task, arguments, vm.name, arguments.id)


async def run_subtask(
    tasks: Tasks, parent: TaskContext, arguments: TaskArguments, vm_name: str, vm_id: str
) -> Task:
    """Run a task that holds a VM, and is cancelled with *parent*. Raises its error."""
    child = await tasks.enqueue(arguments, vm_name, caller=parent.task.caller, holds=[vm_id])
    try:
        done = await tasks.wait_ended(child.id)
    finally:
        if parent.cancelled:
            with trio.CancelScope(shield=True), contextlib.suppress(VmConflictError):
                await tasks.cancel(child.id)
    check_done(done)
    return done


def choose_pool(pools: Pools, requested: str | None, former: str) -> Pool:
    exists = any(pool.name == former for pool in pools.all())
    return pools.get(requested or (former if exists else LOCAL))


def _relinked(vm: Vm, new_ids: Mapping[str, str]) -> Vm:
    """Return *vm* with its start order, affinities and firewall referring to the restored VMs."""
    related = {name: new_ids.get(id, id) for name, id in vm.related_ids.items()}
    firewall = vm.firewall
    if firewall is not None:
        rules = tuple(
            rule.model_copy(update={"peer_vm": new_ids.get(rule.peer_vm or "", rule.peer_vm)})
            for rule in firewall.rules
        )
        firewall = firewall.model_copy(update={"rules": rules})
    return vm.model_copy(update={"related_ids": related, "firewall": firewall})
