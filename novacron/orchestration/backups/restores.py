"""Restoring backups as new VMs: one, or all that a target holds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial

from novacron.errors import NovaCronError
from novacron.orchestration.backups import core
from novacron.orchestration.backups.catalog import BackupCatalog, byte_progress
from novacron.orchestration.backups.live_restores import LiveRestores
from novacron.orchestration.backups.requests import RestoreAllBackups, RestoreBackup
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.host import Host
from novacron.orchestration.images.vm_imports import VmImports
from novacron.orchestration.networks.catalog import NetworkCatalog
from novacron.orchestration.networks.requests import CreateNetwork
from novacron.stored import new_id
from novacron.tasks.children import run_child
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.tasks.record import TaskArguments, check_done
from novacron.vm.backups.reader import BackupReader
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import LOCAL, Pools


class RestoreTask(TaskArguments):
    KIND = "backup.restore"
    id: str
    request: RestoreBackup


class RestoreAllTask(TaskArguments):
    KIND = "backup.restore_all"
    request: RestoreAllBackups


class BackupRestores:
    """A restored VM gets a new id: the original, its replica or its trash may still exist."""

    def __init__(
        self,
        host: Host,
        catalog: BackupCatalog,
        imports: VmImports,
        networks: NetworkCatalog,
        create_network: Callable[[CreateNetwork], Awaitable[object]],
        live: LiveRestores,
    ) -> None:
        self._live = live
        self._catalog = catalog
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._admission = host.admission
        self._imports = imports
        self._networks = networks
        self._create_network = create_network
        host.tasks.register(RestoreTask, self._run_restore, idle=True)
        host.tasks.register(RestoreAllTask, self._run_restore_all, idle=True)

    async def restore(self, request: RestoreBackup, caller: str) -> Task:
        await self._catalog.find_target(request.target)
        self._pools.get(request.pool or LOCAL)
        name = request.name or request.source
        await self._check_name_free(name)
        arguments = RestoreTask(id=new_id(), request=request)
        task = await self._tasks.enqueue(arguments, name, caller=caller, holds=[arguments.id])
        return await self._live.start_after(task) if request.live else task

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
        if request.live:
            await self._live.defer_disks(task, arguments.id, request, reader)
        unpack = partial(reader.unpack, self._pools, pool, arguments.id)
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
        by_name = {one.vm_name.lower(): one for one in in_order}
        warnings = [
            f"skipped backup {one.id[:8]} of another VM that was named {one.vm_name}"
            for one in in_order
            if by_name[one.vm_name.lower()] is not one
        ]
        restored, existing, failures, originals = [], [], [], []
        for number, backup in enumerate(by_name.values()):
            task.progress(f"restoring {backup.vm_name}", number, len(by_name), "VMs")
            try:
                reader = await BackupReader.open(repository, index, backup, byte_progress(task))
                originals.append(reader.manifest.vm)
                if await self._exists(reader.manifest.vm):
                    existing.append(backup.vm_name)
                    continue
                done = await self._restore_with_networks(task, request, reader)
                warnings += filter(None, [done.result.get("warning")])
                restored.append(backup.vm_name)
            except NovaCronError as exc:
                failures.append(f"{backup.vm_name}: {exc}")
        await self._relink(originals)
        if failures:
            raise VmConflictError(
                f"cannot restore {len(failures)} of {len(by_name)} VMs",
                why="\n".join(failures),
                remedy="fix the cause and run the command again; it skips the VMs that exist",
            )
        result = {"restored": restored, "existing": existing, "warning": "; ".join(warnings)}
        await task.commit(result=result)

    async def _exists(self, vm: Vm) -> bool:
        try:
            await self._admission.names.check(vm.name)
        except VmConflictError:
            return True
        return vm.id in self._inventory.vms

    async def _restore_with_networks(
        self, task: TaskContext, request: RestoreAllBackups, reader: BackupReader
    ) -> Task:
        for network in reader.manifest.networks:
            if network["name"] not in self._networks.networks:
                await self._create_network(CreateNetwork(**network))
        one = RestoreBackup(target=request.target, pool=request.pool, source=reader.backup.id)
        arguments = RestoreTask(id=new_id(), request=one)
        return await run_subtask(self._tasks, task, arguments, reader.backup.vm_name, arguments.id)

    async def _relink(self, originals: Iterable[Vm]) -> None:
        """Make the restored VMs refer to each other, also those of an earlier, partial run."""
        new_ids = {
            original.id: vm.id
            for original in originals
            for vm in self._inventory.vms_named(original.name)
            # A restored VM keeps its creation time, unlike another VM of that name.
            if vm.created_at == original.created_at and vm.id != original.id
        }
        for id in new_ids.values():
            await self._inventory.modify(id, partial(_relinked, new_ids=new_ids))


async def run_subtask(
    tasks: Tasks, parent: TaskContext, arguments: TaskArguments, vm_name: str, vm_id: str
) -> Task:
    """Run a task that holds a VM, and is cancelled with *parent*. Raises its error."""
    child = await tasks.enqueue(arguments, vm_name, caller=parent.task.caller, holds=[vm_id])
    done = await run_child(tasks, child, parent)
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
