"""What schedules and backups promise a VM, by the rules of ``backup status``.

That command lists the targets. This reads what the nodes have recorded of their backups, deletions
and verifications, which each listing of a target corrects.
"""

from __future__ import annotations

from novacron.orchestration.backups import coverage, deletion_rules, findings, last_backups
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import (
    GIFTS,
    LAST_BACKUPS,
    MEMBER_SCHEDULES,
    SCHEDULES,
    TARGET_CHECKS,
    TARGETS,
    LastBackup,
    Schedule,
    Target,
)
from novacron.orchestration.backups.schedule_index import ScheduleIndex
from novacron.orchestration.backups.verification_log import VerificationLog
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.host.promises import PlacedVm, Promise, Scene
from novacron.orchestration.nodes.vm_history.census import take_census
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.parsing.text import format_span
from novacron.units import VmId
from novacron.vm.backups.index import Backup
from novacron.vm.spec import Vm


class BackupPromises:
    def __init__(self, library: BackupLibrary, log: VerificationLog) -> None:
        self._library = library
        self._log = log

    async def of(self, scene: Scene, placed: PlacedVm) -> list[Promise]:
        vm = placed.spec
        index = ScheduleIndex(
            scene.view(SCHEDULES), scene.view(MEMBER_SCHEDULES), scene.view(PROJECTS)
        )
        covering = [one for one in index.for_vms([vm.name]) if one.covers(vm.id, vm.name, vm.tags)]
        covering.sort(key=lambda one: one.name)
        promises = [self._of_schedule(scene, vm, one) for one in covering]
        expected = {one.target for one in covering if not one.paused}
        for name, target in sorted(scene.view(TARGETS).items()):
            made_of, last = self._last(scene, placed, target)
            if last or name in expected:
                promise = self._of_backup(scene, vm, target, made_of, last)
                # One that a change takes away stays, so that the plan can say why.
                if name in expected or not promise.is_awaited or vm.id in scene.change.vms:
                    promises.append(promise)
        return promises

    def _last(
        self, scene: Scene, placed: PlacedVm, target: Target
    ) -> tuple[VmId, LastBackup | None]:
        """Return the VM's last backup, or else that of a deleted VM whose place it has taken."""
        vm, records = placed.spec, scene.view(LAST_BACKUPS)
        if own := last_backups.find(records, target, vm.id, self._library.status(vm.id)):
            return vm.id, own
        for ancestor in sorted(vm.ancestors, key=vm.ancestors.__getitem__, reverse=True):
            id = VmId(ancestor)
            last = last_backups.find(records, target, id, self._library.status(id))
            if last is None or last.none_before > vm.ancestors[id] or scene.vm(id) is not None:
                continue
            node = Node(placed.node, placed.node_name)
            kin = {one.spec.id: one.spec for one in (*scene.descendants(id), placed)}
            census = take_census(self._library.cluster, node, kin, records={})
            if (heir := census.heir(id, last.vm_name)) and heir.id == vm.id:
                # Later backups are of a state that the restore has left behind.
                created_at = min(last.created_at, vm.ancestors[id])
                return id, last.model_copy(update={"created_at": created_at})
        return vm.id, None

    def _of_schedule(self, scene: Scene, vm: Vm, schedule: Schedule) -> Promise:
        promise = Promise(
            "schedule",
            f"its backups by schedule {schedule.name}",
            schedule.name,
            terms=f"to {schedule.target} with {_retention(scene, schedule)} kept",
            facts=f"{', '.join(schedule.days) or 'daily'} at {schedule.at}",
        )
        if schedule.paused:
            remedy = f"novacron backup schedule resume {schedule.name}"
            return promise._replace(why="the schedule is paused", remedy=remedy, is_suspended=True)
        if (target := scene.view(TARGETS).get(schedule.target)) is None:
            return promise._replace(
                why=f"backup target {schedule.target} does not exist",
                remedy="add it with `novacron backup target add`",
                is_suspended=True,
            )
        if why := self._why_failing(scene, vm, schedule, target):
            return promise._replace(why=why, remedy=f"see `novacron backup status {vm.name}`")
        return promise

    def _why_failing(self, scene: Scene, vm: Vm, schedule: Schedule, target: Target) -> str:
        """It judges what has run so far, which no change alters."""
        schedules, present = self._library.schedules, scene.present(vm.id)
        running = schedules.get(schedule.name)
        if present is None or running is None or running.paused or running.target != target.name:
            return ""
        if not running.covers(vm.id, present.spec.name, present.spec.tags):
            return ""
        status, found = self._library.status(vm.id), self._log.of(target, vm.id)
        if failed := coverage.failed_attempt(target.name, status, schedules):
            return failed
        if failure := findings.failure(found, schedules):
            return findings.describe(failure, target.name)
        last = last_backups.find(self._library.cluster.view(LAST_BACKUPS), target, vm.id, status)
        if last is None:
            return ""
        backed_up_at = max(last.as_of, last.created_at)
        return coverage.lateness(running, backed_up_at, (), found, clock.wall())

    def _of_backup(
        self, scene: Scene, vm: Vm, target: Target, made_of: VmId, last: LastBackup | None
    ) -> Promise:
        promise = Promise("backup", f"its backup in {target.name}", target.name, outlasts_vm=True)
        remedy = f"novacron backup create {vm.name} --to {target.name}"
        if last is None:
            why = f"it has no backup in {target.name}"
            return promise._replace(why=why, remedy=remedy, is_awaited=True)
        if self._owner(scene, vm, made_of, last) != project_of(vm.name):
            why = "its last backup belongs to another project"
            return promise._replace(why=why, remedy=remedy, is_awaited=True)
        check = last_backups.check_of(target, scene.view(TARGET_CHECKS).get(target.name))
        if check.missing_at > last.created_at:
            why = f"{check.missing_on} has found no repository in backup target {target.name}"
            return promise._replace(why=why, remedy="see `novacron backup status`")
        if damage := findings.standing_damage(self._log.of(target, made_of)):
            why = findings.describe(damage, target.name)
            return promise._replace(why=why, remedy=f"{remedy} --full")
        age = format_span(clock.wall() - last.created_at)
        return promise._replace(facts=f"{age} old")

    def _owner(self, scene: Scene, vm: Vm, made_of: VmId, last: LastBackup) -> str | None:
        if not last.vm_name:
            present = scene.present(vm.id)
            return project_of(present.spec.name if present else vm.name)
        is_given = made_of in scene.view(GIFTS)
        if not is_given and last.project_id == self._library.project_id_of(last.vm_name):
            return project_of(last.vm_name)  # Which spares most VMs a search of all projects.
        backup = Backup("", made_of, last.vm_name, last.created_at, {})
        return self._library.owners(scene.view(GIFTS)).owner(
            backup._replace(cluster=self._library.cluster_id(), project_id=last.project_id)
        )


def _retention(scene: Scene, schedule: Schedule) -> str:
    """A members' schedule deletes nothing unless its project allows that."""
    project = scene.view(PROJECTS).get(project_of(schedule.name))
    if schedule.by_members and not deletion_rules.allows(project):
        return "all"
    counts = {
        "latest": schedule.keep_last,
        "daily": schedule.keep_daily,
        "weekly": schedule.keep_weekly,
        "monthly": schedule.keep_monthly,
    }
    return ", ".join(f"{count} {period}" for period, count in counts.items() if count) or "all"
