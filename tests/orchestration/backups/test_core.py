"""Calendars and retention."""

from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from novacron.orchestration.backups import core
from novacron.orchestration.backups.records import Schedule
from novacron.vm.backups.index import Backup


def schedule(**more):
    return Schedule(
        **{
            "name": "nightly",
            "target": "vault",
            "vms": None,
            "at": "02:30",
            "time_zone": "Europe/Berlin",
            "since": 0,
        }
        | more
    )


def at(text):
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Santiago", "Australia/Lord_Howe"])
@pytest.mark.parametrize("time", ["00:00", "01:45", "02:00", "02:30", "23:30"])
def test_each_day_of_a_year_has_exactly_one_run(zone, time):
    one, now = (
        schedule(at=time, time_zone=zone),
        datetime(2027, 1, 1, tzinfo=ZoneInfo(zone)).timestamp() - 1,
    )
    for day in range(365):
        before, now = now, core.next_run(one, now)
        assert datetime.fromtimestamp(now, ZoneInfo(zone)).date() == date(2027, 1, 1) + timedelta(
            day
        )
        assert core.latest_run(one, now) == core.latest_run(one, now + 7200) == now
        assert core.latest_run(one, now - 1) <= before


def test_skipped_and_repeated_times_and_weekdays():
    assert core.next_run(schedule(), at("2027-03-28 00:00Z")) == at("2027-03-28 03:30+02:00")
    assert core.next_run(schedule(), at("2027-10-31 00:00Z")) == at("2027-10-31 02:30+02:00")
    assert core.next_run(schedule(days=["sat"]), at("2027-01-03 00:00Z")) == at("2027-01-09 01:30Z")


def test_retention_counts_periods_with_a_backup_and_spares_those_of_others():
    days = [date(2026, 11, 20) + timedelta(number) for number in range(48)]
    backups = [
        Backup(f"{day:%m-%d}", "1", "db", at(f"{day} 00:30+01:00"), {}, "nightly") for day in days
    ]
    others = [
        backups[0]._replace(id="by hand", schedule=""),
        backups[0]._replace(id="other", schedule="x"),
    ]

    def kept(**rules):
        expired = core.expired(schedule(**rules), others + backups)
        assert all(one not in expired for one in others)
        return [one.id for one in backups if one not in expired]

    assert len(kept()) == 48
    assert kept(keep_last=1) == ["01-06"]
    assert kept(keep_daily=2, keep_weekly=3) == ["12-27", "01-03", "01-05", "01-06"]
    assert kept(keep_monthly=9) == ["11-30", "12-31", "01-06"]


def test_a_time_includes_its_whole_second():
    old, new = Backup("a", "1", "web", 10.7, {}), Backup("b", "1", "web", 20, {})
    assert core.up_to([old, new], 10) == [old]
