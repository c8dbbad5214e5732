"""Runs the checks of a release that have not run at this commit yet, and lists what has not passed."""

from __future__ import annotations

import argparse
import os
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from tests.suites import preparation
from tests.suites.results import Results
from tests.suites.stages import MAKE, PYTHON, Stages, run_stages
from tests.suites.table import HOSTS, ROOT, Table

PARTS = "lab", "models", "trials", "matrix", "soak", "benches"
_, MODELS, _, MATRIX, SOAK, _ = PARTS

_CAN_RUN_LARGER = re.compile(r'tests\.sampling|import sampling|simulation\.waits|"KILLS"')
_IN_KERNEL = "tests/lab/guest/"
_OWN_TARGETS = {
    "tests/lab/nfs/story.py": ["test-nfs"],
    "tests/lab/san/story.py": ["test-san"],
    # It is one long test, and a kernel that prints nothing for minutes counts as hung.
    f"{_IN_KERNEL}networks_on_nodes.py": ["test-lab", f"ARGS={_IN_KERNEL}networks_on_nodes.py -s"],
}


@dataclass(frozen=True)
class Check:
    part: str
    name: str
    command: Sequence[str]

    def is_chosen_by(self, word: str) -> bool:
        return word == self.part or f"{self.name}/".startswith(f"{word.rstrip('/')}/")


PROGRAMS = (
    Check(MODELS, "simulated-plants", (*MAKE, "simulate", "ARGS=--plants")),
    Check(
        MODELS,
        "opentofu-pairs",
        (PYTHON, "-m", "tests.integrations.opentofu.pairs", "--pairs=300", "--jobs=2"),
    ),
    Check(SOAK, "simulated-faults", (*MAKE, "simulate", "ARGS=--faults 2000")),
    Check(SOAK, "native", (*MAKE, "native-test", "fuzz")),
    Check(SOAK, "restarts-and-kills", (PYTHON, "-m", "tests.guest.soak")),
)


def all_checks(table: Table) -> list[Check]:
    files = [
        Check(part, file, _command(part, file))
        for file in table.files()
        if (part := _part_of(file, table))
    ]
    return sorted([*files, *PROGRAMS], key=lambda check: PARTS.index(check.part))


def _part_of(file: str, table: Table) -> str | None:
    """A file of an earlier set runs again if it can do so on another Debian, or larger."""
    if part := table.release_part_of(file):
        return part
    if file.startswith(HOSTS):
        return MATRIX
    if _CAN_RUN_LARGER.search((table.root / file).read_text()):
        return MODELS if file.startswith("tests/model/") else SOAK
    return None


def _command(part: str, file: str) -> Sequence[str]:
    if file in _OWN_TARGETS:
        return *MAKE, *_OWN_TARGETS[file]
    if file.startswith(_IN_KERNEL):
        return *MAKE, "test-lab", f"ARGS={file}"
    if part == MATRIX:
        return *MAKE, "test-matrix", f"ARGS={file}"
    # A model's runs are independent, whereas the tests of a trial may build on each other.
    jobs = os.cpu_count() if part == MODELS else 0
    return "env", "KILLS=50", *MAKE, "test", f"ARGS={file}", f"JOBS={jobs}"


def run_checks(stages: Stages, checks: Sequence[Check], results: Results) -> None:
    for check in checks:
        results.record(check.name, passed=stages.run(check.name, *check.command))


def _run(checks: Sequence[Check], results: Results) -> int:
    def plan(stages: Stages) -> None:
        preparation.install_packages(stages)
        preparation.build_environment(stages)
        preparation.unpack_lab_kernel(stages)
        preparation.build_provider(stages)
        run_checks(stages, checks, results)

    return run_stages(plan)


def report(checks: Sequence[Check], results: Results) -> None:
    left = [check for check in checks if not results.passed.get(check.name)]
    print(
        f"\n{len(checks) - len(left)} of {len(checks)} checks have passed at {results.commit:.9}."
    )
    for check in left:
        verdict = "FAILED" if check.name in results.passed else "not run"
        print(f"{verdict:8} {check.part:8} {check.name}")
    if not results.count():
        print("The checkout differs from its commit, so no result is recorded.")


def main() -> int:
    parser = argparse.ArgumentParser(prog="make test-release", description=__doc__)
    parser.add_argument(
        "parts",
        nargs="*",
        metavar="PART",
        help=f"{', '.join(PARTS)}, a check, or a folder of tests",
    )
    parser.add_argument("--list", action="store_true", help="run nothing")
    arguments = parser.parse_args()
    checks, results = all_checks(Table.read()), Results(ROOT)
    words = arguments.parts or PARTS
    for word in words:
        if not any(check.is_chosen_by(word) for check in checks):
            parser.error(f"there is no part {word}: name {', '.join(PARTS)}, or a check of --list")
    chosen = [check for check in checks if any(map(check.is_chosen_by, words))]
    if arguments.list:
        report(chosen, results)
        return 0
    # A check that has failed does not pass by being run again.
    due = [check for check in chosen if check.name not in results.passed]
    status = _run(due, results) if due else 0
    report(checks, results)
    return status or int(any(results.passed.get(check.name) is False for check in chosen))


if __name__ == "__main__":
    sys.exit(main())
