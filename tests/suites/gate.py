"""Runs what every change must pass: the linters, the provider, installed hosts and the gate's tests."""

from __future__ import annotations

import argparse
import sys

from tests.suites import preparation
from tests.suites.stages import COSTS, JOBS, MAKE, Stages, run_stages
from tests.suites.table import GATE, Table


def plan(stages: Stages) -> None:
    """The order keeps two CPUs busy without starving a test."""
    preparation.install_packages(stages)
    builds = preparation.begin_builds_for_hosts(stages)
    preparation.build_environment(stages)
    stages.run("Linters", *MAKE, "lint")
    preparation.build_provider(stages)
    provider = stages.begin("Checks of the provider", *MAKE, "lint-provider")
    preparation.compile_tests(stages, "quick")
    preparation.compile_tests(stages, GATE)
    stages.finish(provider)
    stages.finish(builds)
    # Each file on the hosts is one sequence that often waits, which leaves room for two workers.
    files = " ".join(Table.read().on_hosts(GATE))
    hosts = stages.begin("Installed hosts", *MAKE, "test-host", COSTS, f"ARGS={files}")
    stages.run("make test", *MAKE, "test", COSTS, "JOBS=2")
    stages.finish(hosts)
    stages.run("Other tests of the gate", *MAKE, "test", COSTS, JOBS, f"SUITE={GATE}")


if __name__ == "__main__":
    argparse.ArgumentParser(prog=".ci/run", description=__doc__).parse_args()
    sys.exit(run_stages(plan))
