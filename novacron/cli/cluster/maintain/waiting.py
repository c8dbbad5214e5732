"""Prints a run's progress, and repeats a check until its obstacle has gone."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable

from novacron.cli.client_errors import NodeDeniedError
from novacron.cli.cluster.maintain.errors import MaintenanceConflictError, describe_error
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.result import is_quiet, prints_json
from novacron.cli.output.tables import cell
from novacron.errors import ApiError

POLL_SECONDS = 2.0

Check = Callable[[], str]


def say(args: argparse.Namespace, text: str) -> None:
    """Print a line of progress; with --json, standard output is left to the result."""
    if not is_quiet(args):
        print(cell(text), file=sys.stderr if prints_json(args) else sys.stdout, flush=True)


def obstacle_of(check: Check) -> str:
    """Run *check*. A failed request is an obstacle too, unless waiting cannot help."""
    try:
        return check()
    except (NodeDeniedError, MaintenanceConflictError):
        raise
    except ApiError as error:
        # The host, or the node that relays to it, is down or starting.
        return describe_error(error)


def wait_for(
    args: argparse.Namespace,
    check: Check,
    seconds: float,
    is_hopeless: Callable[[], bool] = lambda: False,
) -> str:
    """Repeat *check* until it finds no obstacle; return the last one if the wait ends before."""
    deadline = time.monotonic() + min(seconds, args.timeout)
    with ProgressDisplay(silent=is_quiet(args)) as display:
        while True:
            why = obstacle_of(check)
            if not why or time.monotonic() >= deadline or is_hopeless():
                return why
            display.show(f"waiting: {why}")
            time.sleep(POLL_SECONDS)
