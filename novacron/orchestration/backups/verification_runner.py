"""Verifies the backups of this node's VMs as their schedules ask, and reports failures."""

from __future__ import annotations

from collections.abc import Iterator

import trio

from novacron.files.stored import new_id
from novacron.observe import Gauge
from novacron.orchestration.backups import core, findings
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import Schedule
from novacron.orchestration.backups.requests import VerifyBackup
from novacron.orchestration.backups.runner import LABELS, POLL_INTERVAL_SECONDS, RETRY_SECONDS
from novacron.orchestration.backups.verification import VerifyTask
from novacron.orchestration.backups.verification_log import VerificationLog
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.inventory import Inventory
from novacron.pacing import clock
from novacron.tasks.queue import Tasks
from novacron.tasks.record import ENDED
from novacron.vm.backups.index import MAX_CLOCK_SKEW_SECONDS
from novacron.vm.spec import Vm

_failed = Gauge(
    "novacron_backup_verification_failed",
    "1 if a VM's backup in a target is damaged, or its last verification failed.",
    LABELS,
)
_verified = Gauge(
    "novacron_backup_verified_timestamp_seconds",
    "When a backup of a VM was last read whole.",
    LABELS,
)


class VerificationRunner:
    def __init__(
        self, library: BackupLibrary, log: VerificationLog, inventory: Inventory, tasks: Tasks
    ) -> None:
        self._library = library
        self._log = log
        self._inventory = inventory
        self._tasks = tasks
        self._tried_at: dict[tuple[str, str], float] = {}  # by target and VM
        self.controller = Controller("verify backups by schedule", self._reconcile)

    async def _reconcile(self, key: str) -> float:
        self._update_gauges()
        vms = self._inventory.vms
        self._tried_at = {key: at for key, at in self._tried_at.items() if key[1] in vms}
        for schedule in self._library.local_schedules():
            await self._start_next(schedule)
        return POLL_INTERVAL_SECONDS

    async def _start_next(self, schedule: Schedule) -> None:
        """One at a time, and after the schedule's backups: it reads whole disks."""
        caller, now = f"schedule:{schedule.name}", trio.current_time()
        own = [one for one in self._tasks.unfinished() if one.caller == caller]
        if running := [one for one in own if one.state not in ENDED]:
            # The pause before a retry begins when an attempt ends.
            for task in running:
                if task.kind == VerifyTask.KIND:
                    self._tried_at[schedule.target, task.arguments["request"]["source"]] = now
            return
        run_at = core.latest_run(schedule, clock.wall())
        waiting = {
            (self._tried_at.get((schedule.target, vm.id), float("-inf")), vm.id): vm
            for vm in self._due(schedule, run_at)
        }
        # Those that keep failing come last.
        if waiting and (first := min(waiting))[0] <= now - RETRY_SECONDS:
            vm = waiting[first]
            self._tried_at[schedule.target, vm.id] = now
            # A backup from a clock that was far ahead would be verified in place of every new one.
            until = clock.wall() + MAX_CLOCK_SKEW_SECONDS
            request = VerifyBackup(target=schedule.target, source=vm.id, at=until)
            arguments = VerifyTask(
                id=new_id(), request=request, schedule=schedule.name, run_at=run_at
            )
            await self._tasks.enqueue(arguments, vm.name, caller=caller)

    def _due(self, schedule: Schedule, run_at: float) -> Iterator[Vm]:
        target = self._library.targets.get(schedule.target)
        if target is None or schedule.paused or schedule.verify == "never":
            return
        for vm in self._inventory.vms.values():
            is_backed_up = self._library.status(vm.id).done.get(schedule.name, 0.0) >= run_at
            if is_backed_up and schedule.covers(vm.id, vm.name, vm.tags):
                found = self._log.of(target, vm.id)
                if findings.verification_due_at(schedule, found, clock.wall()) <= run_at:
                    yield vm

    def _update_gauges(self) -> None:
        _failed.values.clear()
        _verified.values.clear()
        for name, target in self._library.targets.items():
            for vm in self._inventory.vms.values():
                found = self._log.of(target, vm.id)
                if intact := [one.at for one in found if one.outcome == "intact"]:
                    _verified.set(intact[-1], vm.name, name)
                if findings.failure(found, self._library.schedules):
                    _failed.set(1, vm.name, name)
