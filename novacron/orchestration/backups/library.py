"""This node's view of the backup records, which needs no quorum, and the targets' repositories."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.orchestration.backups import core, last_backups, lineage
from novacron.orchestration.backups.holds import BackupHolds
from novacron.orchestration.backups.lineage import Projects
from novacron.orchestration.backups.ownership import Owners
from novacron.orchestration.backups.records import (
    GIFTS,
    LAST_BACKUPS,
    STATUS,
    TARGETS,
    BackupStatus,
    Gifts,
    Schedule,
    Target,
)
from novacron.orchestration.backups.schedule_index import ScheduleIndex
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import PROJECTS, project_id
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.nodes.vm_history.census import away_vms, take_census
from novacron.orchestration.nodes.vm_history.core import Census
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.tasks.queue import TaskContext
from novacron.tasks.references import as_name
from novacron.tasks.visibility import (
    BACKUP_SUBJECT,
    TARGET_SUBJECT,
)
from novacron.units import VmId
from novacron.vm.backups.index import Backup, Index
from novacron.vm.backups.location import Location
from novacron.vm.backups.locks import ResticNode
from novacron.vm.backups.manifest import Lineage, VmAtSite
from novacron.vm.backups.reader import BackupReader
from novacron.vm.backups.repository import Repository
from novacron.vm.backups.restic import Restic
from novacron.vm.backups.writer import Progress
from novacron.vm.errors import VmNotFoundError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.spec import NO_VM_ID, Vm

DRY_RUN_SECONDS: Final = hang_timeout(20.0)
"""Less than another node waits for a forwarded call."""


class BackupLibrary:
    def __init__(
        self,
        cluster: ClusterRecords,
        inventory: Inventory,
        neighbours: Neighbours,
        cache: Path,
        node: ResticNode,
        *,
        cluster_id: Callable[[], str] = str,
    ) -> None:
        self.cluster = cluster
        self.cluster_id = cluster_id
        self._inventory = inventory
        self._neighbours = neighbours
        self._cache = cache
        self.restic_node = node
        self.holds = BackupHolds(cluster, neighbours)
        self._own_status: dict[str, BackupStatus] = {}
        """What this node has published, which takes until there is a quorum."""
        inventory.observers.append(self._drop_status)

    @property
    def targets(self) -> Mapping[str, Target]:
        return self.cluster.view(TARGETS)

    @property
    def schedules(self) -> ScheduleIndex:
        return ScheduleIndex.of(self.cluster)

    def local_schedules(self) -> list[Schedule]:
        """Return the schedules that may have work on this node."""
        return self.schedules.for_vms(vm.name for vm in self._inventory.vms.values())

    async def find_target(self, name: str) -> Target:
        """Raises VmNotFoundError."""
        collections = await self.cluster.load()
        target = self.targets.get(name.lower())
        if target is None and collections is not None:
            # Another node may have added it a moment ago.
            target, _ = await collections.read(TARGETS, name.lower())
        if target is None:
            raise VmNotFoundError(
                f"backup target {name} does not exist",
                remedy="see `novacron backup target list`, or add it with `novacron backup target add`",
                missing="backup_target",
            )
        if target.sealed:
            await self.cluster.started_secrets.fetch_key(target.sealed)
        return target

    def location(self, target: Target) -> Location:
        """Return the target's location with its secrets. Raises VmUnavailableError."""
        try:
            return target.whole_location(lambda *ask: self.cluster.started_secrets.keys.open(*ask))
        except StateError as exc:
            raise VmUnavailableError(
                f"cannot use backup target {target.name}",
                why=f"its secrets cannot be decrypted: {exc.why}",
                remedy=f"{exc.remedy} with `novacron backup target add`",
            ) from exc

    def repository(self, target: Target, task: TaskContext | None = None) -> Repository:
        notify = task.progress if task is not None else lambda text: None
        return Repository(
            Restic(target.name, self.location(target), self._cache, notify, self.restic_node)
        )

    async def open(
        self, task: TaskContext | None, name: str, vm_id: VmId = NO_VM_ID
    ) -> tuple[Repository, Index]:
        """Open a target, and list the backups of all VMs or of one."""
        if task is not None:
            task.progress(f"listing the backups in {name}")
        target = await self.find_target(name)
        repository = self.repository(target, task)
        index = await (
            repository.index(vm_id) if vm_id else self.list_all(target, repository.index)
        )
        return repository, self.with_owners(index)

    async def list_all(self, target: Target, read: Callable[[], Awaitable[Index]]) -> Index:
        """Return the listing of all backups that *read* makes, and correct the records by it."""
        baseline = last_backups.Baseline(self.cluster, target, self.cluster_id())
        try:
            index = await read()
        except VmNotFoundError:
            last_backups.note_repository(self.cluster, target, self.restic_node.name)
            raise
        last_backups.note_repository(self.cluster, target, "")
        for key, correction in baseline.corrections(index).items():
            self.cluster.publish(LAST_BACKUPS, key, correction)
        return index

    def owners(self, gifts: Mapping[str, Gifts] | None = None) -> Owners:
        """Return who owns which backup; do not keep it across ``await``."""

        def name_of_vm(id: VmId) -> str | None:
            vm = self._inventory.vms.get(id) or view(VMS).get(id)
            return vm.name if vm else None

        view = self.cluster.view
        return Owners(view(PROJECTS), gifts or view(GIFTS), self.cluster_id(), name_of_vm)

    def with_owners(self, index: Index) -> Index:
        """Change a fresh *index* so that each backup's name says which project has it now."""
        index.backups = [*map(self.owners().attributed, index.backups)]
        return index

    def project_id_of(self, vm_name: str) -> str:
        """Return the id that a VM's new backup carries."""
        project = self.cluster.view(PROJECTS).get(name := project_of(vm_name))
        return project_id(name, project) if project and name != DEFAULT_PROJECT else ""

    def label_of_unknown(self, source: str | None, target: str = "") -> str:
        """Return the subject for a task whose project is unknown until the target is read, else "".

        A bare id, or the name of a whole *target*, would pass for a name in ``default``.
        """
        if not self.cluster.view(PROJECTS):
            return ""
        if source is None:
            return TARGET_SUBJECT + target
        if not core.may_be_backup_id(source):
            return ""
        is_name = any(vm.name.lower() == source.lower() for vm in self.vms())
        return "" if is_name else BACKUP_SUBJECT + source

    def census(
        self, records: Mapping[VmId, VmRecord] | None = None, *, just_asked: bool = False
    ) -> Census:
        """See :func:`take_census`."""
        own, others = self._neighbours.own, self._neighbours.cached()
        return take_census(
            self.cluster, own, self._inventory.vms, others, just_asked=just_asked, records=records
        )

    def vms(self, fresh: Mapping[VmId, VmRecord] | None = None) -> list[Lineage]:
        """Return the cluster's VMs, also those of nodes that are down; this node's come first."""
        vms = self.census(fresh).vms.values()
        return [Lineage(id=vm.id, name=vm.name, ancestors=dict(vm.ancestors)) for vm in vms]

    def away(self) -> list[VmAtSite]:
        """Return the VMs that have gone to a site that is still paired."""
        vms = away_vms(self.cluster, with_disowned=True).values()
        return [
            VmAtSite(id=vm.id, name=vm.name, site=vm.site, ancestors=vm.former.get("ancestors", {}))
            for vm in vms
            if vm.is_paired
        ]

    def match(
        self, index: Index, source: str | None, usable: Projects = frozenset()
    ) -> lineage.Match:
        """Return the backups that *source* means, or all. Those of namesakes are marked."""
        if source is None:
            backups = lineage.without_unowned(index.backups, usable)
            return lineage.Match(lineage.with_namesakes_marked(backups, self.vms()))
        return lineage.match(index.backups, source, self.vms(), self.cluster_id(), usable)

    def choose(
        self,
        index: Index,
        target: str,
        source: str,
        at: float | None,
        usable: Projects,
        *,
        or_namesake: bool = False,
    ) -> Backup:
        """Return the last backup of *source* up to *at*. Raises VmNotFoundError.

        The name of an existing VM means only its own backups, unless it has none and *or_namesake*.
        """
        own, namesakes = (core.up_to(some, at) for some in self.match(index, source, usable))
        if found := own or (namesakes if or_namesake else ()):
            return found[-1]
        limit = "" if at is None else time.strftime(" up to %F %T %Z", time.localtime(at))
        what = f"backup target {target} has no backup of {as_name(source)}{limit}"
        if namesakes:
            raise VmNotFoundError(
                what,
                why="the backups with that name are of another VM, which was deleted, renamed or is in another cluster",
                remedy=f"to use the last of those all the same, give its id {namesakes[-1].id[:8]} in place of the name",
                missing="backup",
            )
        vm = lineage.existing_vm(source, self.vms())
        for backup in reversed(core.up_to(index.backups, at)):
            if vm and lineage.is_usable(backup, usable) and lineage.is_claimed(backup, vm):
                raise VmNotFoundError(
                    what,
                    why=f"by its own record it was restored or imported from {backup.vm_name}, whose backups belong to project {project_of(backup.vm_name)}",
                    remedy=f"if it may have that data, give the id {backup.id[:8]} in place of the name",
                    missing="backup",
                )
        raise VmNotFoundError(
            what, remedy=f"see `novacron backup list --from {target}`", missing="backup"
        )

    async def open_backup(
        self, task: TaskContext | None, target: str, source: str, at: float | None, usable: Projects
    ) -> BackupReader:
        """Open the backup that :meth:`choose` returns. Raises VmError."""
        repository, index = await self.open(task, target)
        backup = self.choose(index, target, source, at, usable)
        return await BackupReader.open(repository, index, backup, byte_progress(task))

    def status(self, vm_id: VmId) -> BackupStatus:
        return self._own_status.get(vm_id) or self.cluster.view(STATUS).get(vm_id) or BackupStatus()

    def update_status(self, vm_id: VmId, change: Callable[[BackupStatus], object]) -> None:
        """Publish the status of a local VM after *change* has modified a copy of it."""
        if vm_id in self._inventory.vms and self.cluster.started is not None:
            status = self._own_status[vm_id] = self.status(vm_id).model_copy(deep=True)
            change(status)
            self.cluster.publish(STATUS, vm_id, lambda _: status)

    def _drop_status(self, before: Vm | None, after: Vm | None) -> None:
        if before is None or after is not None:
            return
        known = self._own_status.pop(before.id, None) or before.id in self.cluster.view(STATUS)
        # After a fail-over this costs the new node one listing, which shows what is done.
        if known and not before.is_migrating:
            self.cluster.publish(STATUS, before.id, lambda _: None)


def byte_progress(task: TaskContext | None) -> Progress:
    return lambda text, done, total: task.progress(text, done, total, "bytes") if task else None


@contextlib.contextmanager
def within_dry_run(target: str) -> Iterator[None]:
    """Give up on a slow *target* while the caller still waits for the plan."""
    with trio.move_on_after(DRY_RUN_SECONDS):
        yield
        return
    raise VmUnresponsiveError(
        f"cannot read the backup in target {target} for a dry run",
        why=f"that takes more than {DRY_RUN_SECONDS:g} s",
        remedy="try again; the restore itself has no such limit",
    )
