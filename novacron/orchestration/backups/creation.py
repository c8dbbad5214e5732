"""The task that backs up one VM. It holds neither the VM nor a slot of the task queue."""

from __future__ import annotations

import contextlib
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final
from weakref import WeakValueDictionary

import trio

from novacron.errors import NovaCronError
from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.backups import last_backups
from novacron.orchestration.backups.library import BackupLibrary, byte_progress
from novacron.orchestration.backups.network_definitions import definition_of, definitions_for
from novacron.orchestration.backups.records import (
    MEMBER_SCHEDULES,
    SCHEDULES,
    BackupStatus,
    may_cover,
)
from novacron.orchestration.backups.requests import CreateBackup
from novacron.orchestration.backups.schedule_index import ScheduleIndex
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use, snapshot_name
from novacron.orchestration.host.fence import Fence, check_same_stay
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.storage.capture import Capture
from novacron.orchestration.storage.disk_views import DiskViews, ViewEndedError
from novacron.orchestration.storage.temporary_snapshots import (
    Preparation,
    ReleaseSnapshot,
    TemporarySnapshots,
)
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Reading, Resource, Traits
from novacron.units import VmId
from novacron.vm.backups.index import Backup, plausible
from novacron.vm.backups.manifest import ClusterOutline
from novacron.vm.backups.writer import BackupWriter, bitmap_name
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import check_restored
from novacron.vm.storage.disk_scan import DiskView

if TYPE_CHECKING:
    from novacron import responses

MAX_PARALLEL_BACKUPS: Final = 2  # per target, so that a dead one holds up no other
MAX_VIEWS: Final = 5  # how often a backup without a snapshot begins
OUTLINE_SECONDS: Final = 5.0


class BackupTask(TaskArguments):
    KIND = "backup.create"
    TRAITS = Traits(
        title="Backing up {}",
        report="plain",
        resource=Resource("backup", id_at="", makes="backup"),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=Reading(id_at="vm", reader="backup"),
        holds=None,
    )
    vm: VmId
    target: str
    full: bool = False
    schedule: str = ""
    due_at: float = 0.0
    by_members: Annotated[bool, OMITTED_IF_EMPTY] = False


class _Created(Record):
    backup: Backup
    read_bytes: int
    full_reads: dict[str, str]
    notes: Sequence[str] = ()


class LeftProjectError(VmConflictError):
    """A VM has left the project of a members' schedule while its backup waited."""


