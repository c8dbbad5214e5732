"""``python -m tests.model.cluster [--seed N] [--faults N]``: let the hosts of a cluster fail, as root."""

from __future__ import annotations

import argparse
import secrets
import signal
import statistics
import sys
import traceback
from itertools import count

from tests.model.cluster.machine import FaultMachine
from tests.model.cluster.steps import HOSTS, WEIGHTS, Steps
from tests.model.examples import run_example
from tests.trials.site import open_site


def run(first_seed: int, faults: int, only: list[str]) -> None:
    print(f"seed {first_seed}", flush=True)
    with open_site(HOSTS, **{"orchestration.fill_to": "0"}) as site:
        steps = Steps(site, only)
        steps.populate()
        for seed in count(first_seed):
            run_example(FaultMachine, steps, seed, faults)
            if steps.done >= faults:
                break
        writes = sum(number for number, _ in site.counters.latest().values())
    print(f"{steps.done} faults and {writes} confirmed writes:", dict(steps.tally))
    if seconds := steps.failover_seconds:
        median = statistics.median(seconds)
        print(f"fail-over: median {median:.1f} s, longest {max(seconds):.1f} s, n={len(seconds)}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model.cluster", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="default: new")
    parser.add_argument("--faults", type=int, default=200)
    parser.add_argument("--only", choices=WEIGHTS, action="append", default=[], help="these steps")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run(args.seed, args.faults, args.only)
    except Exception:
        print(traceback.format_exc(limit=-4), f"FAILED; repeat with --seed {args.seed}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
