"""What verifications and listings say about a VM."""

import json
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from novacron.orchestration.backups import coverage, findings
from novacron.orchestration.backups.records import BackupStatus, Finding, Schedule, Target
from novacron.orchestration.nodes.vm_history.core import KnownVm
from novacron.vm.backups.index import Backup, Index
from novacron.vm.backups.location import Location

DAY = 86400
NOW = 1000 * DAY
NIGHTLY = Schedule(name="n", target="vault", vms=None, at="02:00", time_zone="UTC", since=0)
WEEKLY = NIGHTLY.model_copy(update={"verify": "weekly"})


def backup(day, vm_id="1"):
    return Backup(f"b{day}", vm_id, "db", day * DAY + 7300, {}, "n")


def read(*outcomes, **more):
    """Findings in this order, each from an outcome and the day of its backup."""
    return [
        Finding(
            at=order,
            outcome=outcome,
            backup=backup(day).id,
            backup_created_at=backup(day).created_at,
            **more,
        )
        for order, (outcome, day) in enumerate(outcomes)
    ]


@pytest.mark.parametrize(
    ("outcomes", "good_day"),
    [
        ([], 3),
        ([("failed", 3)], 3),
        ([("damaged", 2)], None),
        ([("intact", 3), ("damaged", 2)], None),
        ([("damaged", 2), ("intact", 1)], 1),
        ([("damaged", 2), ("intact", 2)], 3),
        ([("damaged", 3), ("intact", 4)], 2),
        ([("damaged", 2), *(("failed", day) for day in range(3, 40))], None),
    ],
)
def test_damage_puts_every_backup_in_doubt_until_that_or_a_newer_one_is_read(outcomes, good_day):
    found = findings.merged(read(*outcomes), NOW)
    good = findings.last_good([backup(day) for day in (1, 2, 3)], found)
    assert good == (good_day and backup(good_day))


def test_findings_merge_in_any_order_and_one_from_a_wrong_clock_does_not_stay_the_last():
    first, second = read(("intact", 1), ("damaged", 1))
    ahead = first.model_copy(update={"at": NOW + 400 * DAY, "backup": "other"})
    assert findings.merged([second, ahead, first, second], NOW) == (ahead, first, second)


def test_a_schedules_failed_attempt_counts_only_while_it_will_be_repeated():
    paused = WEEKLY.model_copy(update={"paused": True})
    failed, damaged = read(("failed", 1), schedule="n"), read(("damaged", 1), schedule="n")
    assert findings.failure(failed, {"n": WEEKLY})
    assert findings.failure(read(("failed", 1)), {})
    for schedules in ({}, {"n": NIGHTLY}, {"n": paused}):
        assert findings.failure(failed, schedules) is None
        assert findings.failure(damaged, schedules)


@pytest.mark.parametrize(("verify", "days"), [("daily", 1), ("weekly", 7), ("monthly", 30)])
@pytest.mark.parametrize("start", ["2026-03-25", "2026-10-21", "2026-10-24"])
def test_verifications_keep_their_interval_across_a_clock_change(verify, days, start):
    zone = ZoneInfo("Europe/Berlin")
    schedule = NIGHTLY.model_copy(update={"verify": verify, "at": "04:00", "time_zone": zone.key})
    run = datetime.fromisoformat(f"{start} 04:00").replace(tzinfo=zone)
    found = [Finding(at=0, outcome="intact", backup_created_at=run.timestamp() + 5)]
    due_at = findings.verification_due_at(schedule, found, run.timestamp())
    assert (datetime.fromtimestamp(due_at, zone) - run).days == days


def state(backups, schedule=NIGHTLY, found=(), **status):
    snapshots = [
        {"id": one.id, "tags": one.manifest_tags(), "paths": [one.manifest_file]} for one in backups
    ]
    target = Target(name="vault", location=Location(url="/mnt/vault", password="x"))
    listing = coverage.listing_of(target, Index(json.dumps(snapshots).encode()), None, [], NOW)
    vm, recorded = KnownVm("1", "db", (), "a", "a", {}), BackupStatus(**status)
    return coverage.vm_view(vm, {"n": schedule}, recorded, [(listing, found)], NOW)["state"]


def test_a_vms_state_follows_the_listing_and_not_its_records():
    recorded = {"latest": {"vault": NOW}, "done": {"n": NOW}}
    assert state([backup(999)]) == "ok"
    assert state([backup(999)], errors={"vault": "full"}) == "failed"
    assert state([backup(997)], **recorded) == "overdue"
    assert state([backup(997), backup(1400)]) == "overdue"
    assert state([backup(999, vm_id="of another cluster")], **recorded) == "no backup"


def test_a_verification_that_never_runs_is_overdue():
    backups = [backup(980), backup(999)]
    assert state(backups, WEEKLY) == state(backups, WEEKLY, read(("intact", 980))) == "overdue"
    assert state(backups, WEEKLY, read(("intact", 995))) == "ok"
    # All that `--keep-last 1` leaves, on a node whose release does not verify.
    assert state([backup(999)], WEEKLY) == "overdue"
    just_made, by_hand = backup(999)._replace(created_at=NOW), backup(999)._replace(schedule="")
    assert state([by_hand, just_made], WEEKLY) == "ok"
    assert state([just_made], WEEKLY, read(("intact", 980))) == "overdue"
    assert state(backups, WEEKLY.model_copy(update={"verify_since": NOW - DAY})) == "ok"
