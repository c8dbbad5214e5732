"""Runs of the model of a VM's life."""

from __future__ import annotations

import pytest

from tests.lab.privilege import needs_lab
from tests.model.life.__main__ import episode, main
from tests.model.life.model import HOSTS
from tests.model.life.plants import PLANTS
from tests.model.life.stories import STORIES
from tests.sampling import soak_only

pytestmark = [needs_lab, pytest.mark.slow]

FOUND_BY = {
    "prefix_before_name": ("names", "vm show"),
    "audit_without_vm": ("names", "audit log"),
    "inherited_shares": ("new_team", "project list.*blog_gold"),
    "inherited_tasks": ("new_team", "task list of blog"),
    "own_ancestor": ("backups", "backup list db"),
    "backups_stay_behind": ("backups", "backup list shop_db"),
    "restores_away_vm": ("successor", "restore --all: unexpected"),
    "protection_stays_behind": ("successor", "sent: missing"),
    "unconfirmed_copies": ("lost_site", "held: missing"),
    "namesakes_block_promotion": ("lost_site", "site promote: refused"),
    "promotes_deleted_vm": ("lost_site", r"site promote: expected \[web"),
    "third_site_promotes": ("lost_site", r"site promote: expected \[\]"),
    "counted_twice": ("lost_host", "nodes: unexpected"),
    "repeated_takeover_alert": ("lost_host", "alerts: unexpected"),
    "undo_strips_vm": ("undo", "settings of sql: missing .'on_node_loss', 'restart'"),
    "silent_project_move": ("tag_of_project", "the output named: missing .*site_copy"),
    "file_opens_port": ("printed_file", "its port is open"),
    "restore_takes_protected_disk": ("protected_disk", "not refused.*is protected"),
    "restart_stops_first": ("advised_restart", "refusal of vm.restart, by its dry run: missing"),
    "inherited_backups": ("later_team", "backup list for blog: unexpected"),
    "revived_schedules": ("restored_records", "backup schedule: unexpected.*False"),
    "silent_on_target": ("restored_records", "lacks: missing 'vault'"),
}


def test_three_sites_equal_the_model_after_each_step_of_one_life(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(HOSTS, "main", HOSTS["main"][:1])  # This life passes at the other two.
    with episode(seed=1) as operator:
        STORIES["backups"](operator)


@soak_only
def test_three_sites_equal_the_model_in_all_stories() -> None:
    assert main(["--steps=0", *(f"--story={story}" for story in STORIES)]) == 0


@soak_only
@pytest.mark.timeout(4 * 3600)
def test_three_sites_equal_the_model_for_2000_steps_on_a_fresh_seed() -> None:
    assert main(["--steps=2000", "--jobs=2"]) == 0


@soak_only
@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_fault_is_found(plant: str) -> None:
    story, symptom = FOUND_BY[plant]
    with episode(1, plant, patience=20) as operator, pytest.raises(AssertionError, match=symptom):
        STORIES[story](operator)
