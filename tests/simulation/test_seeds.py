"""Fifty random faults on fixed seeds.

Any change of the product gives a seed another story, so a seed that has failed does not belong here.
Write its order of events down as a scenario, like those of ``test_findings.py``.
"""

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


@pytest.mark.parametrize("plan", FIXED, ids=lambda plan: f"{plan.seed}-{plan.nodes}")
def test_the_faults_of_a_seed_violate_no_check(plan):
    check(plan)


def test_the_fixed_seeds_have_fifty_faults():
    assert sum(plan.faults for plan in FIXED) >= 50
