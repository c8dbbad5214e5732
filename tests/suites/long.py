"""`make test-long`: the ordinary tests that the gate has no time for, and QEMU 10."""

from __future__ import annotations

import sys

from tests.suites import preparation
from tests.suites.stages import COSTS, JOBS, MAKE, PYTHON, Stages, run_stages
from tests.suites.table import LONG, Table


def plan(stages: Stages) -> None:
    preparation.install_packages(stages)
    builds = preparation.begin_builds_for_hosts(stages, "previous", in_idle_time=True)
    preparation.build_environment(stages)
    preparation.unpack_lab_kernel(stages)
    preparation.build_provider(stages)
    preparation.compile_tests(stages, LONG)
    stages.run("Disks and migration on QEMU 10", *MAKE, "test-qemu10", COSTS, JOBS)
    stages.run("Tests of the long set", *MAKE, "test", COSTS, JOBS, f"SUITE={LONG}")
    if stages.finish(builds):
        stages.run("Wheel of the hosts", PYTHON, "-m", "tests.host.builds", "wheel", "client")
    files = " ".join(Table.read().on_hosts(LONG))
    stages.run("Installed hosts", *MAKE, "test-host", COSTS, f"ARGS={files}")


if __name__ == "__main__":
    sys.exit(run_stages(plan))
