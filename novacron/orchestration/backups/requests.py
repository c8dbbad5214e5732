"""Request models for backups, their targets and their schedules."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.orchestration.frame.requests import (
    FullName,
    ManagedBy,
    Name,
    OfVm,
    Reference,
    Request,
    TargetProject,
)
from novacron.parsing.project_names import PROJECT_PATTERN
from novacron.vm.settings import TAG_PATTERN

Weekday = Literal["mon", "tue", "wed", "thu", "fri", "sat", "sun"]
Count = Annotated[int, Field(ge=0, le=10_000)]
Line = Annotated[str, Field(max_length=1024)]
KeyText = Annotated[str, Field(max_length=16_384)]

_SOURCE = "The name or id that the backed-up VM had, or a backup's id."


class OfBackupTarget(Request):
    target: Name = Field(description="The backup target's name.")


class AddBackupTarget(Request):
    name: Name = Field(description="The backup target's name.")
    location: Line = Field(
        description="An absolute path, `s3:https://HOST/BUCKET`, `sftp:USER@HOST:/PATH` or `sftp://USER@HOST:PORT//PATH`."
    )
    password: Line = Field(min_length=1, description="The password that encrypts the repository.")
    s3_access_key_id: Line = Field("", description="The id of the S3 access key.")
    s3_secret_key: Line = Field("", description="The S3 secret access key.")
    s3_region: Line = Field("", description="The bucket's region, if the server needs it.")
    s3_ca: KeyText = Field("", description="The S3 server's CA in PEM. Empty: the system's.")
    ssh_key: KeyText = Field("", description="A private key without passphrase, for sftp.")
    ssh_known_hosts: KeyText = Field("", description="The sftp server's lines of `known_hosts`.")


class UnlockBackupTarget(OfBackupTarget):
    host: str | None = Field(
        None,
        min_length=1,
        max_length=253,
        description="Also remove the locks of the host with this name. It must be off or run no restic.",
    )


class ListBackups(OfBackupTarget):
    source: Reference | None = Field(None, description=f"{_SOURCE} Null: all backups.")


class ReadBackupStatus(Request):
    source: Reference | None = Field(
        None, description="Only the VM with this name or id, with its backups. Null: all VMs."
    )


class ReadBackup(OfBackupTarget):
    backup: Reference = Field(description="The backup's id, or its first eight characters.")


class OfBackup(ReadBackup):
    prune: bool = Field(
        True,
        description="Also free its data, which locks a large target for long. Any later prune does that too.",
    )


class GiveBackups(OfBackupTarget):
    """It needs either `source` or `made_in`."""

    to: str = Field(pattern=PROJECT_PATTERN, description="The name or id of the project.")
    source: Reference | None = Field(
        None, description=f"{_SOURCE} A name means only the backups that have no project."
    )
    made_in: str | None = Field(
        None,
        pattern=PROJECT_PATTERN,
        description="All backups that have no project, and were made in one of this name.",
    )


class CreateBackup(OfBackupTarget, OfVm):
    full: bool = Field(False, description="Read all data, and begin a new chain of increments.")


class BackupTime(OfBackupTarget):
    at: float | None = Field(
        None,
        ge=0,
        le=2**36,
        description="Use the last backup up to this time, in seconds since the epoch. Null: the latest.",
    )


class IntoPool(BackupTime):
    pool: Name | None = Field(
        None, description="Pool for all disks. Null: each disk's former pool, or else local."
    )


class RestoreAllBackups(IntoPool):
    skip_deleted: bool = Field(
        False, description="Leave out the VMs that had been deleted by the cluster's last backup."
    )
    cluster: str | None = Field(
        None,
        pattern=r"^[0-9a-f]{4,64}$",
        description="Only the VMs of the cluster whose id begins with this. Null: those of all that share the target.",
    )
    dry_run: bool = Field(False, description="Change nothing; the task's result is the plan.")


class RestoreBackup(IntoPool):
    source: Reference = Field(description=_SOURCE)
    name: FullName | None = Field(None, description="The new VM's name. Null: its former name.")
    live: bool = Field(
        False, description="Start the VM at once, and copy its disks from the target while it runs."
    )
    project: TargetProject = None


class ReplaceFromBackup(BackupTime, OfVm):
    source: Reference | None = Field(None, description=f"{_SOURCE} Null: the VM itself.")


class AttachBackup(ReplaceFromBackup):
    disk: Name | None = Field(None, description="The backup's disk. Null: its first.")


class VerifyBackup(IntoPool):
    source: Reference | None = Field(None, description=f"{_SOURCE} Null: the whole target.")
    boot: bool = Field(
        False, description="Boot the backup without a network until its agent answers."
    )
    timeout_seconds: float = Field(
        600, gt=0, le=86400, description="How long to wait for the agent."
    )


class ReadBackupSchedule(Request):
    schedule: FullName = Field(description="The schedule's name.")
    by_members: bool = Field(False, description="Mean only a schedule of the project's members.")


class OfBackupSchedule(Request):
    schedule: FullName = Field(description="The schedule's name.")
    by_members: bool = Field(
        False,
        description="Mean only a schedule of the project's members. Always so for all but administrators.",
    )


class SetBackupSchedule(OfBackupTarget):
    """A backup stays if any `keep_` field selects it. If all are 0, all backups stay."""

    name: FullName = Field(
        description="The schedule's name. A schedule of that name is replaced. One in a project covers only that project's VMs."
    )
    all: bool = Field(False, description="Back up all VMs, also those that are created later.")
    vms: tuple[Reference, ...] = Field((), max_length=500, description="Or these VMs.")
    tags: tuple[Annotated[str, Field(pattern=TAG_PATTERN)], ...] = Field(
        (), max_length=32, description="And the VMs that have any of these tags at the time."
    )
    at: str = Field(pattern=r"^([01]?[0-9]|2[0-3]):[0-5][0-9]$", description="Time of day: 02:00.")
    days: tuple[Weekday, ...] = Field((), max_length=7, description="Weekdays. Empty: every day.")
    time_zone: str | None = Field(
        None, max_length=64, description="Such as Europe/Berlin. Null: this host's."
    )
    keep_last: Count = Field(0, description="Keep so many of each VM's latest backups.")
    keep_daily: Count = Field(0, description="Keep the last backup of so many days.")
    keep_weekly: Count = Field(0, description="Keep the last backup of so many weeks.")
    keep_monthly: Count = Field(0, description="Keep the last backup of so many months.")
    verify: Literal["never", "daily", "weekly", "monthly"] = Field(
        "never",
        description="How often to read back each VM's new backup. A failure raises an alert.",
    )
    managed_by: ManagedBy = None
    by_members: bool = Field(
        False,
        description="Make it a schedule of the project's members, who may change it. Always so for all but administrators.",
    )
