"""The records of backups in the cluster state. The backups themselves are listed by their target."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Final, Literal

from pydantic import Field, model_validator

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    SECRET_SUFFIX,
    Collection,
    Decision,
    Note,
    Omitted,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.cluster.state.store import Put
from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.frame.records.projects import PROJECTS, Project, or_default
from novacron.parsing.project_names import SEPARATOR, is_test_project, project_of
from novacron.units import VmId
from novacron.vm.backups.location import Location

_SECRET_FIELDS: Final = {"password", "s3_access_key_id", "s3_secret_key", "ssh_key"}


class Target(SharedRecord):
    name: str
    location: Location
    """Without its secrets if they are sealed; ``BackupLibrary.location`` returns it whole."""
    sealed: Annotated[str, OMITTED_IF_EMPTY] = ""
    """Empty while a node of the cluster has a release that cannot open it."""

    @model_validator(mode="before")
    @classmethod
    def _allow_sealed_password(cls, fields: object) -> object:
        if (
            isinstance(fields, dict)
            and fields.get("sealed")
            and isinstance(location := fields.get("location"), dict)
        ):
            return fields | {"location": {"password": ""} | location}
        return fields

    @property
    def context(self) -> str:
        """With the URL, so that a changed record cannot send the secrets to another server."""
        return f"backup target {self.name} at {self.location.url}"

    def secrets_text(self) -> str:
        return self.location.model_dump_json(include=_SECRET_FIELDS)

    def with_sealed_secrets(self, sealed: str) -> Target:
        location = self.location.model_copy(update=dict.fromkeys(_SECRET_FIELDS, ""))
        return self.model_copy(update={"location": location, "sealed": sealed})

    def whole_location(self, open_secret: Callable[[str, str], str]) -> Location:
        """Return the location with its secrets. Raises what *open_secret* raises."""
        if not self.sealed:
            return self.location
        return self.location.model_copy(update=json.loads(open_secret(self.sealed, self.context)))


class _Targets(Collection[Target]):
    """Omits sealed fields: an older release then refuses the record, and uses no empty password."""

    def put(self, key: str, record: Target) -> Put:
        omitted = {"location": _SECRET_FIELDS} if record.sealed else None
        return Put(self.prefix + key, record.model_dump_json(exclude=omitted).encode())


class Schedule(SharedRecord):
    name: str
    target: str
    vms: dict[VmId, str] | None
    """The name that each VM had, by id; None for all VMs."""
    tags: tuple[str, ...] = ()
    """Adds to ``vms``, which is then never None. An older node reads only ``vms``, and misses
    nothing: a VM with tags cannot be there."""
    at: str
    days: tuple[str, ...] = ()
    time_zone: str
    since: float
    """When these times were set; earlier ones are not caught up."""
    keep_last: int = 0
    keep_daily: int = 0
    keep_weekly: int = 0
    keep_monthly: int = 0
    verify: str = "never"
    """How often a VM's new backup is read back: daily, weekly or monthly."""
    verify_since: float = 0.0
    """When ``verify`` was set; a verification is overdue only from then on."""
    paused: bool = False
    """It then neither backs up nor deletes anything, and raises no alert."""
    resumed_at: float = 0.0
    """A run that it missed while paused is overdue only from this time on."""
    managed_by: Annotated[str | None, OMITTED_IF_EMPTY] = None
    """The name of the apply file that created it."""
    by_members: Annotated[bool, OMITTED_IF_EMPTY] = False
    """Whether it is in :data:`MEMBER_SCHEDULES`. Its name then has a project, even ``default``."""
    project_created_at: Annotated[float, OMITTED_IF_EMPTY] = 0.0
    """Ties a members' schedule to its project, as a token is."""

    def covers(self, vm_id: VmId, vm_name: str, tags: Iterable[str]) -> bool:
        if not may_cover(self.name, vm_name):
            return False
        return self.vms is None or vm_id in self.vms or any(tag in self.tags for tag in tags)


def may_cover(schedule_name: str, vm_name: str) -> bool:
    """A schedule without a project is the cluster's, so that no project is left out of "all".

    The guests of a cluster test are, because their backups would outlast them.
    """
    project = project_of(vm_name)
    is_within = SEPARATOR not in schedule_name or project_of(schedule_name) == project
    return is_within and not is_test_project(project)


_INERT: Final[dict[str, object]] = {
    "vms": {},
    "tags": (),
    **dict.fromkeys(("keep_last", "keep_daily", "keep_weekly", "keep_monthly"), 0),
}


class _Schedules(Collection[Schedule]):
    """Stores a paused schedule as one without VMs that keeps every backup.

    Release 3012f1f5 ignores ``paused``, and would otherwise run it. The real values are set aside.
    """

    def put(self, key: str, record: Schedule) -> Put:
        if record.paused:
            aside = record.model_dump(mode="json", include=set(_INERT))
            record = record.model_copy(update=_INERT | {"when_resumed": aside})
        return super().put(key, record)

    def decode(self, value: bytes) -> Schedule:
        fields = super().decode(value).model_dump()
        aside = fields.pop("when_resumed", {})
        return Schedule.model_validate(fields | aside)


