"""When a schedule is due, which backups it keeps, and which backup a request means. Pure."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from datetime import datetime, time, timedelta
from typing import Final, get_args
from zoneinfo import ZoneInfo

from novacron.orchestration.backups.records import Schedule, may_cover
from novacron.orchestration.backups.requests import Weekday
from novacron.tasks.references import may_be_id
from novacron.vm.backups.index import Backup

WEEKDAYS: Final = get_args(Weekday)
MIN_ID_PREFIX: Final = 8


def _run_times(schedule: Schedule, around: float, step_days: int) -> Iterator[float]:
    """Yield one time per calendar day, whatever daylight saving time does to that day.

    A time that occurs twice means the first; one that is skipped comes as much later.
    """
    zone = ZoneInfo(schedule.time_zone)
    today = datetime.fromtimestamp(around, zone).date()
    for offset in itertools.count(-step_days, step_days):
        day = today + timedelta(offset)
        if not schedule.days or WEEKDAYS[day.weekday()] in schedule.days:
            yield datetime.combine(day, time.fromisoformat(schedule.at), zone).timestamp()


def next_run(schedule: Schedule, after: float) -> float:
    return next(at for at in _run_times(schedule, after, 1) if at > after)


def latest_run(schedule: Schedule, now: float) -> float:
    return next(at for at in _run_times(schedule, now, -1) if at <= now)


def retention_rules(schedule: Schedule) -> list[tuple[int, str]]:
    """Return how many periods each rule keeps, and the date format that tells them apart."""
    rules = (
        (schedule.keep_last, "%F %T.%f%z"),
        (schedule.keep_daily, "%F"),
        (schedule.keep_weekly, "%G-%V"),
        (schedule.keep_monthly, "%Y-%m"),
    )
    return [rule for rule in rules if rule[0]]


def expired(schedule: Schedule, backups: Sequence[Backup]) -> list[Backup]:
    """Return those of one VM's backups, oldest first, that *schedule* made and no longer keeps.

    Only periods with a backup count, so nothing expires while backups fail.
    """
    zone, rules = ZoneInfo(schedule.time_zone), retention_rules(schedule)
    own = [one for one in backups if one.schedule == schedule.name]
    if schedule.by_members:
        # An administrator's schedule may have had its name.
        own = [one for one in own if one.by_members and may_cover(schedule.name, one.vm_name)]
        # So may a schedule of an earlier project.
        own = [one for one in own if not one.is_unowned]
    kept: set[str] = set()
    for count, period in rules:
        last = {format(datetime.fromtimestamp(one.created_at, zone), period): one.id for one in own}
        kept.update(list(last.values())[-count:])
    return [one for one in own if rules and one.id not in kept]


def may_be_backup_id(text: str) -> bool:
    """Return whether *text* may select a backup by its own id or its VM's, as db and db01 do not."""
    return len(text) >= MIN_ID_PREFIX and may_be_id(text)


def with_id(backups: Sequence[Backup], prefix: str) -> list[Backup]:
    is_id = len(prefix) >= MIN_ID_PREFIX
    return [one for one in backups if is_id and one.id.startswith(prefix.lower())]


def up_to(backups: Sequence[Backup], at: float | None) -> list[Backup]:
    """Return the backups up to *at*, to the second, as lists show their times."""
    return [one for one in backups if at is None or int(one.created_at) <= at]
