"""What verifications say about a VM's backups in one target, and when the next is due. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from novacron.orchestration.backups import core
from novacron.orchestration.backups.records import Finding, Schedule
from novacron.vm.backups.index import MAX_CLOCK_SKEW_SECONDS, Backup

DAY_SECONDS: Final = 86400
PERIOD_DAYS: Final = {"daily": 1, "weekly": 7, "monthly": 30}
KEPT_OF_EACH_OUTCOME: Final = 8


def merged(findings: Iterable[Finding], now: float) -> tuple[Finding, ...]:
    """Return the findings that still matter, oldest first. Any node may add some at any time.

    Each outcome has its own limit, so that a target that is down for days displaces no damage.
    """
    distinct = {(one.at, one.backup, one.outcome): one for one in findings}.values()
    # One from a clock that was far ahead must not stay the last for good.
    ordered = sorted(distinct, key=lambda one: (one.at < now + MAX_CLOCK_SKEW_SECONDS, one.at))
    kept: list[Finding] = []
    for one in reversed(ordered):
        alike = [other for other in kept if other.outcome == one.outcome]
        if len(alike) < KEPT_OF_EACH_OUTCOME and all(other.backup != one.backup for other in alike):
            kept.append(one)
    return tuple(reversed(kept))


def standing_damage(findings: Sequence[Finding]) -> Finding | None:
    """Return the last damage after which neither that backup nor a newer one has been read whole.

    A newer backup alone proves nothing: it builds on the damaged one, and restic reuses its data.
    """
    newest_intact = 0.0
    for one in reversed(findings):
        if one.outcome == "intact":
            newest_intact = max(newest_intact, one.backup_created_at)
        elif one.outcome == "damaged" and one.backup_created_at > newest_intact:
            return one
    return None


def failure(findings: Sequence[Finding], schedules: Mapping[str, Schedule]) -> Finding | None:
    """Return the finding that calls for an operator, if there is one.

    Damage always does. A schedule's failed attempt does only while that schedule will try again.
    """
    if damage := standing_damage(findings):
        return damage
    if not findings or (last := findings[-1]).outcome != "failed":
        return None
    schedule = schedules.get(last.schedule)
    is_retried = schedule is not None and not schedule.paused and schedule.verify != "never"
    return last if is_retried or not last.schedule else None


def describe(failed: Finding, target: str) -> str:
    backup = f"its backup {failed.backup[:8]}" if failed.backup else "its backup"
    return f"the verification of {backup} in {target} failed: {failed.error}"


def last_good(backups: Sequence[Backup], findings: Sequence[Finding]) -> Backup | None:
    """Return the last of a VM's complete *backups* that no verification has put in doubt."""
    damage = standing_damage(findings)
    since_damage = findings[findings.index(damage) :] if damage else findings
    outcomes = {one.backup: one.outcome for one in since_damage if one.outcome != "failed"}
    unread = "damaged" if damage else "intact"
    return next((one for one in backups[::-1] if outcomes.get(one.id, unread) == "intact"), None)


def verification_due_at(schedule: Schedule, findings: Sequence[Finding], now: float) -> float:
    """Return the schedule's time whose backup is to be verified next; 0 if none was ever read."""
    damage = standing_damage(findings)
    read = (one for one in findings if one.outcome == ("damaged" if damage else "intact"))
    # The backup's age counts, so that reading an old one by hand postpones nothing.
    times = [at for one in read for at in (one.backup_created_at, one.run_at)]
    covered_at = max((at for at in times if at < now + DAY_SECONDS), default=0.0)
    if not covered_at:
        return 0.0
    days = 1 if damage else PERIOD_DAYS.get(schedule.verify, 1)
    # Two hours more, for a day that daylight saving time has lengthened.
    return core.next_run(schedule, covered_at + (days - 1) * DAY_SECONDS + 7200 * (days > 1))
