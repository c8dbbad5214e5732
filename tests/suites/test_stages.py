"""A set fails if any of its stages does."""

import subprocess
import sys

from tests.suites.table import ROOT


def run(*steps):
    plan = f"lambda stages: [{', '.join(f'stages.{step}' for step in steps)}]"
    program = f"from tests.suites.stages import run_stages; raise SystemExit(run_stages({plan}))"
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    times = done.stdout.partition("wall s\n")[2].partition("The whole machine")[0]
    return done.returncode, [line.split()[2] for line in times.splitlines()[:-1]]


def test_the_time_of_each_stage_is_printed():
    assert run("run('one', 'true')", "finish(stages.begin('two', 'true'))") == (0, ["one", "two"])


def test_a_failed_stage_fails_the_set_after_the_others_have_run():
    assert run("finish(stages.begin('one', 'false'))", "run('two', 'true')") == (1, ["one", "two"])


def test_a_failed_preparation_ends_the_set_and_what_runs_beside_it():
    steps = "begin('one', 'sleep', '1000')", "prepare('two', 'false')", "run('three', 'true')"
    assert run(*steps) == (1, ["one", "two"])
