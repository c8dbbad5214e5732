"""Records each VM's last backup, so that its promises can be checked without opening a target."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from novacron.orchestration.backups.records import LAST_BACKUPS, BackupStatus, LastBackup, Target
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.pacing import clock
from novacron.vm.backups.index import Backup, Index, plausible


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
