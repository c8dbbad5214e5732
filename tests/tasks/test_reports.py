"""Every task has an outcome and a report, whichever release has run it."""

import pytest

from novacron.tasks.kinds_snapshot import SNAPSHOT
from novacron.tasks.record import Task
from novacron.tasks.wording import words_of
from tests.cli.cluster.test_self_test import BOOT, MTU

TRASHED = {"id": "1f0c" * 4, "kind": "vm", "reason": "delete", "vm": "shop_web", "disks": ["root"]}
COPY = {"name": "db", "node": "dr-1", "copied_at": 5.0, "why": "", "seconds": None, "notes": []}


def words(kind, result, state="done"):
    return words_of(Task(kind=kind, subject="web", state=state, result=result).view())


@pytest.mark.parametrize(
    ("check", "outcome"),
    [
        (BOOT, "done"),
        (BOOT | {"status": "left_out"}, "done"),
        (BOOT | {"status": "warning"}, "done with warnings"),
        (BOOT | {"status": "novel"}, "done with warnings"),
        (MTU, "failed"),
    ],
)
def test_a_cluster_test_is_as_good_as_its_worst_check(check, outcome):
    failed = ["network: too small"] if check is MTU else []
    result = {"seconds": 75, "checks": [check, BOOT], "failed": failed, "unproved": ["KVM"]}
    shown = words("cluster.test", result)
    assert shown["outcome"] == outcome
    assert shown["report"]["items"][-1]["text"] == check["summary"]
    assert shown["report"]["remarks"] == [{"title": "This test has not proved", "lines": ["KVM"]}]


@pytest.mark.parametrize(
    ("kind", "result", "outcome", "summary"),
    [
        ("vm.start", {"id": "1", "name": "web"}, "done", ""),
        ("vm.stop", {"warning": "it was powered off"}, "done with warnings", ""),
        ("backup.restore", {"before_start": ["network lan"]}, "done with warnings", ""),
        (
            "vm.migrate",
            {"node": "b", "downtime_seconds": 0.012},
            "done",
            "Downtime: 12 ms. Now on b.",
        ),
        ("vm.grow", {"added_cpus": 1, "failed": ["no memory"]}, "failed", "Added 1 vCPU."),
        (
            "node.undrain",
            {"returned": ["a"], "stayed": ["b: full"]},
            "failed",
            "Migrated back 1 VM: a.",
        ),
        (
            "node.drain",
            {"moved": [*"abcdefg"]},
            "done",
            "Migrated 7 VMs: a, b, c, d, e and 2 more.",
        ),
        (
            "backup.restore_all",
            {"restored": ["a", "b"], "existing": ["c"]},
            "done",
            "2 VMs restored; 1 VM already here.",
        ),
        (
            "site.test",
            {"dry_run": True, "vms": [COPY | {"state": "running"}], "notes": [], "failed": []},
            "done",
            "Dry run: 1 VM would boot.",
        ),
    ],
)
def test_a_result_has_an_outcome_and_a_summary(kind, result, outcome, summary):
    shown = words(kind, result)
    assert (shown["outcome"], shown["report"]["summary"]) == (outcome, summary)


@pytest.mark.parametrize("kind", SNAPSHOT)
def test_a_result_of_another_shape_still_shows_its_failures(kind):
    odd = dict.fromkeys(("vms", "checks", "moves", "nodes", "backup", "trash", "moved"), 7)
    shown = words(kind, odd | {"failed": ["db"]})
    assert (shown["outcome"], shown["report"]["failures"]) == ("failed", ["db"])


def test_a_failed_task_reports_only_what_it_has_put_into_the_trash():
    assert words("vm.delete", {}, "failed")["report"] is None
    shown = words("vm.delete", {"trash": [TRASHED | {"expires_at": 9.0}]}, "failed")
    [item] = shown["report"]["items"]
    assert (shown["outcome"], item["time"]) == ("failed", 9.0)
    assert item["remedy"] == "undo with `novacron trash restore 1f0c1f0c --name web`"


def test_a_check_with_an_unknown_status_is_counted_and_placed_as_a_warning():
    checks = [BOOT | {"status": "novel"}, BOOT | {"status": "left_out"}, BOOT]
    report = words("cluster.test", {"seconds": 2, "checks": checks, "failed": []})["report"]
    assert report["summary"] == "0 failed, 1 warning, 1 left out, 1 ok, in 2.0 s."
    assert [one["status"] for one in report["items"]] == ["ok", "left out", "warning"]


def test_a_report_repeats_neither_a_label_nor_a_note():
    assert words("vm.migrate", {"warning": "warning: slow"})["report"]["warnings"] == ["slow"]
    result = {"restored": [], "existing": [], "notes": ["no pool"], "warning": "no pool"}
    report = words("backup.restore_all", result)["report"]
    assert (report["warnings"], report["remarks"]) == (["no pool"], [])
