"""Responses of backup operations."""

from typing import Annotated, NotRequired, TypedDict

from novacron.responses.fields import Default, ManagedBy, Timestamp
from novacron.responses.plans import Planned
from novacron.units import VmId


class BackupTarget(TypedDict):
    """A restic repository that holds backups of VMs."""

    name: Annotated[str, "The target's name."]
    location: Annotated[str, "The repository's path or URL."]


class AddedBackupTarget(BackupTarget):
    """A backup target that was added."""

    created: Annotated[bool, "Whether the location had no repository before."]
    warnings: NotRequired[Annotated[list[str], "The nodes that cannot use it, or were not tried."]]


class BackupTargetList(TypedDict):
    """The cluster's backup targets."""

    targets: Annotated[list[BackupTarget], "Targets, by name."]


class VmBackup(TypedDict):
    """A whole VM at one instant."""

    id: Annotated[str, "The backup's id."]
    target: Annotated[str, "Name of the target that holds it."]
    vm: Annotated[str, "The VM's name at the time, in the project that has the backup now."]
    vm_id: Annotated[str, "The VM's id."]
    project: NotRequired[str | None]
    """The project that it belongs to; null if only to the administrators."""
    namesake: NotRequired[bool]
    """Whether the VM that has this name in this cluster is another one."""
    cluster: NotRequired[str | None]
    """The id of the cluster that made it; null for earlier releases."""
    created_at: Timestamp
    schedule: Annotated[str | None, "The schedule that made it; null if made by hand."]
    by_members: NotRequired[Annotated[bool, "Whether that was a schedule of a project's members."]]
    incremental: Annotated[bool, "Whether only the changes of some disk were read."]
    frozen: Annotated[bool, "Whether the guest agent had frozen the file systems."]
    stored_bytes: Annotated[int, "New data after deduplication, before compression."]
    complete: Annotated[bool, "False if restic snapshots that it needs were removed."]


class VmBackupList(TypedDict):
    """The backups in a target."""

    backups: Annotated[list[VmBackup], "Backups, oldest first."]
    namesakes: NotRequired[int]
    """How many backups of other VMs that had the name of `source` are left out."""
    warnings: NotRequired[Annotated[list[str], "Why the list may lack backups."]]


class GivenBackups(Planned):
    """The backups that a project was given."""

    project: Annotated[str, "The project's name."]
    backups: Annotated[int, "How many they are."]
    vms: Annotated[list[str], "The names under which the project lists them."]


class BackupVerificationResult(TypedDict):
    """How a verification ended, whether a schedule or an operator had started it."""

    verified_at: Timestamp
    outcome: str
    """intact, damaged, or failed for another reason, which says nothing about the data."""
    backup: Annotated[str | None, "The backup's id; null if none could be chosen."]
    backup_gone: bool
    """Whether that backup has since expired, been deleted or lost files."""
    booted: Annotated[bool, "Whether it was also to boot the backup."]
    error: Annotated[str, "Why it did not end with intact."]


class VmInBackupTarget(TypedDict):
    """What one target holds of a VM."""

    target: Annotated[str, "The target's name."]
    reachable: Annotated[bool, "If false, nothing is known, and the rest is null."]
    last_good_backup: VmBackup | None
    """The last with this VM's id that has all its files, and that no verification has put in doubt."""
    last_verification: Annotated[BackupVerificationResult | None, "Null: never verified."]


class VmBackupState(TypedDict):
    """Whether a VM is backed up."""

    id: Annotated[str, "The VM's id."]
    name: Annotated[str, "The VM's name."]
    node: Annotated[str, "Name of its node."]
    state: str
    """The first that applies: damaged, unknown (a target is unreachable), failed, no backup, overdue, unscheduled, ok."""
    schedules: Annotated[list[str], "The schedules that cover it and are not paused."]
    paused_schedules: Annotated[list[str], "The paused schedules that would cover it."]
    targets: Annotated[list[VmInBackupTarget], "The targets that hold it, or should."]
    problems: Annotated[list[str], "What failed or is overdue."]
    has_attached_backup: NotRequired[Annotated[bool, "Whether a backup's disk is attached to it."]]


