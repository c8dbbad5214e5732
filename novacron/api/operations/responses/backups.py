"""Response records of backup operations."""

from pydantic import Field

from novacron.api.operations.responses.response import Response, Timestamp


class BackupTarget(Response):
    """A restic repository that holds backups of VMs."""

    name: str = Field(description="The target's name.")
    location: str = Field(description="The repository's path or URL.")


class AddedBackupTarget(BackupTarget):
    """A backup target that was added."""

    created: bool = Field(description="Whether the location had no repository before.")


class BackupTargetList(Response):
    """The cluster's backup targets."""

    targets: list[BackupTarget] = Field(description="Targets, by name.")


class VmBackup(Response):
    """A whole VM at one instant."""

    id: str = Field(description="The backup's id.")
    target: str = Field(description="Name of the target that holds it.")
    vm: str = Field(description="The VM's name at the time.")
    vm_id: str = Field(description="The VM's id.")
    namesake: bool = Field(
        False, description="Whether the VM that has this name in this cluster is another one."
    )
    cluster: str | None = Field(
        None, description="The id of the cluster that made it; null for earlier releases."
    )
    created_at: Timestamp
    schedule: str | None = Field(description="The schedule that made it; null if made by hand.")
    incremental: bool = Field(description="Whether only the changes of some disk were read.")
    frozen: bool = Field(description="Whether the guest agent had frozen the file systems.")
    stored_bytes: int = Field(description="New data after deduplication, before compression.")
    complete: bool = Field(description="False if restic snapshots that it needs were removed.")


class VmBackupList(Response):
    """The backups in a target."""

    backups: list[VmBackup] = Field(description="Backups, oldest first.")
    namesakes: int = Field(
        0, description="How many backups of other VMs that had the name of `source` are left out."
    )
    warnings: list[str] = Field([], description="Why the list may lack backups.")


class BackupVerificationResult(Response):
    """How a verification ended, whether a schedule or an operator had started it."""

    verified_at: Timestamp
    outcome: str = Field(
        description="intact, damaged, or failed for another reason, which says nothing about the data."
    )
    backup: str | None = Field(description="The backup's id; null if none could be chosen.")
    backup_gone: bool = Field(
        description="Whether that backup has since expired, been deleted or lost files."
    )
    booted: bool = Field(description="Whether it was also to boot the backup.")
    error: str = Field(description="Why it did not end with intact.")


class VmInBackupTarget(Response):
    """What one target holds of a VM."""

    target: str = Field(description="The target's name.")
    reachable: bool = Field(description="If false, nothing is known, and the rest is null.")
    last_good_backup: VmBackup | None = Field(
        description="The last with this VM's id that has all its files, and that no verification has put in doubt."
    )
    last_verification: BackupVerificationResult | None = Field(description="Null: never verified.")


class VmBackupState(Response):
    """Whether a VM is backed up."""

    id: str = Field(description="The VM's id.")
    name: str = Field(description="The VM's name.")
    node: str = Field(description="Name of its node.")
    state: str = Field(
        description="The first that applies: damaged, unknown (a target is unreachable), failed, no backup, overdue, unscheduled, ok."
    )
    schedules: list[str] = Field(description="The schedules that cover it and are not paused.")
    paused_schedules: list[str] = Field(description="The paused schedules that would cover it.")
    targets: list[VmInBackupTarget] = Field(description="The targets that hold it, or should.")
    problems: list[str] = Field(description="What failed or is overdue.")


class CheckedBackupTarget(BackupTarget):
    """A backup target as it has just responded."""

    reachable: bool = Field(
        description="Whether its backups could be listed; `problems` says why not."
    )
    cached: bool = Field(
        description="If true, it was too slow: it named its snapshot files, but the node's cache supplied their content."
    )
    free_bytes: int | None = Field(description="Null if it is unreachable or cannot tell, as S3.")
    backups: int | None = Field(description="How many it holds, of any VM; null if unreachable.")


class BackupOverview(Response):
    """Whether everything is backed up."""

    ok: bool = Field(description="Whether every VM's state is ok, and `problems` is empty.")
    checked_at: Timestamp
    checked_from: str = Field(description="Name of the node that listed the targets.")
    vms: list[VmBackupState] = Field(description="The VMs of all nodes, by name.")
    uncovered: list[str] = Field(
        description="Names of the VMs with no schedule, or only paused ones."
    )
    targets: list[CheckedBackupTarget] = Field(description="Targets, by name.")
    problems: list[str] = Field(description="Those of targets and nodes.")
    backups: list[VmBackup] = Field(
        description="With `source`: its backups and those of VMs that it was restored from, oldest first."
    )


class BackupSchedule(Response):
    """When VMs are backed up, and which of those backups are kept."""

    name: str = Field(description="The schedule's name.")
    target: str = Field(description="Name of the backup target.")
    all: bool = Field(description="Whether it covers all VMs.")
    vms: list[str] = Field(description="Otherwise, the names of its VMs.")
    tags: list[str] = Field([], description="It also covers the VMs with any of these tags.")
    at: str = Field(description="Time of day.")
    days: list[str] = Field(description="Weekdays; empty for every day.")
    time_zone: str = Field(description="Time zone of `at` and of the retention periods.")
    keep_last: int = Field(description="Latest backups that are kept of each VM.")
    keep_daily: int = Field(description="Days of which the last backup is kept.")
    keep_weekly: int = Field(description="Weeks of which the last backup is kept.")
    keep_monthly: int = Field(description="Months of which the last backup is kept.")
    verify: str = Field(
        "never", description="How often it verifies: never, daily, weekly, monthly."
    )
    paused: bool = Field(False, description="If so, nothing happens at `next_run_at`.")
    next_run_at: Timestamp
    problems: list[str] = Field(
        description="VMs that are missing, or whose backup is overdue, failed or failed verification."
    )
    managed_by: str | None = Field(None, description="The name of the apply file that created it.")


class BackupScheduleList(Response):
    """The cluster's backup schedules."""

    schedules: list[BackupSchedule] = Field(description="Schedules, by name.")
