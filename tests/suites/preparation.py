"""What the sets install and build first, so that no test does it under load and against its timeout."""

from __future__ import annotations

import sys

from tests.suites.stages import MAKE, PYTHON, Stage, Stages

# With those that build the hosts, so that no stage in the background needs apt.
PACKAGES = (
    *("mmdebstrap:mmdebstrap", "systemd-nspawn:systemd-container", "mkfs.xfs:xfsprogs"),
    *("dh:debhelper", "/usr/bin/g++:build-essential"),
)
# Linux shares the CPU between sessions first, and each stage has its own.
NICE = "sh", "-c", 'echo 19 >/proc/self/autogroup; exec nice -n 19 "$@"', "sh"


def install_packages(stages: Stages) -> None:
    stages.prepare("Debian packages", "tests/install-packages", *PACKAGES)


def begin_builds_for_hosts(stages: Stages, *more: str, in_idle_time: bool = False) -> Stage:
    """Call it before `build_environment`, which writes among the sources that these copy.

    If a build fails, the tests of the hosts meet the same failure and report it.
    """
    build = sys.executable, "-m", "tests.host.builds", "package", "root", *more
    return stages.begin("Package and root of the hosts", *(NICE if in_idle_time else ()), *build)


def build_environment(stages: Stages) -> None:
    stages.prepare("Environment, locked tools, C extension", *MAKE, "develop")


def build_provider(stages: Stages) -> None:
    stages.prepare("OpenTofu provider", *MAKE, "provider", "PLATFORMS=host")


def unpack_lab_kernel(stages: Stages) -> None:
    stages.prepare("Lab kernel", *MAKE, "lab")


def compile_tests(stages: Stages, suite: str) -> None:
    """Once for all workers, which would compile the same files at the same time."""
    # What cannot be collected fails, with its error, in the stage that runs it.
    line = f'PYTHONDONTWRITEBYTECODE= {PYTHON} -m pytest --collect-only -q "$0" | tail -n 1'
    stages.run(f"Compiling the {suite} suite", "sh", "-c", line, f"--suite={suite}")