class CheckedBackupTarget(BackupTarget):
    """A backup target as it has just responded."""

    reachable: Annotated[bool, "Whether its backups could be listed; `problems` says why not."]
    cached: bool
    """If true, it was too slow: it named its snapshot files, but the node's cache supplied their content."""
    free_bytes: Annotated[int | None, "Null if it is unreachable or cannot tell, as S3."]
    backups: Annotated[int | None, "How many it holds, of any VM; null if unreachable."]


class ScheduledVmAtSite(TypedDict):
    """A VM that this site's schedules cannot back up, because it has gone to another site."""

    id: Annotated[str, "The VM's id."]
    name: Annotated[str, "The name that it had here."]
    site: Annotated[str, "The site that it went to."]
    schedules: Annotated[list[str], "The schedules that cover it again when it returns."]


class BackupOverview(TypedDict):
    """Whether everything is backed up."""

    ok: Annotated[bool, "Whether every VM's state is ok, and `problems` is empty."]
    checked_at: Timestamp
    checked_from: Annotated[str, "Name of the node that listed the targets."]
    vms: Annotated[list[VmBackupState], "The VMs of all nodes, by name."]
    uncovered: Annotated[list[str], "Names of the VMs with no schedule, or only paused ones."]
    targets: Annotated[list[CheckedBackupTarget], "Targets, by name."]
    problems: Annotated[list[str], "Those of targets and nodes."]
    backups: list[VmBackup]
    """With `source`: its backups and those of VMs that it was restored from, oldest first."""
    away: NotRequired[Annotated[list[ScheduledVmAtSite], "They do not count for `ok`."]]


class BackupSchedule(Planned):
    """When VMs are backed up, and which of those backups are kept."""

    name: Annotated[str, "The schedule's name."]
    target: Annotated[str, "Name of the backup target."]
    all: Annotated[bool, "Whether it covers all VMs."]
    vms: Annotated[list[str], "Otherwise, the names of its VMs, also of those at another site."]
    tags: NotRequired[Annotated[list[str], "It also covers the VMs with any of these tags."]]
    at: Annotated[str, "Time of day."]
    days: Annotated[list[str], "Weekdays; empty for every day."]
    time_zone: Annotated[str, "Time zone of `at` and of the retention periods."]
    keep_last: Annotated[int, "Latest backups that are kept of each VM."]
    keep_daily: Annotated[int, "Days of which the last backup is kept."]
    keep_weekly: Annotated[int, "Weeks of which the last backup is kept."]
    keep_monthly: Annotated[int, "Months of which the last backup is kept."]
    verify: NotRequired[Annotated[str, Default("never")]]
    """How often it verifies: never, daily, weekly, monthly."""
    paused: NotRequired[Annotated[bool, "If so, nothing happens at `next_run_at`."]]
    next_run_at: Timestamp
    problems: list[str]
    """VMs that are missing, or whose backup is overdue, failed or failed verification."""
    managed_by: NotRequired[ManagedBy]
    by_members: NotRequired[bool]
    """Whether its project's members may change it. In the project default, its name is default_NAME."""
    may_delete: NotRequired[bool]
    """False if it keeps all backups whatever it says, as its project lacks delete-backups."""
    vms_by_id: NotRequired[Annotated[dict[VmId, str], "The names of `vms`, by the VMs' ids."]]
    warnings: NotRequired[list[str]]
    """Only when it is saved or resumed: the nodes that cannot use its target, or were not tried."""


class BackupScheduleList(TypedDict):
    """The cluster's backup schedules."""

    schedules: Annotated[list[BackupSchedule], "Schedules, by name."]
