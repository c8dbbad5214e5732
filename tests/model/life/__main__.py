"""``python -m tests.model.life [--seed N] [--steps N]``: the lives of VMs at three sites, as root."""

from __future__ import annotations

import argparse
import secrets
import shutil
import signal
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

from tests.model.life.choices import WEIGHTS, Choices
from tests.model.life.operators import Operator
from tests.model.life.plants import PLANTS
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
        world = World(stack, logs, plant)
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
    args = parser.parse_args(arguments)
    tally: Counter[str] = Counter()
    for seed in count(args.seed):
        try:
            with episode(seed, args.plant, args.patience, keeps_going=args.keep_going) as operator:
                _take_steps(operator, args, min(EPISODE_STEPS, args.steps - tally.total()))
        except Exception:
            print(traceback.format_exc(limit=-6), f"FAILED; repeat with --seed {seed}")
            return 1
        tally += operator.tally
        if tally.total() >= args.steps:
            break
    print(f"{tally.total()} steps passed:", dict(sorted(tally.items())))
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