class BackupStatus(SharedRecord):
    """What a VM's next node must know. The key is the VM's id."""

    done: dict[str, float] = Field(default_factory=dict)
    """By schedule, its latest time for which the VM was backed up."""
    latest: dict[str, float] = Field(default_factory=dict)
    """By target, when the latest backup was made."""
    errors: dict[str, str] = Field(default_factory=dict)
    """By target, why the last attempt failed."""
    failed_schedules: dict[str, str] = Field(default_factory=dict)
    """By target, the schedule that made that attempt; empty if it was made by hand."""

    def failure(self, target: str, schedules: Mapping[str, Schedule]) -> str:
        """Return why the last attempt failed, unless the schedule that made it is paused."""
        schedule = schedules.get(self.failed_schedules.get(target, ""))
        return "" if schedule and schedule.paused else self.errors.get(target, "")


Outcome = Literal["intact", "damaged", "failed"]
"""failed: the verification says nothing about the data, as when the target was unreachable."""


class Finding(SharedRecord):
    """How one verification ended."""

    at: float
    outcome: Outcome
    error: str = ""
    backup: str = ""
    """Its id; empty if the verification did not get as far as choosing one."""
    backup_created_at: float = 0.0
    booted: bool = False
    schedule: str = ""
    run_at: float = 0.0
    """The time of that schedule which it followed."""


class Verifications(SharedRecord):
    """The findings on one VM's backups in one target. The key is ``TARGET/VM_ID``.

    Apart from :class:`BackupStatus`, because any node may verify, not only the VM's.
    """

    location: str
    """The target's, whose name may later be given to another repository."""
    findings: tuple[Finding, ...] = ()


class Gift(SharedRecord):
    """The backups of one VM that a project was given: by their times, and the project in their names."""

    project_id: str
    made_in: str
    since: float
    until: float


class Gifts(SharedRecord):
    gifts: tuple[Gift, ...]
    """The last one that includes a backup decides."""


class LastBackup(SharedRecord):
    """A VM's last backup in one target. The key is ``TARGET/VM_ID``.

    Apart from :class:`BackupStatus`, because any node may delete a backup.
    """

    location: str
    as_of: float
    """The time of the last backup that it accounts for, which may have been deleted since."""
    created_at: float = 0.0
    """0 if none is left."""
    none_before: float = 0.0
    """The target has no backup of the VM from before this time."""
    vm_name: str = ""
    """The VM's name at that time; empty if that is unknown."""
    project_id: str = ""


class TargetCheck(SharedRecord):
    """What the nodes' listings have found of a target as a whole. The key is its name."""

    location: str
    claimed_at: float = 0.0
    """When a node last took its turn to list the target."""
    missing_at: float = 0.0
    """When a node found no repository there; 0 once one has listed it again."""
    missing_on: str = ""
    """The name of that node."""


def _describe_omitted_target(key: str, target: Target) -> Note:
    location = target.location
    words = ["novacron", "backup", "target", "add", target.name, location.url]
    words += ["--password-file", "FILE"]
    if location.is_s3:
        words += ["--s3-access-key-id", "ID", "--s3-secret-key-file", "FILE"]
        words += ["--s3-region", location.s3_region] if location.s3_region else []
        words += ["--s3-ca-file", "FILE"] if location.s3_ca else []
    elif not location.is_directory:
        words += ["--ssh-key-file", "FILE", "--ssh-known-hosts-file", "FILE"]
    return Note(f"backup target {target.name}", shlex.join(words))


def _restore_schedule(restore: Restore, key: str, schedule: Schedule) -> Decision:
    """It may have been deleted, or given a longer retention, so that its backups stay."""
    keeps = schedule.model_dump(include={name for name in _INERT if name.startswith("keep_")})
    rules = [f"--{name.replace('_', '-')} {count}" for name, count in keeps.items() if count]
    retention = f"deletes backups by {' '.join(rules)}" if rules else "keeps every backup"
    return Decision(
        schedule.model_copy(update={"paused": True}),
        Note(
            f"backup schedule {schedule.name}, paused; once resumed, it backs up to {schedule.target} and {retention}",
            f"novacron backup schedule resume {schedule.name}",
        ),
    )


def _restore_member_schedule(restore: Restore, key: str, schedule: Schedule) -> Decision:
    name = project_of(schedule.name)
    restored = restore.decision(PROJECTS, name)
    project = restored.record if restored else or_default(name, restore.live(PROJECTS).get(name))
    if isinstance(project, Project) and project.created_at == schedule.project_created_at:
        return _restore_schedule(restore, key, schedule)
    return Decision(None, skipped=(f"backup schedule {schedule.name}: it ended with its project",))


TARGETS = _Targets(
    f"backup-targets{SECRET_SUFFIX}",
    Target,
    Omitted(
        Note("backup targets", "novacron backup target add NAME LOCATION --password-file FILE"),
        _describe_omitted_target,
    ),
)
SCHEDULES = _Schedules("backup-schedules", Schedule, Saved(_restore_schedule))
MEMBER_SCHEDULES = Collection("member-backup-schedules", Schedule, Saved(_restore_member_schedule))
"""Apart, because release b6d326f0 would run them as an administrator's, and delete backups."""
STATUS = Collection("backup-status", BackupStatus, BOOKKEEPING)
GIFTS = Collection("backup-gifts", Gifts, BOOKKEEPING)
"""By the id of the VM in the backups."""
LAST_BACKUPS = Collection("last-backups", LastBackup, BOOKKEEPING)
TARGET_CHECKS = Collection("backup-target-checks", TargetCheck, BOOKKEEPING)
VERIFICATIONS = Collection("backup-verifications", Verifications, BOOKKEEPING)
