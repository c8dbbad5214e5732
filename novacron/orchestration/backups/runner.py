"""Runs the schedules for this node's VMs, applies their retention, and reports what is overdue.

No node leads: a VM is backed up wherever it is, so a schedule follows migrations and fail-overs.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from typing import Final

import trio

from novacron.observe import Gauge
from novacron.orchestration.availability.drains.records import Drain
from novacron.orchestration.backups import core, deletion_rules, findings
from novacron.orchestration.backups.creation import MAX_PARALLEL_BACKUPS, BackupTask
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import Schedule, may_cover
from novacron.orchestration.backups.verification_log import VerificationLog
from novacron.orchestration.frame.controller import UNLIMITED, WHOLE, Controller
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.vm_history.census import away_vms
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.tasks.queue import TaskContext, Tasks
from novacron.tasks.record import ENDED, TaskArguments
from novacron.tasks.traits import Resource, Traits
from novacron.vm.backups.index import Backup, plausible
from novacron.vm.errors import VmCapacityError, VmConflictError
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import restoring_disks

POLL_INTERVAL_SECONDS = 5.0
RETRY_SECONDS = 900.0
LABELS: Final = ("vm", "target")

_latest = Gauge("novacron_backup_timestamp_seconds", "When a VM was last backed up.", LABELS)
_failed = Gauge("novacron_backup_failed", "1 if a VM's last backup to a target failed.", LABELS)
_overdue = Gauge(
    "novacron_backup_overdue_seconds",
    "How long a VM's scheduled backup has been due.",
    ("vm", "schedule"),
)
_not_expired = Gauge(
    "novacron_backup_retention_failed",
    "1 if a schedule's last attempt to delete expired backups failed.",
    ("schedule",),
)


class RetentionTask(TaskArguments):
    KIND = "backup.expire"
    TRAITS = Traits(
        title="Deleting the expired backups of schedule {}",
        report="plain",
        resource=Resource("backup_schedule", id_at="", makes=None),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    schedule: str
    target_is_full: bool = False


class ScheduleRunner:
    def __init__(
        self, library: BackupLibrary, log: VerificationLog, inventory: Inventory, tasks: Tasks
    ) -> None:
        self._library = library
        self._log = log
        self._inventory = inventory
        self._tasks = tasks
        self._running: dict[str, tuple[str, str]] = {}
        """The schedule and the VM, by the id of the backup's task."""
        self._for_members: dict[str, str] = {}
        """The target of each of those tasks that a members' schedule has started."""
        # These two by schedule and VM.
        self._retry_at: dict[tuple[str, str], float] = {}
        self._first_due: dict[tuple[str, str], float] = {}
        self._retention_due: dict[str, bool] = {}  # by schedule, whether its target is full
        self._retention_failed: set[str] = set()
        self.controller = Controller("run backup schedules", self._run_schedules)
        self.result_controller = Controller(
            "follow scheduled backups",
            self._await_backup,
            keys=lambda: self._running,
            workers=UNLIMITED,
        )
        tasks.register(RetentionTask, self._delete_expired)

    async def _run_schedules(self, key: str) -> float:
        self._update_gauges()
        now = trio.current_time()
        self._retry_at = {key: at for key, at in self._retry_at.items() if at > now}
        # A drain cancels backups; the VM's next node makes up for them.
        if all(task.kind != Drain.KIND for task in self._tasks.unfinished()):
            schedules = self._library.local_schedules()
            # At random, because the projects share their slots.
            for schedule in random.sample(schedules, len(schedules)):
                await self._start_due_work(schedule)
        return POLL_INTERVAL_SECONDS

    async def _start_due_work(self, schedule: Schedule) -> None:
        if schedule.paused:
            await self._stop_work(schedule.name)
            return
        name, blocked = schedule.name, {*self._running.values(), *self._retry_at}
        # A live restore or an import must end first. The VM stays overdue, so a hang is noticed.
        ready = (vm for vm, _ in self._overdue(schedule) if not restoring_disks(vm))
        due = [vm for vm in ready if (name, vm.id) not in blocked]
        free = MAX_PARALLEL_BACKUPS - sum(running == name for running, _ in self._running.values())
        # At random, so that VMs whose backups keep failing cannot starve the others.
        for vm in random.sample(due, min(free, self._free_for(schedule), len(due))):
            await self._start_backup(schedule, vm)
        # Only now: a prune cannot run beside a backup.
        is_idle = not due and free == MAX_PARALLEL_BACKUPS
        if schedule.by_members and not self._deletes(schedule):
            self._retention_due.pop(name, None)
            self._retention_failed.discard(name)
        if is_idle and name in self._retention_due and not self._is_expiring(name):
            retention = RetentionTask(schedule=name, target_is_full=self._retention_due.pop(name))
            await self._tasks.enqueue(retention, name, caller=f"schedule:{name}", resumes=True)

    def _free_for(self, schedule: Schedule) -> int:
        """However many schedules members create, few backups wait before an administrator's."""
        running = [*self._for_members.values()] if schedule.by_members else []
        return MAX_PARALLEL_BACKUPS - running.count(schedule.target)

    def _deletes(self, schedule: Schedule) -> bool:
        """Return whether a members' schedule has a retention that its project allows."""
        is_allowed = deletion_rules.may_delete(self._library.cluster, project_of(schedule.name))
        return is_allowed and bool(core.retention_rules(schedule))

    def _is_expiring(self, schedule: str) -> bool:
        """Return whether a retention task still runs, or waits for a lock. The next follows it."""
        tasks = (one for one in self._tasks.unfinished() if one.state not in ENDED)
        return any((one.kind, one.subject) == (RetentionTask.KIND, schedule) for one in tasks)

    async def _stop_work(self, name: str) -> None:
        """Let a running backup finish, but cancel a verification or a retention, which take hours."""
        self._retention_due.pop(name, None)
        self._retention_failed.discard(name)
        self._retry_at = {key: at for key, at in self._retry_at.items() if key[0] != name}
        for task in self._tasks.unfinished():
            if task.caller == f"schedule:{name}" and task.kind != BackupTask.KIND:
                with contextlib.suppress(VmConflictError):  # It has just ended.
                    await self._tasks.cancel(task.id)

    def _overdue(self, schedule: Schedule) -> Iterator[tuple[Vm, float]]:
        """Yield each local VM that lacks its backup, and since when. One run makes up for all."""
        now = clock.wall()
        latest = core.latest_run(schedule, now)
        # What another site's takeover has left here is outdated, and must not be the last backup.
        away = away_vms(self._library.cluster)
        for vm in self._inventory.vms.values():
            is_here = vm.id not in away and not vm.is_migrating
            if is_here and not schedule.paused and schedule.covers(vm.id, vm.name, vm.tags):
                done = self._library.status(vm.id).done.get(schedule.name, 0.0)
                # A clock that was once far ahead must not suspend the schedule.
                known = (at for at in (done, schedule.since, vm.created_at) if at < now + 86400)
                if (covered := max(known, default=0.0)) < latest:
                    # The schedule may have covered the VM only since today.
                    noticed = done or self._first_due.setdefault((schedule.name, vm.id), now)
                    noticed = max(noticed, schedule.resumed_at)
                    yield vm, max(core.next_run(schedule, covered), min(noticed, now))

    async def _start_backup(self, schedule: Schedule, vm: Vm) -> None:
        name, due_at = schedule.name, core.latest_run(schedule, clock.wall())
        arguments = BackupTask(
            vm=vm.id,
            target=schedule.target,
            schedule=name,
            due_at=due_at,
            by_members=schedule.by_members,
        )
        task = await self._tasks.enqueue(arguments, vm.name, caller=f"schedule:{name}")
        self._running[task.id] = name, vm.id
        if schedule.by_members:
            self._for_members[task.id] = schedule.target
        self.result_controller.enqueue(task.id)

    async def _await_backup(self, task_id: str) -> None:
        """Wait for a scheduled backup, then free its slot and note what follows from its result."""
        try:
            task = await self._tasks.wait_ended(task_id)
        except KeyError:
            task = None  # It ended and was pruned while this controller was stopped.
        self._for_members.pop(task_id, None)
        if (running := self._running.pop(task_id, None)) is None:
            return
        self.controller.enqueue(WHOLE)
        if task is None:
            return
        name, _ = running
        if task.state == "done":
            self._first_due.pop(running, None)
            self._retention_due.setdefault(name, False)
            return
        self._retry_at[running] = trio.current_time() + RETRY_SECONDS
        if task.error and task.error["code"] == VmCapacityError.code:
            self._retention_due[name] = True

    async def _delete_expired(self, task: TaskContext, arguments: RetentionTask) -> None:
        await self._library.cluster.load()
        expired = []
        schedule = self._library.schedules.get(arguments.schedule)
        if schedule and not schedule.paused:
            try:
                async with self._permitted(schedule):
                    expired = await self._expire(task, schedule, arguments.target_is_full)
            except deletion_rules.DeletionNotAllowedError:
                raise  # An administrator has just decided so, which needs no alert.
            except Exception:
                self._retention_failed.add(schedule.name)
                raise
        self._retention_failed.discard(arguments.schedule)
        await task.commit(result={"deleted": [one.id for one in expired]})

    def _permitted(self, schedule: Schedule) -> contextlib.AbstractAsyncContextManager[None]:
        if not schedule.by_members:
            return contextlib.nullcontext()
        what = f"cannot delete the expired backups of schedule {schedule.name}"
        cluster, project = self._library.cluster, project_of(schedule.name)
        return deletion_rules.while_permitted(cluster, project, what)

    async def _expire(self, task: TaskContext, schedule: Schedule, is_full: bool) -> list[Backup]:
        repository, index = await self._library.open(task, schedule.target)
        self._log.drop_obsolete(schedule.target, index)
        # A damaged backup must not displace a whole one.
        backups = plausible(index.backups, clock.wall())
        whole = [one for one in backups if not index.missing_files(one)]
        expired = []
        for id in await self._undamaged_vms(schedule):
            expired += core.expired(schedule, [one for one in whole if one.vm_id == id])
        task.progress("deleting expired backups")
        holds = self._library.holds
        expired = await holds.unheld(expired)
        await repository.delete(index, expired, is_full=is_full, held=holds.files)
        return expired

    async def _undamaged_vms(self, schedule: Schedule) -> list[str]:
        """While a VM's newer backups are in doubt, an expired one may be its only good one."""
        target = await self._library.find_target(schedule.target)
        return [
            id
            for id, vm in self._inventory.vms.items()
            if not schedule.by_members or may_cover(schedule.name, vm.name)
            if not findings.standing_damage(self._log.of(target, id))
        ]

    def _update_gauges(self) -> None:
        for gauge in (_latest, _failed, _overdue, _not_expired):
            gauge.values.clear()
        for target in self._library.targets:
            for vm in self._inventory.vms.values():
                status = self._library.status(vm.id)
                if target in status.latest:
                    _latest.set(status.latest[target], vm.name, target)
                if status.failure(target, self._library.schedules):
                    _failed.set(1, vm.name, target)
        for schedule in self._library.local_schedules():
            name = schedule.name
            if name in self._retention_failed and not schedule.paused:
                _not_expired.set(1, name)
            for vm, since in self._overdue(schedule):
                _overdue.set(round(clock.wall() - since), vm.name, name)
