"""``python -m tests.integrations.opentofu.pairs [--pairs N] [--seed N]``, as root."""

from __future__ import annotations

import argparse
import secrets
import signal
import sys
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from bench import programs
from bench.tofu import build_provider
from tests.integrations.opentofu.pairs.chain import PAIRS, Chain
from tests.integrations.opentofu.pairs.checks import ViolationError
from tests.integrations.opentofu.pairs.world import World, running_world, say

_OUTCOMES = "applied", "refused", "violated"


class Run:
    def __init__(self, world: World, *, keeps_going: bool) -> None:
        self._world, self._keeps_going = world, keeps_going
        self._counting = threading.Lock()
        self.is_over = False
        self.pairs = 0
        self.tally: Counter[tuple[str, str]] = Counter()
        self.failures: list[str] = []

    def take_chain(self, seed: int, pairs: int) -> None:
        if self.is_over:
            return
        chain = Chain(self._world, seed)
        try:
            chain.run(pairs)
        except Exception as error:
            self.is_over |= not self._keeps_going
            if isinstance(error, ViolationError):
                what, details = " ".join(error.args), "\n".join(error.__notes__)
            else:
                what, details = f"{error!r:.200}", traceback.format_exc()
            failure = f"FAILED at pair {chain.pairs} of --seed {seed} --pairs {pairs}: {what}"
            self.failures.append(failure)
            say(failure, details)
        else:
            say(f"seed {seed}: {chain.pairs} pairs passed")
        with self._counting:
            self.pairs += chain.pairs
            self.tally += chain.tally

    def report(self) -> None:
        say(f"{'pairs with':32}" + "".join(f"{outcome:>10}" for outcome in _OUTCOMES))
        for kind in sorted({kind for kind, _ in self.tally}):
            say(f"{kind:32}" + "".join(f"{self.tally[kind, end]:10}" for end in _OUTCOMES))
        say(*self.failures, f"{self.pairs} pairs, {len(self.failures)} chains failed")


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    add = parser.add_argument
    add("--pairs", type=int, default=PAIRS, help=f"in chains of {PAIRS}, each with the next seed")
    add("--seed", type=int, default=secrets.randbelow(10**6), help="default: new")
    add("--jobs", type=int, default=1, help="chains at a time, in the one cluster")
    add("--keep-going", action="store_true", help="after a failure, continue with the next chain")
    args = parser.parse_args(arguments)
    say(f"seed {args.seed}")
    build_provider()
    programs.tofu()  # Its installation needs a way out, which the cluster's network lacks.
    began = time.monotonic()
    lengths = [min(PAIRS, args.pairs - done) for done in range(0, args.pairs, PAIRS)]
    with running_world(args.jobs) as world, ThreadPoolExecutor(args.jobs) as pool:
        run = Run(world, keeps_going=args.keep_going)
        try:
            list(pool.map(run.take_chain, count(args.seed), lengths))
        finally:
            run.is_over = True
    run.report()
    say(f"seed {args.seed} took {time.monotonic() - began:.0f} s")
    return 1 if run.failures else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
