"""``python -m tests.simulation``, as a person or a script runs it."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sampling import EVERY
from tests.simulation import campaign

ROOT = Path(__file__).parents[2]


def simulate(*options, allocator="pymalloc"):
    command = [sys.executable, "-m", "tests.simulation", *options]
    environment = os.environ | {"PYTHONMALLOC": allocator}
    return subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )


@pytest.mark.slow
def test_a_seed_gives_the_same_trace_in_another_process_with_another_heap():
    faults = 4 if EVERY else 2

    def run(allocator):
        done = simulate(
            "--seed=1", f"--faults={faults}", "--nodes=3", "--json", allocator=allocator
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    first, again = run("pymalloc"), run("malloc")
    assert (first["faults"], first["violations"]) == (faults, 0)
    assert first["cpu_seconds"] > 0
    assert {"automatic_migrations", "growths", "ejections"} <= first.keys()
    assert first["trace_digest"] == again["trace_digest"]


@pytest.mark.slow
def test_a_violation_has_a_short_story_and_a_command_that_repeats_it():
    done = simulate("--seed=1", "--nodes=3", "--only=isolate", "--plant=no_watchdog", "--json")
    result = json.loads(done.stdout)
    [failure] = result["failures"]
    assert (done.returncode, result["violations"], failure["check"]) == (1, 1, "two writers")
    assert any("is cut off from the other nodes" in line for line in failure["story"])
    assert len(failure["story"]) <= 40
    repeated = simulate(*failure["repeat"].split()[3:])
    assert repeated.returncode == 1
    assert f"Seed {failure['seed']}," in repeated.stdout
    assert "\n".join(failure["story"]) in repeated.stdout


def test_each_world_of_a_run_can_be_planned_alone_and_all_sizes_occur():
    plans = campaign.plan_worlds(seed=1, faults=1995)
    assert sum(plan.faults for plan in plans) == 1995
    assert {plan.nodes for plan in plans} == {3, 5, 7, 25}
    assert all(campaign.plan_worlds(plan.seed, plan.faults) == [plan] for plan in plans)
