"""``python -m tests.model.life [--seed N] [--steps N]``: the lives of VMs at three sites, as root."""

from __future__ import annotations

import argparse
import secrets
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path

from tests.model.life.choices import WEIGHTS, Choices
from tests.model.life.operators import Operator
from tests.model.life.plants import CLIENT_PLANTS, PLANTS
from tests.model.life.stories import STORIES
from tests.model.life.world import World
from tests.waiting import DEADLINE

EPISODE_STEPS = 250
"""Then new sites begin with the next seed, so that a failure is repeated in minutes."""


@contextmanager
def episode(
    seed: int, plant: str = "", patience: float = DEADLINE, *, keeps_going: bool = False
) -> Iterator[Operator]:
    logs = Path(tempfile.mkdtemp(prefix=f"novacron-life-{seed}-"))
    print(f"seed {seed}; after a failure, the logs stay in {logs}", flush=True)
    with ExitStack() as stack:
        if plant in CLIENT_PLANTS:
            stack.enter_context(CLIENT_PLANTS[plant]())
        world = World(stack, logs, "" if plant in CLIENT_PLANTS else plant)
        world.set_up()
        operator = Operator(world, seed, patience, keeps_going=keeps_going)
        operator.compare()
        yield operator
    assert not operator.differences, f"{len(operator.differences)} differences are marked WRONG"
    shutil.rmtree(logs)


def _take_steps(operator: Operator, args: argparse.Namespace, steps: int) -> None:
    for story in args.story:
        STORIES[story](operator)
    choices = Choices(operator, args.only)
    while operator.tally.total() < steps:
        try:
            choices.take_any()
        except Exception:
            if not args.keep_going:
                raise
            operator.report([traceback.format_exc(limit=-3)])


def _run_episode(args: argparse.Namespace, seed: int, steps: int) -> Counter[str] | None:
    """Return the steps that were taken, or None after a failure."""
    try:
        with episode(seed, args.plant, args.patience, keeps_going=args.keep_going) as operator:
            _take_steps(operator, args, steps)
    except Exception:
        print(traceback.format_exc(limit=-6), f"FAILED; repeat with --seed {seed}", flush=True)
        return None
    return operator.tally


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model.life", description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, default=secrets.randbelow(10**9), help="default: new")
    add("--steps", type=int, default=EPISODE_STEPS)
    add("--only", choices=WEIGHTS, action="append", default=[], help="beside create and delete")
    add("--story", choices=STORIES, action="append", default=[], help="begin with these steps")
    add("--plant", choices=PLANTS, default="", help="put this fault into the nodes")
    add("--patience", type=float, default=DEADLINE, help="seconds that a difference may last")
    add("--keep-going", action="store_true", help="fail only at the end of the episode")
    add("--jobs", type=int, default=1, help="episodes at a time; one keeps half a core busy")
    args = parser.parse_args(arguments)
    began, tally = time.monotonic(), Counter[str]()
    done = range(0, args.steps or 1, EPISODE_STEPS)
    lengths = [min(EPISODE_STEPS, args.steps - steps) for steps in done]
    with ExitStack() as stack:
        run = stack.enter_context(ProcessPoolExecutor(args.jobs)).map if args.jobs > 1 else map
        for taken in run(partial(_run_episode, args), count(args.seed), lengths):
            if taken is None:
                return 1
            tally += taken
    seconds = time.monotonic() - began
    print(f"{tally.total()} steps passed in {seconds:.0f} s:", dict(sorted(tally.items())))
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
