"""Runs of the cluster's state machine. Most of the time is waiting."""

from __future__ import annotations

import secrets
from collections import Counter
from itertools import product

import pytest

from tests.lab.privilege import needs_lab
from tests.model.cluster.__main__ import SIZES, run, share_faults
from tests.model.cluster.link_steps import CUTS
from tests.sampling import soak_only

pytestmark = [needs_lab, pytest.mark.slow]


def test_a_short_seeded_run_has_one_writer_and_loses_no_vm() -> None:
    """On this seed a VM fails over. The trials cover the path of a small cluster."""
    run(first_seed=1, faults=1, only=["lose_host"], size="large", whole=False)


@pytest.mark.parametrize("jobs", range(1, 7))
def test_each_size_gets_as_many_faults_with_one_network_as_with_two(jobs: int) -> None:
    faults = Counter[tuple[str, int]]()
    for share in share_faults(200, jobs, None, None):
        faults[share.size, share.networks] += share.faults
    assert faults == dict.fromkeys(product(SIZES, (1, 2)), 50)


@soak_only
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("part", range(4))
def test_a_long_run_on_a_fresh_seed_has_one_writer_and_loses_no_vm(part: int) -> None:
    run(
        first_seed=secrets.randbelow(10**9), faults=50, size=SIZES[part % 2], networks=1 + part // 2
    )


@soak_only
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("plant", "step", "symptom"),
    [
        ("no_watchdog", "lose_host", "two writers"),
        ("empty_rounds", "lose_host", "lost write: mail"),
        ("schedule_stays_behind", "lose_host", "in vain for the schedule's backups"),
        ("etcd_on_one_network", "cut_network", "frozen by the launcher"),
        ("unreported_paths", "cut_link", "in vain for the alert NovaCronNetworkDown"),
        ("vms_stay_cut_off", "lose_storage", "in vain for all machines to run on"),
        ("restart_for_a_link", "lose_guest_link", "restarted that could have migrated"),
        ("no_recovery_time", "all_lose_guest_link", "wrong moves"),
    ],
)
def test_a_planted_fault_is_found(plant: str, step: str, symptom: str) -> None:
    networks = 2 if step in CUTS else 1
    with pytest.raises(AssertionError, match=symptom):
        run(
            secrets.randbelow(10**9),
            faults=40,
            only=[step],
            plant=plant,
            size="large",
            networks=networks,
        )
