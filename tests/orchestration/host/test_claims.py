"""The table of claims: what keeps data safe, and that the manual and a real node agree with it."""

from types import SimpleNamespace

import pytest
import trio

from bench.harness import ROOT
from novacron.orchestration.host.claim_rules import (
    HOLDERS,
    TASKS,
    Use,
    Verdict,
    keeps_failover,
    reader_of,
    snapshot_name,
    use_of_task,
    verdict,
)
from novacron.orchestration.host.claims import DiskClaims
from novacron.orchestration.host.run_table import RunTable
from novacron.orchestration.storage import temporary_snapshots
from tests.orchestration.host.test_claim_pairs import MEETINGS


def test_the_manual_prints_the_table():
    rows = [["newcomer", *(holder.value for holder in HOLDERS)]]
    rows += [[use.value, *(verdict(use, holder).value for holder in HOLDERS)] for use in Use]
    lines = [f"| {' | '.join(row)} |" for row in rows]
    lines.insert(1, "|---" * len(rows[0]) + "|")
    table = "\n".join(lines)
    assert f"\n\n{table}\n\n" in (ROOT / "docs/reference/disk-claims.md").read_text(), table


@pytest.mark.parametrize("holder", MEETINGS)
def test_the_table_says_what_a_real_node_does(holder):
    held = Use.CHANGE if holder == "move" else Use(holder)
    for meeting in MEETINGS[holder]:
        newcomers, result = meeting.replace("migration", "move").split(": ")
        assert {verdict(Use(name), held) for name in newcomers.split()} == {Verdict(result)}


@pytest.mark.parametrize("task", TASKS)
def test_a_task_runs_beside_neither_a_replica_round_nor_another_task(task):
    assert verdict(task, Use.REPLICA) is Verdict.DISPLACES
    assert {verdict(use, task) for use in (Use.REPLICA, *TASKS)} == {Verdict.WAITS}


@pytest.mark.parametrize(
    ("reader", "name", "task"),
    [
        (Use.ROUND, "site-01234567", Use.BRIEF_TASK),
        (Use.BACKUP, "backup-01234567", Use.BRIEF_TASK),
        (Use.EXPORT, "export-01234567", Use.OVERLAY_TASK),
    ],
)
def test_stored_snapshots_and_tasks_keep_their_claims(reader, name, task):
    assert (snapshot_name(reader, "0123456789"), reader_of(name)) == (name, reader)
    assert {use_of_task(kind.KIND) for kind in temporary_snapshots._TASK_KINDS[reader]} == {task}


@pytest.mark.parametrize(
    ("kind", "wanted", "replicate_seconds", "expected"),
    [
        ("vm.stop", "stopped", 0, True),
        ("site.cleanup", "running", 0, True),
        ("site.cleanup", "stopped", 60, True),
        ("site.cleanup", "stopped", 0, False),
        ("backup.cleanup", "running", 60, True),
        ("vm.clone", "running", 0, True),
        ("vm.snapshot", "stopped", 0, False),
        ("vm.restore", "running", 60, False),
        ("a.new.kind", "running", 60, False),
    ],
)
def test_only_launches_and_changes_of_overlays_keep_failover(
    kind, wanted, replicate_seconds, expected
):
    vm = SimpleNamespace(wanted=wanted, replicate_seconds=replicate_seconds)
    assert keeps_failover(kind, vm) is expected


async def test_a_replica_gets_twice_as_long_until_its_round_completes(autojump_clock):
    async def slow_round(id):
        await trio.sleep(2000)

    slow = SimpleNamespace(wait_round=slow_round)
    claims = DiskClaims(
        None, None, SimpleNamespace(replication=SimpleNamespace(loaded=slow)), RunTable()
    )
    waited = []
    for _ in range(4):
        began = trio.current_time()
        await claims.wait_turn(Use.ROUND, "db")
        waited.append(trio.current_time() - began)
    assert waited == [600, 1200, 2000, 600]