class BackupCreation:
    def __init__(
        self,
        host: Host,
        library: BackupLibrary,
        snapshots: TemporarySnapshots,
        fence: Fence,
        networks: NetworkTopology,
    ) -> None:
        self._library = library
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._snapshots = snapshots
        self._views = DiskViews(host, snapshots, "backup")
        self._fence = fence
        self._networks = networks
        self._slots: dict[str, trio.Semaphore] = defaultdict(
            partial(trio.Semaphore, MAX_PARALLEL_BACKUPS)
        )
        self._locks: WeakValueDictionary[tuple[str, str], trio.Lock] = WeakValueDictionary()
        host.tasks.register(BackupTask, self._run)

    async def create(self, request: CreateBackup, caller: str) -> Task:
        vm = self._inventory.get(request.vm)
        target = await self._library.find_target(request.target)
        arguments = BackupTask(vm=vm.id, target=target.name, full=request.full)
        return await self._tasks.enqueue(arguments, vm.name, caller=caller)

    async def _run(self, task: TaskContext, arguments: BackupTask) -> None:
        target = arguments.target
        if vm := self._inventory.vms.get(arguments.vm):
            check_restored(vm, f"cannot back up {vm.name}")  # A refusal, which raises no alert.
        task.progress(f"waiting for other backups to {target}")
        lock = self._locks.setdefault((arguments.vm, target), trio.Lock())
        try:
            async with lock, self._slots[target]:
                backup, read_bytes, full_reads, notes = await self._back_up(task, arguments)
        except LeftProjectError:
            raise  # Nothing has failed for the VM's new project.
        except Exception as exc:
            record = partial(self._record_failure, arguments, str(exc))
            self._library.update_status(arguments.vm, record)
            raise

        def record_success(status: BackupStatus) -> None:
            status.errors.pop(target, None)
            status.latest[target] = backup.created_at
            if arguments.schedule:
                status.done[arguments.schedule] = arguments.due_at

        self._library.update_status(arguments.vm, record_success)
        if record_of_target := self._library.targets.get(target):
            last_backups.note_created(self._library.cluster, record_of_target, backup)
        result: responses.BackupCreationResult = {
            "backup": backup_view(target, backup),
            "read_bytes": read_bytes,
            "full_reads": full_reads,
        }
        await task.commit(result={**result, **as_warning(notes)})

    def _record_failure(self, arguments: BackupTask, error: str, status: BackupStatus) -> None:
        target = arguments.target
        # Members could otherwise end the alert of an administrator's schedule by pausing their own.
        if not (arguments.by_members and status.failure(target, self._library.schedules)):
            status.failed_schedules[target] = arguments.schedule
        status.errors[target] = error

    async def _back_up(self, task: TaskContext, arguments: BackupTask) -> _Created:
        vm = self._inventory.vms.get(arguments.vm)
        if vm is None or not await self._views.suit(vm):
            return await self._attempt(task, arguments, viewed=False)
        async with self._views.turn(vm.id):
            for _ in range(MAX_VIEWS - 1):
                with contextlib.suppress(ViewEndedError):
                    return await self._attempt(task, arguments, viewed=True)
            return await self._attempt(task, arguments, viewed=True)

    @contextlib.asynccontextmanager
    async def _snapshot_created(
        self, vm: Vm, name: str, caller: str, bitmap: str, prepare: Preparation
    ) -> AsyncIterator[tuple[Capture, Mapping[str, DiskView]]]:
        async with self._snapshots.reading(vm, name):
            yield await self._snapshots.create(vm, name, caller, bitmap, prepare), {}

    async def _attempt(self, task: TaskContext, arguments: BackupTask, *, viewed: bool) -> _Created:
        repository, index = await self._library.open(task, arguments.target, arguments.vm)
        # The node that made it may have been lost before it could say so.
        for earlier in index.backups if arguments.schedule else ():
            if (earlier.schedule, earlier.due_at) == (arguments.schedule, arguments.due_at):
                return _Created(earlier, 0, {})
        vm, id = self._inventory.get(arguments.vm), secrets.token_hex(8)
        _check_covered(arguments, vm)
        if directory := repository.directory:
            await self._pools.admit_write(directory, 0, f"a backup of {vm.name}")
        writer = BackupWriter(
            self._pools, repository, index, byte_progress(task), full=arguments.full
        )
        snapshot, bitmap = snapshot_name(Use.BACKUP, id), bitmap_name(repository.name, id)
        await task.record_undo(ReleaseSnapshot(id=vm.id, name=snapshot))
        task.progress(f"{'opening the disks' if viewed else 'creating a snapshot'} of {vm.name}")
        prune = partial(writer.prune_bitmaps, set(self._library.targets))
        opened = self._views.opened if viewed else self._snapshot_created
        async with opened(vm, snapshot, task.task.caller, bitmap, prune) as (capture, views):
            # The order of a VM's backups must not depend on small differences between clocks.
            earlier_times = (one.created_at for one in plausible(index.backups, clock.wall()))
            at = max([clock.wall(), *(one + 0.002 for one in earlier_times)])
            vm, schedule = capture.vm, (arguments.schedule, arguments.due_at)
            backup = Backup(id, vm.id, vm.name, round(at, 3), {}, *schedule, capture.frozen)
            _check_covered(arguments, vm)
            backup = backup._replace(
                cluster=self._library.cluster_id(),
                by_members=arguments.by_members,
                project_id=self._library.project_id_of(vm.name),
            )
            await writer.store_files(backup, vm, self._inventory.images, views)
            await self._check_still_owned(vm, "" if viewed else snapshot)
        task.progress("storing the manifest")
        networks = definitions_for(vm, self._networks.networks)
        outline = await self._outline(repository.name)
        backup = await writer.commit(backup, vm, capture.state, networks, outline)
        if not viewed:
            task.progress("merging overlays")
            await self._snapshots.wait_deleted(vm, snapshot)
        return _Created(backup, writer.read_bytes, writer.full_reads, capture.notes)

    async def _check_still_owned(self, vm: Vm, snapshot: str) -> None:
        """Raise VmError if another node may have changed the disks or *snapshot* being read."""
        await self._fence.confirm_lease(vm.id, vm.name)
        await self._fence.confirm_owner(vm.id)
        now = self._inventory.vms.get(vm.id)
        if now is None or (snapshot and all(one.name != snapshot for one in now.snapshots)):
            raise VmConflictError(
                f"cannot back up {vm.name}",
                why="the VM was deleted or taken over during the backup",
            )
        check_same_stay(now, vm)

    async def _outline(self, target: str) -> ClusterOutline | None:
        """None without a quorum: a restore takes a VM that an outline lacks for deleted."""
        try:
            collections = await self._library.cluster.start()
            vms = await collections.read_all(VMS, within=OUTLINE_SECONDS)
            networks = await collections.read_all(NETWORKS, within=OUTLINE_SECONDS)
            schedules = await collections.read_all(SCHEDULES, within=OUTLINE_SECONDS)
        except NovaCronError:
            return None
        view = self._library.cluster.view
        applying = ScheduleIndex(schedules, view(MEMBER_SCHEDULES), view(PROJECTS)).values()
        return ClusterOutline(
            vms=self._library.vms({VmId(id): record for id, record in vms.items()}),
            networks=[definition_of(one) for _, one in sorted(networks.items())],
            schedules=[one.model_dump(mode="json") for one in schedules.values()],
            target=target,
            away=tuple(self._library.away()),
            member_schedules=tuple(
                one.model_dump(mode="json") for one in applying if one.by_members
            ),
        )


def _check_covered(arguments: BackupTask, vm: Vm) -> None:
    if arguments.by_members and not may_cover(arguments.schedule, vm.name):
        raise LeftProjectError(
            f"schedule {arguments.schedule} cannot back up the VM", why="it has left the project"
        )
