"""Adding and removing backup targets, and listing and deleting their backups."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final

import trio

from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.backups import core, deletion_rules, giving, last_backups, lineage
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.lineage import Projects
from novacron.orchestration.backups.records import (
    LAST_BACKUPS,
    MEMBER_SCHEDULES,
    SCHEDULES,
    TARGETS,
    Target,
)
from novacron.orchestration.backups.requests import (
    AddBackupTarget,
    GiveBackups,
    ListBackups,
    OfBackup,
)
from novacron.orchestration.backups.schedule_index import ScheduleIndex
from novacron.orchestration.backups.target_secrets import seal_target
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.host.promises import Change, Loss, RecordChange
from novacron.pacing import stalls
from novacron.parsing.project_names import project_of
from novacron.security.access.scope import ProjectScope
from novacron.tasks import conditions
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Resource, Traits
from novacron.vm.backups.index import Backup, Index
from novacron.vm.backups.location import Location
from novacron.vm.errors import (
    ListingIncompleteError,
    VmConflictError,
    VmNotFoundError,
    VmUnresponsiveError,
)

if TYPE_CHECKING:
    from novacron import responses

RESPONSE_SECONDS = 22.0
"""For a call that is not a task; with restic's exit it stays below ``api.request_timeout``."""
MAX_PARALLEL_LISTINGS: Final = 4  # each restic takes up to 60 MiB to derive its key


