"""Runs of the model of two sites."""

from __future__ import annotations

import secrets

import pytest

from tests.lab.privilege import needs_lab
from tests.model.sites.__main__ import run
from tests.sampling import soak_only

pytestmark = [needs_lab, pytest.mark.slow]


@pytest.mark.timeout(3600)
def test_two_sites_pass_a_switch_and_a_cut_link() -> None:
    """On this seed the switch meets no fault, and the cut is short."""
    run(34, 2, only=("switch", "cut_link"), is_tiny=True)


@soak_only
@pytest.mark.timeout(4 * 3600)
def test_two_sites_pass_a_hundred_faults_and_switches_on_a_fresh_seed() -> None:
    run(secrets.randbelow(10**9), 100)


@soak_only
@pytest.mark.timeout(4 * 3600)
def test_two_sites_pass_fifty_steps_with_backups_ceph_and_tpms() -> None:
    run(secrets.randbelow(10**9), 50, is_full=True)
