"""Operations on backups of VMs, their targets and their schedules."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, members, operation
from novacron.orchestration.backups.component import Backups
from novacron.security.access.roles import Role

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.backups import requests
    from novacron.orchestration.frame.requests import OfVm

_TARGET = "/backup-targets/{target}"


def is_administrator(caller: Caller) -> bool:
    """An operator of the whole cluster has only the rights of a member, in every project."""
    return caller.principal.role is Role.ADMIN and caller.scope.usable is None


def means_members(caller: Caller, request: requests.OfBackupSchedule) -> bool:
    return request.by_members or not is_administrator(caller)


def with_owner(caller: Caller, request: requests.SetBackupSchedule) -> requests.SetBackupSchedule:
    return request if is_administrator(caller) else request.model_copy(update={"by_members": True})


class BackupOperations(Group):
    orchestrated = True

    @operation("backup.target.list", "GET /backup-targets", action="backup.read")
    @members(shows="backup_targets")
    async def list_targets(self, caller: Caller, request: Nothing) -> responses.BackupTargetList:
        """List the cluster's backup targets, without their secrets."""
        return await (await self._use(Backups)).targets.list()

    @operation("backup.target.read", f"GET {_TARGET}", action="backup.read")
    @members("target", shows="backup_target")
    async def view_target(
        self, caller: Caller, request: requests.OfBackupTarget
    ) -> responses.BackupTarget:
        """Get one backup target, without its secrets."""
        return await (await self._use(Backups)).targets.view(request.target)

    @operation("backup.schedule.list", "GET /backup-schedules", action="backup.read")
    @members(shows="backup_schedules")
    async def list_schedules(
        self, caller: Caller, request: Nothing
    ) -> responses.BackupScheduleList:
        """List the cluster's backup schedules, with the VMs whose last backup failed."""
        return await (await self._use(Backups)).schedules.list(caller.scope.lists)

    @operation("backup.status", "GET /backup-status", action="backup.read")
    @members("source:vm", shows="backup_status")
    async def status(
        self, caller: Caller, request: requests.ReadBackupStatus
    ) -> responses.BackupOverview:
        """Show each VM's last good backup and last verification, the VMs that no schedule covers, and
        each target's free space. Every call lists the targets, and waits up to 22 s for each."""
        return await (await self._use(Backups)).overview.read(request, caller.scope)

    @operation("backup.list", f"GET {_TARGET}/backups", action="backup.read")
    @members("source:backup target", shows="backups")
    async def list_backups(
        self, caller: Caller, request: requests.ListBackups
    ) -> responses.VmBackupList:
        """List the backups in a target, including those of deleted VMs and of other clusters.
        Members see only those that belong to their projects."""
        return await (await self._use(Backups)).targets.list_backups(request, caller.scope.usable)

    @operation("backup.read", f"GET {_TARGET}/backups/{{backup}}")
    @members("target backup", shows="backups")
    async def view_backup(self, caller: Caller, request: requests.ReadBackup) -> responses.VmBackup:
        """Get one backup. Like the list, it reads the target's index."""
        targets = (await self._use(Backups)).targets
        return await targets.view_backup(request.target, request.backup, caller.scope.usable)

    @operation("backup.create", "POST /vms/{vm}/backups")
    @members("vm:vm target full")
    async def create(self, caller: Caller, request: requests.CreateBackup) -> responses.TaskStarted:
        """Back up a running or stopped VM. The task's result has the `backup`, `read_bytes`, and in
        `full_reads` why a disk was read in full."""
        return self._task_response(
            await (await self._use(Backups)).creation.create(request, str(caller))
        )

    @operation("backup.restore", f"POST {_TARGET}/restore")
    @members("source:backup name:new-beside project:project pool:pool target at live")
    async def restore(
        self, caller: Caller, request: requests.RestoreBackup
    ) -> responses.TaskStarted:
        """Create a new VM from a backup, stopped unless `live`. Refused if a VM has its name. The
        task's result says in `before_start` what the VM lacks on this host."""
        restores = (await self._use(Backups)).restores
        return self._task_response(
            await restores.restore(request, str(caller), caller.scope.usable)
        )

    @operation("backup.replace", "POST /vms/{vm}/backups/restore")
    @members("vm:vm source:backup target at")
    async def replace(
        self, caller: Caller, request: requests.ReplaceFromBackup
    ) -> responses.TaskStarted:
        """Replace a VM's disks with those of a backup, and restart it if it runs. Its settings stay,
        and its disks go to the trash; see the result's `trash`."""
        disks = (await self._use(Backups)).disks
        return self._task_response(await disks.replace(request, str(caller), caller.scope.usable))

    @operation("backup.verify", f"POST {_TARGET}/verify")
    @members("source:one-backup pool:pool boot:closed target at timeout_seconds")
    async def verify(self, caller: Caller, request: requests.VerifyBackup) -> responses.TaskStarted:
        """Read and check a backup or a whole target, or boot a backup in a throw-away VM."""
        verification = (await self._use(Backups)).verification
        return self._task_response(
            await verification.verify(request, str(caller), caller.scope.usable)
        )

    @operation("backup.attach", "POST /vms/{vm}/attached-backup")
    @members("vm:vm source:backup target at disk")
    async def attach(self, caller: Caller, request: requests.AttachBackup) -> responses.TaskStarted:
        """Attach a backup's disk read-only to a running VM, until it is detached or the VM stops."""
        disks = (await self._use(Backups)).disks
        return self._task_response(await disks.attach(request, str(caller), caller.scope.usable))

    @operation("backup.detach", "DELETE /vms/{vm}/attached-backup")
    @members("vm:vm")
    async def detach(self, caller: Caller, request: OfVm) -> responses.TaskStarted:
        """Detach a backup's disk from a VM."""
        return self._task_response(
            await (await self._use(Backups)).disks.detach(request.vm, str(caller))
        )


