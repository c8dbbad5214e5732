"""Runs the linters, the Go checks, the quick tests, those on QEMU 10, the installed hosts, and the slow checks of a change."""

from __future__ import annotations

import argparse
import gc
import os
import signal
import sys
import tempfile
from pathlib import Path

from tests.gate import budget, checks
from tests.gate.base import BASE, COSTS, PARTS, Checkout, Progress
from tests.gate.run import FailedError, Run
from tests.gate.selection import Selection

ROOT = Path(__file__).resolve().parents[2]


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument(
        "--all",
        nargs="*",
        metavar="PART",
        help=f"leave out nothing, and move {BASE} once every check has passed. A PART is "
        f"{', '.join(checks.WHOLE)}, a path of slow tests, or rest for all that has not passed yet",
    )
    parser.add_argument("--list", action="store_true", help="only print what would run, and why")
    return parser


def _for_change(checkout: Checkout, every: list[str]) -> dict[str, str]:
    if (base := checkout.base()) is None:
        print(f"{BASE} names no commit of this history, so every check runs.")
        return dict.fromkeys(every, "no base")
    changed = checkout.changed_since(base)
    gc.disable()  # It would double the time of parsing the checkout.
    print(f"Files changed since {base[:8]}: {len(changed)}.")
    costs = checkout.costs()
    selection = Selection(checkout.root, checkout.files(), changed)
    waited = checkout.commits_since_passed([one for one in every if one not in checks.WHOLE], base)
    chosen, left_out = checks.for_change(selection, costs, waited, checkout.changed_since_parts())
    if left_out:
        print(
            f"Affected files of slow tests that are over the budget: {len(left_out)}, with "
            f"{budget.cost(left_out, costs):.0f} s of CPU. `.ci/run --all` runs them."
        )
    return chosen


def _run(chosen: dict[str, str], progress: Progress | None) -> bool:
    stopped_by = None
    with tempfile.TemporaryDirectory(prefix="novacron-gate-") as scratch:
        run = Run(chosen, Path(scratch), keep_going=progress is not None)
        try:
            run.run()
        except FailedError as error:
            stopped_by = str(error)
        except KeyboardInterrupt:
            stopped_by = "interrupted"
            run.note_failed_stages()
        finally:
            run.stages.end()
        run.read_outcomes()
    run.stages.report()
    failed = set(run.failed)
    if progress:
        progress.record(run.passed, run.failed, run.costs)
        failed |= progress.failed_here() & chosen.keys()
    if failures := sorted(failed) or ([stopped_by] if stopped_by else []):
        print("\n== FAILED:", ", ".join(failures))
    return not failures


def _conclude(progress: Progress, every: list[str], *, passed: bool) -> None:
    if not progress.counts():
        print("The checkout differs from its commit, so this run does not move the base.")
    elif passed and (base := progress.move_base(every)):
        print(f"Every check has passed. {BASE} now names {base[:8]}: commit .ci/.")
    else:
        left = len(set(every) - progress.passed.keys())
        print(f"{left} of {len(every)} checks have not passed yet: .ci/run --all rest")
        print("A check that has failed counts again only after a change.")
        progress.publish_parts(every)
        print(f"{PARTS} and {COSTS} now record those that have: commit both.")


def main() -> int:
    parser = _parser()
    arguments = parser.parse_args()
    checkout = Checkout(ROOT)
    every = checks.all_checks(checkout.files())
    progress = None if arguments.all is None else Progress(checkout)
    if progress is None:
        chosen = _for_change(checkout, every)
    elif not arguments.all:
        chosen = dict.fromkeys(every, "--all")
    else:
        try:
            chosen = checks.of_parts(every, arguments.all, progress.passed)
        except checks.UnknownPartError as error:
            parser.error(str(error))
    print(f"Checks to run: {len(chosen)} of {len(every)}.", flush=True)
    if arguments.list:
        print(*(f"{check}: {reason}" for check, reason in chosen.items()), sep="\n")
        return 0
    os.chdir(ROOT)
    for narrowing in "ARGS", "MAKEFLAGS", "PYTEST_ADDOPTS":
        os.environ.pop(narrowing, None)
    os.environ["CI"] = "true"
    os.environ.setdefault("PYTHON", sys.executable)
    # A shell ignores SIGINT for what it starts in the background, and so would the stages.
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    passed = _run(chosen, progress)
    if progress:
        _conclude(progress, every, passed=passed)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
