"""Runs of the cluster's state machine. Most of the time is waiting."""

from __future__ import annotations

import secrets

import pytest

from tests.lab.privilege import needs_lab
from tests.model.cluster.__main__ import run
from tests.sampling import soak_only

pytestmark = [needs_lab, pytest.mark.slow]


def test_a_short_seeded_run_has_one_writer_and_loses_no_vm() -> None:
    run(first_seed=1, faults=3, whole=False)


@soak_only
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("part", range(4))
def test_a_long_run_on_a_fresh_seed_has_one_writer_and_loses_no_vm(part: int) -> None:
    run(first_seed=secrets.randbelow(10**9), faults=50)


@soak_only
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("plant", "symptom"),
    [
        ("no_watchdog", "two writers"),
        ("empty_rounds", "lost write: mail"),
        ("schedule_stays_behind", "in vain for the schedule's backups"),
    ],
)
def test_a_planted_fault_is_found(plant: str, symptom: str) -> None:
    with pytest.raises(AssertionError, match=symptom):
        run(secrets.randbelow(10**9), faults=40, only=["lose_host"], plant=plant)
