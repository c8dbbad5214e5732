"""Operations on the trash: list, restore, purge and expiry."""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Final

import trio

from novacron.database.host_records import Put
from novacron.files.stored import new_id
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host import Host
from novacron.orchestration.host.promises import Change, Loss
from novacron.orchestration.host.unfinished_disks import with_task_check
from novacron.orchestration.storage.disks import Disks
from novacron.orchestration.storage.firmware_changes import FirmwareChanges
from novacron.orchestration.storage.pools import PoolService
from novacron.orchestration.storage.requests import OfTrashEntry, RestoreTrashEntry
from novacron.orchestration.storage.root_swaps import RootSwaps, UndoRootSwap
from novacron.orchestration.storage.snapshots import Snapshots
from novacron.orchestration.storage.trash_countdown import Countdown
from novacron.orchestration.storage.trash_recovery import FolderRecovery
from novacron.orchestration.vms.trash.entries import (
    TrashEntry,
    trash_entries_of_folder,
    without_snapshot,
)
from novacron.orchestration.vms.trash.store import pools_of_entry
from novacron.pacing import clock
from novacron.parsing.project_names import name_beside
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.stored_records import load_records
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.tasks.visibility import (
    ORPHANS_SUBJECT,
)
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError, VmInvalidError
from novacron.vm.spec import new_vm_id
from novacron.vm.storage import trash
from novacron.vm.storage.drivers import driver_for, trash_of

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.trash")

logging.getLogger("novacron.trash")

COUNTDOWN_RECORD: Final = "trash_countdown"
MAX_SWEEP_INTERVAL_SECONDS: Final = 60.0
MIN_SWEEP_INTERVAL_SECONDS: Final = 0.1
PURGE_RETRY_SECONDS: Final = 3600.0


