"""Runs the schedules for this node's VMs, applies their retention, and reports what is overdue.

No node leads: a VM is backed up wherever it is, so a schedule follows migrations and fail-overs.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

import trio

from novacron.observe import Gauge
from novacron.orchestration.backups import core
from novacron.orchestration.backups.catalog import BackupCatalog
from novacron.orchestration.backups.creation import MAX_PARALLEL_BACKUPS, BackupTask
from novacron.orchestration.backups.records import Schedule
from novacron.orchestration.containment import contained
from novacron.orchestration.vms.inventory import Inventory
from novacron.tasks.queue import TaskContext, Tasks
from novacron.tasks.record import TaskArguments
from novacron.vm.spec import Vm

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
    schedule: str


class ScheduleRunner:
    def __init__(self, catalog: BackupCatalog, inventory: Inventory, tasks: Tasks) -> None:
        self._catalog = catalog
        self._inventory = inventory
        self._tasks = tasks
        self._running: set[str] = set()
        self._retry_at: dict[tuple[str, str], float] = {}  # by schedule and VM
        self._retention_failed: set[str] = set()
        tasks.register(RetentionTask, self._delete_expired, idle=True)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                self._update_gauges()
                now = trio.current_time()
                self._retry_at = {key: at for key, at in self._retry_at.items() if at > now}
                for name, schedule in self._catalog.schedules.items():
                    due = [vm.id for vm, _ in self._overdue(schedule)]
                    due = [id for id in due if (name, id) not in self._retry_at]
                    if due and name not in self._running:
                        self._running.add(name)
                        nursery.start_soon(self._run_schedule, schedule, due)
                await trio.sleep(POLL_INTERVAL_SECONDS)

    def _overdue(self, schedule: Schedule) -> Iterator[tuple[Vm, float]]:
        """Yield each local VM that lacks its backup, and since when. One run makes up for all."""
        now = time.time()
        latest = core.latest_run(schedule, now)
        for vm in self._inventory.vms.values():
            is_here = vm.move is None or vm.move.state == "arrived"
            if is_here and (schedule.vms is None or vm.id in schedule.vms):
                done = self._catalog.status(vm.id).done.get(schedule.name, 0.0)
                # A clock that was once far ahead must not suspend the schedule.
                known = (at for at in (done, schedule.since, vm.created_at) if at < now + 86400)
                if (covered := max(known, default=0.0)) < latest:
                    yield vm, core.next_run(schedule, covered)

    async def _run_schedule(self, schedule: Schedule, due: list[str]) -> None:
        caller, succeeded = f"schedule:{schedule.name}", False

        async def back_up_due_vms() -> None:
            nonlocal succeeded
            while due and self._catalog.schedules.get(schedule.name) == schedule:
                if vm := self._inventory.vms.get(due.pop()):
                    succeeded = await self._back_up(schedule, vm, caller) or succeeded

        try:
            with contained(f"run backup schedule {schedule.name}"):
                async with trio.open_nursery() as nursery:
                    for _ in range(MAX_PARALLEL_BACKUPS):
                        nursery.start_soon(back_up_due_vms)
                if succeeded:
                    retention = RetentionTask(schedule=schedule.name)
                    await self._tasks.enqueue(retention, schedule.name, caller=caller, resumes=True)
        finally:
            self._running.remove(schedule.name)

    async def _back_up(self, schedule: Schedule, vm: Vm, caller: str) -> bool:
        due_at = core.latest_run(schedule, time.time())
        arguments = BackupTask(
            vm=vm.id, target=schedule.target, schedule=schedule.name, due_at=due_at
        )
        task = await self._tasks.enqueue(arguments, vm.name, caller=caller)
        if (await self._tasks.wait_ended(task.id)).state == "done":
            return True
        self._retry_at[schedule.name, vm.id] = trio.current_time() + RETRY_SECONDS
        return False

    async def _delete_expired(self, task: TaskContext, arguments: RetentionTask) -> None:
        await self._catalog.load()
        expired = []
        if schedule := self._catalog.schedules.get(arguments.schedule):
            try:
                repository, index = await self._catalog.open(task, schedule.target)
                # A damaged backup must not displace a whole one.
                whole = [one for one in index.backups if not index.missing_files(one)]
                for id in self._inventory.vms:
                    expired += core.expired(schedule, [one for one in whole if one.vm_id == id])
                task.progress("deleting expired backups")
                await repository.delete(index, expired)
            except Exception:
                self._retention_failed.add(schedule.name)
                raise
        self._retention_failed.discard(arguments.schedule)
        await task.commit(result={"deleted": [one.id for one in expired]})

    def _update_gauges(self) -> None:
        for gauge in (_latest, _failed, _overdue, _not_expired):
            gauge.values.clear()
        for target in self._catalog.targets:
            for vm in self._inventory.vms.values():
                status = self._catalog.status(vm.id)
                if target in status.latest:
                    _latest.set(status.latest[target], vm.name, target)
                if target in status.errors:
                    _failed.set(1, vm.name, target)
        for name, schedule in self._catalog.schedules.items():
            if name in self._retention_failed:
                _not_expired.set(1, name)
            for vm, since in self._overdue(schedule):
                _overdue.set(round(time.time() - since), vm.name, name)
