"""Faults on fixed seeds, which the gate always runs."""

from __future__ import annotations

import pytest

from tests.simulation import campaign
from tests.simulation.rounds import Plan

pytestmark = pytest.mark.slow

FIXED = [
    Plan(seed=1, faults=10, nodes=3),
    Plan(seed=2, faults=10, nodes=3),
    Plan(seed=3, faults=10, nodes=3),
    Plan(seed=4, faults=10, nodes=5),
    Plan(seed=5, faults=8, nodes=7),
    Plan(seed=6, faults=2, nodes=25),
]
FAILED = [
    Plan(seed=131079624, faults=10, nodes=3),
    Plan(seed=372720519, faults=10, nodes=5),
    Plan(seed=31455714, faults=10, nodes=3),
    Plan(seed=35471238, faults=10, nodes=5),
    Plan(seed=752663092, faults=10, nodes=3),
    Plan(seed=952381209, faults=10, nodes=3),
    Plan(seed=391871369, faults=10, nodes=3),
    Plan(seed=565005077, faults=10, nodes=3),
    Plan(seed=995549812, faults=10, nodes=5),
    Plan(seed=564589680, faults=10, nodes=5),
    Plan(seed=717540648, faults=10, nodes=5),
    Plan(seed=19745853, faults=10, nodes=3),
    Plan(seed=144713539, faults=10, nodes=7),
    Plan(seed=861608509, faults=10, nodes=3),
    Plan(seed=155147945, faults=10, nodes=5),
    Plan(seed=85719174, faults=10, nodes=3),
    Plan(seed=202716401, faults=10, nodes=3),
    Plan(seed=558475283, faults=10, nodes=5),
    Plan(seed=517382786, faults=10, nodes=3),
    Plan(seed=483501431, faults=10, nodes=5),
    Plan(seed=586126699, faults=10, nodes=3),
    Plan(seed=955671757, faults=10, nodes=3),
    Plan(seed=610590183, faults=10, nodes=3),
    Plan(seed=614760944, faults=10, nodes=7),
    Plan(seed=49263235, faults=10, nodes=5),
]
"""Add the plan of each seed that has failed, as its command gives it. A change of the product gives a
seed another story, so also write the order of events down in ``test_findings.py``."""


def check(plan):
    outcome = campaign.run_world(plan)
    assert outcome.violation is None, campaign.describe_failure(plan, outcome.violation)
    assert outcome.faults.total() == plan.faults
    return outcome


def test_a_host_loses_power_and_its_vms_run_again():
    assert check(Plan(seed=1, faults=4, nodes=3, only=("power_cut",))).delays


def test_faults_strike_automatic_migrations_and_others_arrive():
    outcome = check(Plan(seed=1, faults=4, nodes=3, only=("slow_disk", "overload")))
    assert outcome.struck_tasks["automatic migration"]
    assert outcome.counts["automatic_migrations"]


def test_vms_grow_and_guests_eject_devices():
    counts = check(Plan(seed=1, faults=4, nodes=3, only=("lost_answers", "eject"))).counts
    assert counts["growths"]
    assert counts["ejections"]


def test_vms_are_placed_while_a_host_is_unfit():
    counts = check(Plan(seed=1, faults=8, nodes=3, only=("lost_uplink", "create"))).counts
    assert counts["placements"]
    assert counts["sent_beside_unfit_host"]


@pytest.mark.parametrize("plan", FIXED + FAILED, ids=lambda plan: f"{plan.seed}-{plan.nodes}")
def test_the_faults_of_a_seed_violate_no_check(plan):
    check(plan)


def test_the_fixed_seeds_have_fifty_faults():
    assert sum(plan.faults for plan in FIXED) >= 50