class DeleteBackupTask(TaskArguments):
    KIND = "backup.delete"
    TRAITS = Traits(
        title="Deleting backup {}",
        report="plain",
        resource=Resource("backup", id_at="", makes=None),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    target: str
    backup: str
    skips_prune: Annotated[bool, OMITTED_IF_EMPTY] = False


class MembersDeletionTask(DeleteBackupTask):
    """A kind of its own, which no earlier release runs, and whose subject is the backup's VM."""

    KIND = "backup.remove"
    TRAITS = Traits(
        title="Deleting a backup of {}",
        report="plain",
        resource=Resource("backup", id_at="backup", makes=None),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    project: str


class PruneTargetTask(TaskArguments):
    KIND = "backup.prune"
    TRAITS = Traits(
        title="Freeing space in backup target {}",
        report="plain",
        resource=Resource("backup_target", id_at="", makes=None),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    target: str


class BackupTargets:
    def __init__(self, library: BackupLibrary, tasks: Tasks) -> None:
        self._library = library
        self._tasks = tasks
        self._listings = trio.CapacityLimiter(MAX_PARALLEL_LISTINGS)
        tasks.register(DeleteBackupTask, self._run_delete)
        tasks.register(MembersDeletionTask, self._run_members_deletion)
        tasks.register(PruneTargetTask, self._run_prune)

    async def list(self) -> responses.BackupTargetList:
        await self._library.cluster.load()
        return {"targets": [_target_view(one) for _, one in sorted(self._library.targets.items())]}

    async def view(self, name: str) -> responses.BackupTarget:
        return _target_view(await self._library.find_target(name))

    async def add(self, request: AddBackupTarget) -> responses.AddedBackupTarget:
        """Open or create the repository. Adding the same location again updates its secrets."""
        options = request.model_dump(exclude={"name", "location"})
        target = Target(
            name=request.name.lower(), location=Location(url=request.location, **options)
        )
        what = f"cannot add backup target {target.name}"
        target.location.check(what)

        def replace(old: Target | None) -> Target:
            conditions.check_absent("backup target", exists=old is not None)
            if old is not None and old.location.url != target.location.url:
                raise VmConflictError(
                    what,
                    why=f"that name is in use for {old.location.url}",
                    remedy="choose another name",
                )
            return stored

        stored = target
        collections = await self._library.cluster.start()
        known, _ = await collections.read(TARGETS, target.name)
        replace(known)
        if known is None:
            target.location.check_new(what)
        with responding(target, self._library.restic_node.name):
            # A known target without a repository is probably just not mounted.
            created = await self._library.repository(target).open(create=known is None)
        secrets = await self._library.cluster.secrets()
        if await secrets.can_seal():
            stored = await seal_target(secrets, target)
        await collections.update(TARGETS, target.name, replace)
        return {**_target_view(target), "created": created, "warnings": []}

    async def remove(self, name: str) -> responses.Deleted:
        """Forget a target and its secrets; its backups stay."""
        name = (await self._library.find_target(name)).name
        await self._check_unused(name)
        await (await self._library.cluster.start()).update(TARGETS, name, lambda _: None)
        return {"deleted": name}

    async def plan_remove(self, name: str) -> Change:
        name = (await self._library.find_target(name)).name
        records = self._library.cluster.view(LAST_BACKUPS)
        return Change(
            records=[RecordChange(TARGETS.name, name, None)],
            concerns=[
                id
                for id, vm in self._library.census().vms.items()
                if name in self._library.status(id).latest
                or any(last_backups.key_of(name, one) in records for one in (id, *vm.ancestors))
            ],
            components=["backups"],
            check=partial(self._check_unused, name),
        )

    async def _check_unused(self, name: str) -> None:
        collections = await self._library.cluster.start()
        schedules = ScheduleIndex(
            await collections.read_all(SCHEDULES),
            await collections.read_all(MEMBER_SCHEDULES),
            collections.view(PROJECTS),
        )
        for schedule in schedules.values():
            if schedule.target == name:
                whose = " --by-members" if schedule.by_members else ""
                raise VmConflictError(
                    f"backup target {name} is in use by schedule {schedule.name}",
                    remedy=f"delete it first: novacron backup schedule {schedule.name} --delete{whose}",
                )
        await self._library.holds.check_unheld(f"cannot remove backup target {name}", target=name)

    async def list_backups(
        self, request: ListBackups, usable: Projects = frozenset()
    ) -> responses.VmBackupList:
        target = await self._library.find_target(request.target)
        index = await self._index(target)
        found, namesakes = self._library.match(index, request.source, usable)
        views = (backup_view(target.name, one, whole=not index.missing_files(one)) for one in found)
        return {"backups": [*views], "namesakes": len(namesakes), "warnings": index.doubts()}

    async def view_backup(self, name: str, id: str, usable: Projects) -> responses.VmBackup:
        """Describe the backup *id* in the target *name*, if it is of a *usable* project."""
        target = await self._library.find_target(name)
        index = await self._index(target)
        backups = self._library.match(index, None).backups
        shown = [one for one in backups if lineage.is_usable(one, usable)]
        backup = _only_with_id(shown, id, target.name)
        return backup_view(target.name, backup, whole=not index.missing_files(backup))

    async def give(self, request: GiveBackups) -> responses.GivenBackups:
        index = await self._list(await self._library.find_target(request.target))
        return await giving.give_requested(self._library, index.backups, request)

    async def plan_give(self, request: GiveBackups) -> Change:
        index = await self._list(await self._library.find_target(request.target))
        return await giving.plan_giving(self._library, index.backups, request)

    async def _index(self, target: Target) -> Index:
        return self._library.with_owners(await self._list(target))

    async def _list(self, target: Target) -> Index:
        """List a target within the time of a call."""
        repository = self._library.repository(target)
        cached = await repository.count_cached_snapshots()
        try:
            with responding(target, repository.node):
                async with self._listings:
                    return await self._library.list_all(target, repository.index)
        except VmUnresponsiveError as exc:
            if await repository.count_cached_snapshots() <= cached:
                raise
            raise ListingIncompleteError(
                f"the listing of backup target {target.name} is not complete yet",
                why=f"{repository.node} could fetch only a part of it in {RESPONSE_SECONDS:g} s",
                remedy="try again: the listing resumes from the node's cache",
            ) from exc

    async def delete_backup(self, request: OfBackup, caller: str) -> Task:
        target = await self._library.find_target(request.target)
        arguments = DeleteBackupTask(
            target=target.name, backup=request.backup, skips_prune=not request.prune
        )
        return await self._tasks.enqueue(arguments, request.backup, caller=caller)

    async def delete_for_members(self, request: OfBackup, caller: str, scope: ProjectScope) -> Task:
        """Delete a backup that *scope* lists. Raises DeniedError unless members may."""
        target = await self._library.find_target(request.target)
        backup = await self._find_for_members(target, await self._index(target), request, scope)
        project = project_of(backup.vm_name)
        arguments = MembersDeletionTask(
            target=target.name, backup=backup.id, skips_prune=not request.prune, project=project
        )
        return await self._tasks.enqueue(arguments, backup.vm_name, caller=caller)

    async def _find_for_members(
        self, target: Target, index: Index, request: OfBackup, scope: ProjectScope
    ) -> Backup:
        known = lineage.without_unowned(index.backups, scope.usable)
        backups = [one for one in known if scope.lists(one.vm_name)]
        backup = _only_with_id(backups, request.backup, target.name)
        what, project = f"cannot delete backup {backup.id[:8]}", project_of(backup.vm_name)
        deletion_rules.check_deletable(backup, self._library.cluster_id(), what)
        await deletion_rules.check_permitted(self._library.cluster, project, what)
        return backup

    async def plan_delete(self, request: OfBackup, scope: ProjectScope | None) -> Change:
        """With a *scope*, as :meth:`delete_for_members`. It lists the target."""
        target = await self._library.find_target(request.target)
        index, reader = await self._index(target), ""
        if scope is None:
            backup = _only_with_id(index.backups, request.backup, target.name)
        else:
            backup = await self._find_for_members(target, index, request, scope)
            reader = backup.vm_name
        key, what = (
            last_backups.key_of(target.name, backup.vm_id),
            f"cannot delete backup {request.backup}",
        )
        title, vms = f"its backup {backup.id[:8]} in {target.name}", self._library.census().vms
        old = self._library.cluster.view(LAST_BACKUPS).get(key)
        record = last_backups.without(target, index, backup, old)
        return Change(
            records=[RecordChange(LAST_BACKUPS.name, key, record)],
            concerns=[id for id, vm in vms.items() if backup.vm_id in (id, *vm.ancestors)],
            losses=[Loss(backup.vm_name, backup.vm_id, "stored_backup", backup.id, title)],
            components=["backups"],
            check=partial(self._library.holds.check_unheld, what, backup=backup.id, reader=reader),
        )

    async def _run_delete(self, task: TaskContext, arguments: DeleteBackupTask) -> None:
        await task.commit(result=await self._delete(task, arguments))

    async def _run_members_deletion(
        self, task: TaskContext, arguments: MembersDeletionTask
    ) -> None:
        what = f"cannot delete backup {arguments.backup[:8]}"
        async with deletion_rules.while_permitted(self._library.cluster, arguments.project, what):
            result = await self._delete(task, arguments, reader=task.task.subject)
        await task.commit(result=result)

    async def _delete(
        self, task: TaskContext, arguments: DeleteBackupTask, reader: str = ""
    ) -> responses.BackupResult:
        repository, index = await self._library.open(task, arguments.target)
        backups = self._library.match(index, None).backups
        if isinstance(arguments, MembersDeletionTask):  # It may have changed hands since the call.
            backups = [
                one for one in backups if lineage.is_usable(one, frozenset([arguments.project]))
            ]
        backup = _only_with_id(backups, arguments.backup, repository.name)
        holds, what = self._library.holds, f"cannot delete backup {arguments.backup}"
        await holds.check_unheld(what, backup=backup.id, reader=reader)
        task.progress("deleting the backup and freeing space")
        await repository.delete(index, [backup], held=holds.files, prunes=not arguments.skips_prune)
        if target := self._library.targets.get(arguments.target):
            last_backups.note_deleted(self._library.cluster, target, index, backup)
        return {"backup": backup_view(repository.name, backup)}

    async def prune(self, name: str, caller: str) -> Task:
        target = await self._library.find_target(name)
        return await self._tasks.enqueue(
            PruneTargetTask(target=target.name), target.name, caller=caller
        )

    async def _run_prune(self, task: TaskContext, arguments: PruneTargetTask) -> None:
        repository, index = await self._library.open(task, arguments.target)
        task.progress("freeing space")
        await repository.delete(index, (), is_full=True, held=self._library.holds.files)
        result: responses.PruneResult = {"free_bytes": await repository.free_bytes()}
        await task.commit(result=result)


def _only_with_id(backups: Sequence[Backup], id: str, target: str) -> Backup:
    if len(found := core.with_id(backups, id)) != 1:
        raise VmNotFoundError(
            f"backup target {target} has {len(found) or 'no'} backups with the id {id}",
            remedy=f"see `novacron backup list --from {target}`",
            missing="backup",
        )
    return found[0]


@contextlib.contextmanager
def responding(target: Target, node: str) -> Iterator[None]:
    with stalls.move_on_after(RESPONSE_SECONDS) as scope:
        yield
    if scope.cancelled_caught:
        raise VmUnresponsiveError(
            f"backup target {target.name} did not respond to {node}",
            why=f"no complete response from {target.location.url} in {RESPONSE_SECONDS:g} s",
            remedy=f"check that {node} reaches it, and that its keys are valid; then try again",
        )


def _target_view(target: Target) -> responses.BackupTarget:
    return {"name": target.name, "location": target.location.url}


def backup_view(target: str, backup: Backup, *, whole: bool = True) -> responses.VmBackup:
    return {
        "id": backup.id,
        "target": target,
        "vm": backup.vm_name,
        "vm_id": backup.vm_id,
        "project": None if backup.is_unowned else project_of(backup.vm_name),
        "namesake": backup.namesake,
        "cluster": backup.cluster or None,
        "created_at": backup.created_at,
        "schedule": backup.schedule or None,
        "by_members": backup.by_members,
        "incremental": backup.incremental,
        "frozen": backup.frozen,
        "stored_bytes": backup.stored_bytes,
        "complete": whole,
    }
