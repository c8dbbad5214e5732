"""What becomes of a VM, given what its host has lost and what the others have shown."""

from __future__ import annotations

import pytest

from novacron.orchestration.availability.outages.core import (
    CHECK_SECONDS,
    FRESH_SECONDS,
    MAX_WITNESSES,
    MIGRATION_ATTEMPTS,
    TUNNELS,
    Finding,
    Outage,
    Resource,
    VmFacts,
    decide,
    judge_tunnels,
)

POOL, BRIDGE = Resource("pool", "fast"), Resource("bridge", "br0")
LOST, WORKS = Finding("lost", "it does not respond"), Finding("works")
NOW = 20


def outage(*, seconds=NOW, elsewhere=WORKS, here=LOST):
    found = Outage(here, NOW - seconds)
    for now in range(NOW - seconds, NOW + 1, int(CHECK_SECONDS)):
        found.note_failure(here, now)
        found.note_evidence("b", elsewhere, now, now)
    return found


def action(outages, **facts):
    decision = decide(VmFacts(**{"needs": [POOL, BRIDGE]} | facts), outages, NOW)
    return decision and decision.action


@pytest.mark.parametrize(
    ("outages", "expected"),
    [
        ({}, None),
        ({POOL: outage(seconds=15)}, None),
        ({TUNNELS: outage(), Resource("pool", "other"): outage()}, None),
        ({POOL: outage()}, "restart"),
        ({BRIDGE: outage()}, "migrate"),
        ({POOL: outage(), BRIDGE: outage()}, "restart"),
        ({POOL: outage(elsewhere=LOST)}, "stay"),
        ({BRIDGE: outage(elsewhere=Finding("unknown"))}, "stay"),
        # A migration would hang on the pool.
        ({POOL: outage(seconds=5), BRIDGE: outage()}, "stay"),
        ({POOL: outage(elsewhere=LOST), BRIDGE: outage()}, "stay"),
        ({POOL: outage(), BRIDGE: outage(elsewhere=LOST)}, "restart"),
    ],
)
def test_the_action_follows_from_what_is_lost_and_where(outages, expected):
    assert action(outages) == expected


def test_the_next_host_need_not_have_what_no_host_has():
    outages = {POOL: outage(), BRIDGE: outage(elsewhere=LOST)}
    assert decide(VmFacts([POOL, BRIDGE]), outages, NOW).causes == [POOL]


@pytest.mark.parametrize("resource", [POOL, BRIDGE])
@pytest.mark.parametrize("facts", [{"fails_over": False}, {"hindrance": "a task is running"}])
def test_a_vm_without_fail_over_or_with_a_hindrance_stays(resource, facts):
    assert action({resource: outage()}, **facts) == "stay"


def test_a_vm_that_cannot_migrate_restarts_unless_that_would_lose_writes():
    outages, failed = {BRIDGE: outage()}, {"failed_migrations": MIGRATION_ATTEMPTS}
    assert action(outages, failed_migrations=MIGRATION_ATTEMPTS - 1) == "migrate"
    assert action(outages, **failed) == "restart"
    assert action(outages, **failed, why_no_restart="replica") == "migrate"
    assert action(outages, why_no_migration="cancelled") == "stay"
    assert action({POOL: outage()}, why_no_restart="replica") == "stay"


def test_a_missing_mount_moves_only_the_vms_that_cannot_start():
    outages = {POOL: outage(here=Finding("unusable", "it is not mounted"))}
    assert action(outages) is None
    assert action(outages, is_running=False) == "restart"


def test_a_stall_of_the_node_does_not_make_an_outage_last():
    found = Outage(LOST, 0)
    found.note_failure(LOST, 600)
    assert not found.has_lasted


def test_evidence_expires():
    found = outage()
    assert found.is_only_here(NOW + FRESH_SECONDS)
    assert not found.is_only_here(NOW + FRESH_SECONDS + 1)
    assert not found.works_on("b", NOW + FRESH_SECONDS + 1)


def test_a_large_cluster_is_sampled_and_the_best_witness_is_kept():
    chosen = outage().choose_witnesses([*map(str, range(98)), "b"])
    assert (len(set(chosen)), chosen[0]) == (MAX_WITNESSES, "b")


@pytest.mark.parametrize(
    ("first_up", "reachable", "state"),
    [(0, 0, "unknown"), (0, 2, "lost"), (1, 2, "works"), (1, 4, "lost"), (98, 99, "works")],
)
def test_tunnels_work_on_the_larger_side_of_a_split(first_up, reachable, state):
    assert judge_tunnels(first_up, reachable).state == state


@pytest.mark.parametrize("has_recovered", [False, True])
def test_the_proof_is_complete_by_the_time_that_was_foreseen(has_recovered):
    found = Outage(LOST, 0)
    assert found.proof_time(0) is None
    found.note_evidence("b", Finding("works", has_recovered=has_recovered), 0, 0)
    now, foreseen = 0, found.proof_time(0)
    while not found.is_only_here(now):
        now += CHECK_SECONDS
        found.note_evidence("b", WORKS, now, now)
    assert now <= foreseen <= now + FRESH_SECONDS