class BackupAdministration(Group):
    """Not ``orchestrated``: these depend on the caller's being an administrator, which no peer may claim."""

    @operation("backup.target.add", "POST /backup-targets", creates=True)
    @closed()
    async def add_target(
        self, caller: Caller, request: requests.AddBackupTarget
    ) -> responses.AddedBackupTarget:
        """Add a restic repository as a backup target of all nodes, and create it if there is none.
        Adding the same name and location again updates its secrets. Every node then tries it."""
        backups = await self._use(Backups)
        added = await backups.targets.add(request)
        added["warnings"] = await backups.probes.warnings(added["name"])
        return added

    @operation("backup.target.remove", f"DELETE {_TARGET}")
    @closed()
    async def remove_target(
        self, caller: Caller, request: requests.OfBackupTarget
    ) -> responses.Deleted:
        """Remove a backup target from the cluster. Its backups stay in the repository."""
        return await (await self._use(Backups)).targets.remove(request.target)

    @operation("backup.target.prune", f"POST {_TARGET}/prune")
    @closed()
    async def prune_target(
        self, caller: Caller, request: requests.OfBackupTarget
    ) -> responses.TaskStarted:
        """Free the data that no backup needs, also on a full target. The task's result has
        `free_bytes`, which is null if the target cannot tell."""
        targets = (await self._use(Backups)).targets
        return self._task_response(await targets.prune(request.target, str(caller)))

    @operation("backup.target.unlock", f"POST {_TARGET}/unlock")
    @closed()
    async def unlock_target(
        self, caller: Caller, request: requests.UnlockBackupTarget
    ) -> responses.TaskStarted:
        """Remove the locks of restic processes that have ended, and those of `host`. The task's
        result lists the locks that were `removed` and `kept`."""
        locks = (await self._use(Backups)).locks
        return self._task_response(await locks.unlock(request, str(caller)))

    @operation("backup.schedule.set", "POST /backup-schedules")
    @members(
        "name:new vms:covered-vm target all tags at days time_zone verify managed_by by_members "
        "keep_last keep_daily keep_weekly keep_monthly"
    )
    async def set_schedule(
        self, caller: Caller, request: requests.SetBackupSchedule
    ) -> responses.BackupSchedule:
        """Create or replace a backup schedule with its retention. A paused one stays paused. An
        operator's is one of the project's members: it covers only that project, and deletes backups
        only if the project allows `delete-backups`."""
        saved = await (await self._use(Backups)).schedules.set(with_owner(caller, request))
        return await self._with_target_tried(caller, saved)

    async def _with_target_tried(
        self, caller: Caller, schedule: responses.BackupSchedule
    ) -> responses.BackupSchedule:
        """Add which nodes cannot use the schedule's target. Its VMs may migrate to any of them."""
        if not schedule["paused"]:
            probes, is_shown = (await self._use(Backups)).probes, is_administrator(caller)
            if warnings := await probes.warnings(schedule["target"], with_causes=is_shown):
                schedule["warnings"] = warnings
        return schedule

    @operation("backup.schedule.read", "GET /backup-schedules/{schedule}", action="backup.read")
    @members("schedule:new by_members", shows="backup_schedule")
    async def view_schedule(
        self, caller: Caller, request: requests.ReadBackupSchedule
    ) -> responses.BackupSchedule:
        """Get one backup schedule."""
        from novacron.api.operations.single_items import only

        found = await (await self._use(Backups)).schedules.named(request.schedule)
        # In the project default, administrators and members may each have one of a name.
        found = sorted(found, key=lambda one: one["by_members"] == is_administrator(caller))
        meant = (one for one in found if one["by_members"] or not request.by_members)
        return only(meant, "backup_schedule", request.schedule, "novacron backup schedule")

    @operation("backup.schedule.pause", "POST /backup-schedules/{schedule}/pause")
    @members("schedule:new by_members")
    async def pause_schedule(
        self, caller: Caller, request: requests.OfBackupSchedule
    ) -> responses.BackupSchedule:
        """Pause a backup schedule: it starts no backup, deletes none, and raises no alert."""
        schedules, by_members = (
            (await self._use(Backups)).schedules,
            means_members(caller, request),
        )
        return await schedules.set_paused(request.schedule, True, by_members=by_members)

    @operation("backup.schedule.resume", "POST /backup-schedules/{schedule}/resume")
    @members("schedule:new by_members")
    async def resume_schedule(
        self, caller: Caller, request: requests.OfBackupSchedule
    ) -> responses.BackupSchedule:
        """Resume a paused backup schedule. One backup makes up for the runs that it has missed."""
        schedules, by_members = (
            (await self._use(Backups)).schedules,
            means_members(caller, request),
        )
        resumed = await schedules.set_paused(request.schedule, False, by_members=by_members)
        return await self._with_target_tried(caller, resumed)

    @operation("backup.schedule.delete", "DELETE /backup-schedules/{schedule}")
    @members("schedule:new by_members")
    async def delete_schedule(
        self, caller: Caller, request: requests.OfBackupSchedule
    ) -> responses.Deleted:
        """Delete a backup schedule. Its backups stay, and no longer expire."""
        schedules = (await self._use(Backups)).schedules
        return await schedules.delete(request.schedule, by_members=means_members(caller, request))

    @operation("backup.delete", f"DELETE {_TARGET}/backups/{{backup}}")
    @members("target backup prune", shows="task")
    async def delete(self, caller: Caller, request: requests.OfBackup) -> responses.TaskStarted:
        """Delete a backup, and free the data that no other backup needs. An operator can only if the
        backup's project allows `delete-backups`, and never one of an administrator's schedule."""
        targets = (await self._use(Backups)).targets
        if is_administrator(caller):
            return self._task_response(await targets.delete_backup(request, str(caller)))
        task = await targets.delete_for_members(request, str(caller), caller.scope)
        caller.facts.update(name=task.subject, backup=task.arguments["backup"])
        return self._task_response(task)

    @operation("backup.give", f"POST {_TARGET}/give")
    @closed("source:backup")
    async def give(self, caller: Caller, request: requests.GiveBackups) -> responses.GivenBackups:
        """Give backups to a project, such as those of a deleted project or of another cluster, which
        belong to the administrators. Its members can then use them like their own."""
        given = await (await self._use(Backups)).targets.give(request)
        caller.facts.update(project=given["project"], vm_count=len(given["vms"]))
        caller.facts["vms"] = given["vms"][:100]
        return given

    @operation("backup.restore_all", f"POST {_TARGET}/restore-all", dry_run="on request")
    @closed()
    async def restore_all(
        self, caller: Caller, request: requests.RestoreAllBackups
    ) -> responses.TaskStarted:
        """Restore a cluster as its last backup saw it: each VM whose name is free, spread over the
        nodes, its guest networks, and its schedules, paused. The task's result has `vms`, `networks`,
        `schedules`, `existing`, `left_out`, `away` and `notes`."""
        restores = (await self._use(Backups)).cluster_restores
        return self._task_response(await restores.restore_all(request, str(caller)))