class RestoreEntryTask(TaskArguments):
    KIND = "trash.restore"
    TRAITS = Traits(
        title="Restoring {} from the trash",
        report="plain",
        resource=Resource("vm_or_trash_entry", id_at="", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    entry: str
    holder: str
    """Id of the VM or folder that had the entry when the task was submitted."""
    new_id: VmId
    """The id to use if the entry is restored as a new VM."""
    name: str | None = None

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        # It holds a second id only if it restores a whole VM.
        return {"new_id": task.holds[1]} if len(task.holds) > 1 else {}


class PurgeEntryTask(TaskArguments):
    KIND = "trash.purge"
    TRAITS = Traits(
        title="Purging a trash entry of {}",
        report="plain",
        resource=Resource("trash_entry", id_at="entry", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not given up",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    entry: str
    holder: VmId
    gone: tuple[tuple[str, str], ...] = ()
    """The entry's volumes; a resumed task can no longer find them in a record."""


class Trash:
    def __init__(
        self,
        host: Host,
        snapshots: Snapshots,
        disks: Disks,
        roots: RootSwaps,
        revival: FolderRecovery,
        pools: PoolService,
        node_name: str,
    ) -> None:
        self._records = host.records
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._store = revival.store
        self._snapshots = snapshots
        self._restores = revival.restores
        self._disks = disks
        self._roots = roots
        self.firmware = FirmwareChanges(host, revival.restores, revival.store)
        self.revival = revival
        self._node_name = node_name
        self._may_be_shared = pools.may_be_shared
        self._countdown = Countdown()
        self._counted_at: float | None = None
        self._retry_at: dict[str, float] = {}
        self._last_clock: float | None = None
        self.controller = Controller(
            "purge expired trash entries", self._purge_expired, after=self._load_countdown
        )
        host.tasks.register(RestoreEntryTask, self._run_restore_task)
        host.tasks.register(PurgeEntryTask, self._run_purge_task)
        host.tasks.register_undo(UndoRootSwap, roots.roll_back)

    async def list(self) -> responses.TrashList:
        """List the trash entries, oldest first."""
        return {"entries": [await self._entry_as_json(entry) for entry in self._store.entries()]}

    async def _entry_as_json(self, entry: TrashEntry) -> responses.TrashEntry:
        view: responses.TrashEntry = {
            **entry.summary(),
            "node": self._node_name,
            "used_bytes": None,
            "images": entry.held_images(),
            "deleted_by": entry.deleted_by,
        }
        left = self._countdown.seconds_left.get(entry.id)
        if left is not None and self._counted_at is not None:
            view["expires_at"] = clock.wall() + left - (trio.current_time() - self._counted_at)
        if self._pools.absence_error(pools_of_entry(entry)) is None:
            with contextlib.suppress(VmError):
                view["used_bytes"] = await self._entry_size_bytes(entry)
        return view

    async def _entry_size_bytes(self, entry: TrashEntry) -> int:
        folder, used = entry.folder, 0
        if folder is not None and len(trash_entries_of_folder(folder)) == 1:
            for name, directory in folder.directories.items():
                used += await trash_of(self._pools.get(name)).used_bytes(directory)
            return used
        if entry.vm is not None and entry.snapshot is not None and entry.kind == "firmware":
            return await driver_for(self._pools, entry.vm.pool).used_bytes(
                entry.snapshot.saved_files()
            )
        for disk in entry.disks:
            file = disk.file
            if folder is not None:
                file = trash.path_in_directory(folder.directories.get(disk.pool, ""), file)
            used += await driver_for(self._pools, disk.pool).used_bytes([file])
        return used

    async def restore(self, request: RestoreTrashEntry, caller: str) -> Task:
        """Queue a task that restores a trash entry. Raises VmError if that is not possible now."""
        entry = self._store.find(request.entry)
        name = _requested_name(entry, request)
        arguments = RestoreEntryTask(
            entry=entry.id, holder=entry.holder_id, new_id=new_id(), name=name
        )
        holds = [entry.holder_id]
        if entry.kind == "vm":
            await self.revival.preview(entry, arguments.new_id, name)
            holds.append(arguments.new_id)
        elif _returns_as_root(entry, name):
            await self._roots.check_restore(entry)
        elif entry.kind == "disk":
            await self._disks.check_reattach(entry, name)
        elif entry.kind == "firmware":
            await self.firmware.check_restore(entry)
        elif entry.vm is not None and entry.snapshot is not None:
            await self._restores.check(entry.vm, entry.snapshot)
        return await self._tasks.enqueue(
            arguments, _entry_display_name(entry), caller=caller, holds=holds, resumes=True
        )

    def plan_restore(self, request: RestoreTrashEntry) -> Change:
        entry = self._store.find(request.entry)
        name = _requested_name(entry, request)
        if entry.vm is None or entry.snapshot is None:
            return Change()

        async def with_new_vm() -> Change:
            returning = await self.revival.preview(entry, new_vm_id(), name)
            return Change(edited=[returning.vm], notes=[*returning.taken, *returning.notes])

        if entry.kind == "vm":
            return Change(new_names=[name] if name else (), refine=with_new_vm)
        if _returns_as_root(entry, name):
            change = self._roots.plan_restore(entry)
        elif entry.kind == "disk":
            change = self._disks.plan_reattach(entry, name)
        elif entry.kind == "firmware":
            change = self.firmware.plan_restore(entry)
        else:
            change = self._restores.describe(entry.vm, entry.snapshot)
        return with_task_check(change, RestoreEntryTask, entry.vm)

    async def _run_restore_task(self, context: TaskContext, arguments: RestoreEntryTask) -> None:
        entry = self._find_entry_with_same_holder(arguments.entry, arguments.holder)
        if entry.kind == "vm":
            await self.revival.restore_as_vm(context, entry, arguments.new_id, arguments.name)
        elif _returns_as_root(entry, arguments.name):
            await self._roots.restore(context, entry)
        elif entry.kind == "disk":
            await self._disks.reattach(context, entry, arguments.name)
        elif entry.kind == "firmware":
            await self.firmware.restore(context, entry)
        elif entry.folder is not None:
            await self.revival.restore_files(context, entry.folder)
        else:
            assert entry.vm is not None
            assert entry.snapshot is not None
            await self._restores.run(context, entry.vm, entry.snapshot)

    def _find_entry_with_same_holder(self, entry_id: str, holder_id: str) -> TrashEntry:
        """Return a trash entry; raise if it now belongs to a different VM or trash folder."""
        entry = self._store.find(entry_id)
        if entry.holder_id != holder_id:
            raise VmConflictError(
                f"trash entry {entry.id[:8]} changed while this task was queued",
                why="an earlier task deleted the entry's VM, or restored it as a new VM",
                remedy="check `novacron trash list`, then repeat the command",
            )
        return entry

    async def purge(self, request: OfTrashEntry, caller: str) -> Task:
        """Queue a task that permanently deletes a trash entry. Raises VmNotFoundError."""
        return await self._enqueue_purge(self._store.find(request.entry), caller)

    def plan_purge(self, request: OfTrashEntry) -> Change:
        entry = self._store.find(request.entry)
        disks = ", ".join(disk.name for disk in entry.disks)
        title = f"trash entry {entry.id[:8]} ({entry.reason}{f'; {disks}' if disks else ''})"
        vm = entry.vm
        loss = Loss(_entry_display_name(entry), vm.id if vm else "", "trash_entry", entry.id, title)
        if vm is None or entry.folder is not None:
            return Change(losses=[loss])
        change = Change(edited=[without_snapshot(vm, entry.id)], losses=[loss])
        return with_task_check(change, PurgeEntryTask, vm)

    async def _enqueue_purge(self, entry: TrashEntry, caller: str) -> Task:
        gone = tuple((disk.pool, disk.file) for disk in entry.disks)
        arguments = PurgeEntryTask(entry=entry.id, holder=entry.holder_id, gone=gone)
        return await self._tasks.enqueue(
            arguments,
            _entry_display_name(entry),
            caller=caller,
            holds=[entry.holder_id],
            resumes=True,
        )

    async def _run_purge_task(self, context: TaskContext, arguments: PurgeEntryTask) -> None:
        # A resumed task may have removed the record, and not yet the files.
        if context.task.attempts == 1 or self._store.has_entry(arguments.entry):
            entry = self._find_entry_with_same_holder(arguments.entry, arguments.holder)
            log.info("purging %s", entry.describe())
        if (vm := self._inventory.vms.get(arguments.holder)) is not None:
            await self._snapshots.remove(context, vm, arguments.entry, arguments.gone)
            return
        with trio.CancelScope(shield=True):
            if (folder := self._store.folders.get(arguments.holder)) is not None:
                await self._store.purge(folder, arguments.entry)
            await context.commit(result={"entry": arguments.entry})

    async def _load_countdown(self) -> None:
        # If it is unreadable, every countdown restarts, so nothing is purged early.
        stored, _ = await load_records(self._records, COUNTDOWN_RECORD, Countdown, "countdown")
        self._countdown = stored[0] if stored else Countdown()

    async def _purge_expired(self, key: str) -> float:
        retention = self._store.retention_seconds
        with contained("scan the trash for unrecorded directories"):
            await self._store.adopt_unrecorded(self._may_be_shared)
        now, wall = trio.current_time(), clock.wall()
        entries, before = self._store.entries(), self._countdown
        self._countdown = before.advanced(
            {entry.id: entry.displaced.expires_at - wall for entry in entries},
            0.0 if self._counted_at is None else now - self._counted_at,
            None if self._last_clock is None else wall - self._last_clock,
            retention,
        )
        self._counted_at, self._last_clock = now, wall
        self._retry_at = {id: at for id, at in self._retry_at.items() if at > now}
        if self._countdown != before:
            with contained("save the trash expiry countdown"):
                body = self._countdown.model_dump_json()
                await self._records.apply(Put(COUNTDOWN_RECORD, "node", None, body))
        for entry in entries:
            if self._should_purge(entry):
                self._retry_at[entry.id] = now + PURGE_RETRY_SECONDS
                with contained("purge an expired trash entry", _entry_display_name(entry)):
                    await self._enqueue_purge(entry, "")
        return min(MAX_SWEEP_INTERVAL_SECONDS, max(MIN_SWEEP_INTERVAL_SECONDS, retention / 10))

    def _should_purge(self, entry: TrashEntry) -> bool:
        if self._countdown.seconds_left[entry.id] > 0 or entry.id in self._retry_at:
            return False
        migrating = entry.vm is not None and not entry.folder and entry.vm.is_migrating
        return not migrating and self._pools.absence_error(pools_of_entry(entry)) is None


def _returns_as_root(entry: TrashEntry, name: str | None) -> bool:
    """With a name, a former root disk returns as a further disk."""
    return entry.kind == "disk" and entry.is_root_disk and name is None


def _requested_name(entry: TrashEntry, request: RestoreTrashEntry) -> str | None:
    if request.name is not None and entry.kind not in ("vm", "disk"):
        raise VmInvalidError(
            f"cannot restore trash entry {entry.id[:8]} under a new name",
            why="this entry is restored in place; only a removed disk or a deleted VM takes a name",
            remedy="omit the name",
        )
    return request.name and name_beside(entry.vm.name if entry.vm else "", request.name)


def _entry_display_name(entry: TrashEntry) -> str:
    """Return a trash entry's label. The VM of orphaned disks has an invented name, in no project."""
    return entry.vm.name if entry.vm and entry.reason != "orphan" else ORPHANS_SUBJECT
