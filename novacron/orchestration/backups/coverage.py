"""Judges whether one VM is backed up, from the targets' listings and the cluster's records. Pure.

The backups of the VM that it was restored from count only if it has taken that VM's place in this
cluster. Otherwise the original may live on, and its schedule lets them expire.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.backups import core, findings, lineage
from novacron.orchestration.backups.records import BackupStatus, Finding, Schedule, Target
from novacron.orchestration.backups.schedules import OVERDUE_SECONDS, is_overdue
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.nodes.vm_history.core import Census, KnownVm
from novacron.record import Record
from novacron.vm.backups.index import Backup, Index, plausible
from novacron.vm.backups.manifest import Lineage

if TYPE_CHECKING:
    from novacron import responses

STATES: Final = ("damaged", "unknown", "failed", "no backup", "overdue", "unscheduled", "ok")
"""A VM has the first that applies."""
VERIFICATION_OVERDUE_SECONDS: Final = 2 * 86400  # a node verifies one VM after the other


class Listing(Record):
    """What a target has just said. If nothing is *listed*, it was unreachable."""

    target: Target
    listed: Index | None
    by_vm: Mapping[str, Sequence[Backup]]
    free_bytes: int | None
    problems: Sequence[str]
    is_cached: bool = False


def listing_of(
    target: Target, index: Index | None, free_bytes: int | None, problems: Sequence[str], now: float
) -> Listing:
    by_vm: dict[str, list[Backup]] = {}
    for backup in plausible(index.backups, now) if index else ():
        by_vm.setdefault(backup.vm_id, []).append(backup)
    return Listing(target, index, by_vm, free_bytes, problems)


def with_inherited(listing: Listing, vm: Lineage, census: Census, cluster: str) -> Listing:
    """Return *listing* for *vm* alone, with the backups of the deleted VMs whose place it has taken."""
    backups = list(listing.by_vm.get(vm.id, ()))
    for id in vm.ancestors:
        earlier = [one for one in listing.by_vm.get(id, ()) if one.cluster in ("", cluster)]
        if earlier and (heir := census.heir(id, earlier[-1].vm_name)) and heir.id == vm.id:
            backups += earlier
    own = lineage.own_backups(backups, vm)
    return listing._replace(by_vm={vm.id: own} if own else {})


def vm_view(
    vm: KnownVm,
    schedules: Mapping[str, Schedule],
    status: BackupStatus,
    targets: Sequence[tuple[Listing, Sequence[Finding]]],
    now: float,
) -> responses.VmBackupState:
    covering = [one for _, one in sorted(schedules.items()) if one.covers(vm.id, vm.name, vm.tags)]
    active = [one for one in covering if not one.paused]
    expected = {*status.errors, *(one.target for one in active)}
    has_backup = any(vm.id in listing.by_vm for listing, _ in targets)
    copies, problems = [], []
    for listing, found in targets:
        name = listing.target.name
        if listing.listed is None:
            # Old records only choose the targets to mention; they never stand in for a listing.
            if name in expected or name in status.latest or not has_backup:
                copies.append(_copy_view(name, None, (), (), reachable=False))
                problems.append(("unknown", ""))
        elif name in expected or vm.id in listing.by_vm:
            own = listing.by_vm.get(vm.id, ())
            whole = [one for one in own if not listing.listed.missing_files(one)]
            good = findings.last_good(whole, found)
            copies.append(_copy_view(name, good, whole, found, reachable=True))
            if own and own[-1] not in whole:
                problems.append(("damaged", f"its last backup in {name} lacks files"))
            if failure := findings.failure(found, schedules):
                problems.append((failure.outcome, findings.describe(failure, name)))
            for schedule in (one for one in active if one.target == name):
                if good is None:
                    problems.append(("no backup", ""))
                elif late := lateness(schedule, good.created_at, own, found, now):
                    problems.append(("overdue", late))
        if failed := failed_attempt(name, status, schedules):
            problems.append(("failed", failed))
    states = {state for state, _ in problems}
    if not any(one["last_good_backup"] for one in copies):
        states.add("no backup")
    states.add("ok" if active else "unscheduled")
    return {
        "id": vm.id,
        "name": vm.name,
        "node": vm.node_name,
        "state": min(states, key=STATES.index),
        "schedules": [one.name for one in active],
        "paused_schedules": [one.name for one in covering if one.paused],
        "targets": copies,
        "problems": [text for _, text in problems if text],
    }


def failed_attempt(target: str, status: BackupStatus, schedules: Mapping[str, Schedule]) -> str:
    error = status.failure(target, schedules)
    return error and f"its last backup to {target} failed: {error}"


def lateness(
    schedule: Schedule,
    backed_up_at: float,
    own: Sequence[Backup],
    found: Sequence[Finding],
    now: float,
) -> str:
    """Return a sentence on what *schedule* should have done by now, if there is anything."""
    if is_overdue(schedule, backed_up_at, now):
        return f"its backup by schedule {schedule.name} is overdue"
    if schedule.verify != "never":
        due_at = findings.verification_due_at(schedule, found, now)
        asked_at = core.next_run(schedule, max(schedule.verify_since, schedule.resumed_at))
        # A VM may have joined the schedule lately. Its oldest backup says so only for hours,
        # because a short retention leaves no older one.
        has_waited = due_at > 0 or any(
            one.schedule == schedule.name and one.created_at < now - OVERDUE_SECONDS for one in own
        )
        if has_waited and max(due_at, asked_at) < now - VERIFICATION_OVERDUE_SECONDS:
            return f"its verification by schedule {schedule.name} is overdue"
    return ""


def _copy_view(
    target: str,
    good: Backup | None,
    whole: Sequence[Backup],
    found: Sequence[Finding],
    *,
    reachable: bool,
) -> responses.VmInBackupTarget:
    return {
        "target": target,
        "reachable": reachable,
        "last_good_backup": backup_view(target, good) if good else None,
        "last_verification": _finding_view(found[-1], whole) if found else None,
    }


def _finding_view(finding: Finding, whole: Sequence[Backup]) -> responses.BackupVerificationResult:
    return {
        "verified_at": finding.at,
        "outcome": finding.outcome,
        "backup": finding.backup or None,
        "backup_gone": bool(finding.backup) and all(one.id != finding.backup for one in whole),
        "booted": finding.booted,
        "error": finding.error,
    }
