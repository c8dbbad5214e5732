"""Records each VM's last backup, so that its promises can be checked without opening a target."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from novacron.orchestration.backups.records import (
    LAST_BACKUPS,
    STATUS,
    TARGET_CHECKS,
    BackupStatus,
    LastBackup,
    Target,
    TargetCheck,
)
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.pacing import clock
from novacron.vm.backups.index import Backup, Index, plausible

TAG_PRECISION_SECONDS: Final = 0.001

Correction = Callable[[LastBackup | None], LastBackup | None]


def key_of(target: str, vm_id: str) -> str:
    return f"{target}/{vm_id}"


def find(
    records: Mapping[str, LastBackup], target: Target, vm_id: str, status: BackupStatus
) -> LastBackup | None:
    """Return the VM's last backup in *target*. Release 290191266 writes only the *status*."""
    record, latest = records.get(key_of(target.name, vm_id)), status.latest.get(target.name, 0.0)
    if record is None or record.as_of < latest:
        record = LastBackup(location=target.location.url, as_of=latest, created_at=latest)
    return record if record.created_at and record.location == target.location.url else None


def _record(target: Target, as_of: float, backups: Sequence[Backup]) -> LastBackup:
    record = LastBackup(location=target.location.url, as_of=as_of)
    if not backups:
        return record
    last = {name: getattr(backups[-1], name) for name in ("created_at", "vm_name", "project_id")}
    return record.model_copy(update=last)


def note_created(cluster: ClusterRecords, target: Target, backup: Backup) -> None:
    record = _record(target, backup.created_at, [backup])

    def after(old: LastBackup | None) -> LastBackup:
        if old is None or old.location != record.location:
            return record
        none_before = old.none_before if old.created_at else backup.created_at
        return record.model_copy(update={"none_before": none_before})

    cluster.publish(LAST_BACKUPS, key_of(target.name, backup.vm_id), after)


def without(target: Target, index: Index, deleted: Backup, old: LastBackup | None) -> LastBackup:
    """Return what becomes of a VM's record *old* once *deleted*, which *index* lists, is gone."""
    own = [one for one in plausible(index.backups, clock.wall()) if one.vm_id == deleted.vm_id]
    left = [one for one in own if one.id != deleted.id and not index.missing_files(one)]
    as_of = max((one.created_at for one in own), default=0.0)
    # A deletion may wait hours for the target's lock, while further backups are made.
    if old is not None and old.location == target.location.url and old.created_at > as_of:
        return old
    record = _record(target, max(as_of, old.as_of if old else 0.0), left)
    return record.model_copy(update={"none_before": left[0].created_at if left else 0.0})


def note_deleted(cluster: ClusterRecords, target: Target, index: Index, deleted: Backup) -> None:
    key = key_of(target.name, deleted.vm_id)
    cluster.publish(LAST_BACKUPS, key, partial(without, target, index, deleted))


class Baseline:
    """What was recorded of a target before a listing began, which the listing may then correct.

    A record that changes meanwhile stays: the listing may have missed that backup or deletion.
    """

    def __init__(self, cluster: ClusterRecords, target: Target, cluster_id: str) -> None:
        self._target, self._cluster_id = target, cluster_id
        prefix = key_of(target.name, "")
        self._records = {
            key.removeprefix(prefix): record
            for key, record in cluster.view(LAST_BACKUPS).items()
            if key.startswith(prefix)
        }
        self._latest: dict[str, float] = {
            id: status.latest[target.name]
            for id, status in cluster.view(STATUS).items()
            if target.name in status.latest
        }

    def corrections(self, index: Index) -> dict[str, Correction]:
        """Return, by key, the updates of the records that contradict the whole target's *index*."""
        whole: dict[str, list[Backup]] = {}
        for one in plausible(index.backups, clock.wall()):
            if self._counts(one) and not index.missing_files(one):
                whole.setdefault(one.vm_id, []).append(one)
        found: dict[str, Correction] = {}
        for id in {*whole, *self._records, *self._latest}:
            old, latest = self._records.get(id), self._latest.get(id, 0.0)
            own = whole.get(id, [])
            new = _record(self._target, latest, own)
            new = new.model_copy(update={"none_before": own[0].created_at if own else 0.0})
            if old is None or old.as_of < latest or not _has_same_backups(old, new):
                as_of = max(latest, new.created_at, old.as_of if old else 0.0)
                new = new.model_copy(update={"as_of": as_of})
                found[key_of(self._target.name, id)] = partial(_if_unchanged, old, new)
        return found

    def _counts(self, backup: Backup) -> bool:
        """Another cluster's schedule may let its backups expire, so no listing adopts those."""
        known = self._records.get(backup.vm_id)
        is_recorded = known is not None and known.created_at == backup.created_at
        return is_recorded or backup.cluster in ("", self._cluster_id)


def _has_same_backups(old: LastBackup, new: LastBackup) -> bool:
    differences = old.created_at - new.created_at, old.none_before - new.none_before
    return max(map(abs, differences)) <= TAG_PRECISION_SECONDS and old.location == new.location


def _if_unchanged(
    old: LastBackup | None, new: LastBackup, now: LastBackup | None
) -> LastBackup | None:
    return new if now == old else now


def check_of(target: Target, record: TargetCheck | None) -> TargetCheck:
    """Return *record*, unless it is of an earlier target of that name."""
    url = target.location.url
    return record if record and record.location == url else TargetCheck(location=url)


def with_repository(target: Target, missing_on: str, old: TargetCheck | None) -> TargetCheck:
    """Note the node that has found no repository, or with "" that one has listed it."""
    found = {"missing_on": missing_on, "missing_at": clock.wall() if missing_on else 0.0}
    return check_of(target, old).model_copy(update=found)


def note_repository(cluster: ClusterRecords, target: Target, missing_on: str) -> None:
    if missing_on or check_of(target, cluster.view(TARGET_CHECKS).get(target.name)).missing_on:
        cluster.publish(TARGET_CHECKS, target.name, partial(with_repository, target, missing_on))
