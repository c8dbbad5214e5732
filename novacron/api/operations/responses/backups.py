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
    paused: bool = Field(False, description="If so, nothing happens at `next_run_at`.")
    next_run_at: Timestamp
    problems: list[str] = Field(
        description="VMs that are missing, or whose backup failed or is overdue."
    )


class BackupScheduleList(Response):
    """The cluster's backup schedules."""

    schedules: list[BackupSchedule] = Field(description="Schedules, by name.")
