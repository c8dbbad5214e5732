"""``python -m tests.model.cluster [--seed N] [--faults N]``: let the hosts of a cluster fail, as root."""

from __future__ import annotations

import argparse
import json
import math
import os
import secrets
import signal
import statistics
import subprocess
import sys
import traceback
from collections import Counter
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from itertools import count, cycle, islice, product
from typing import NamedTuple
from unittest.mock import patch

from novacron.pacing import cluster_size
from tests.model.cluster.link_steps import WEIGHTS, LossSteps, TwoNetworkSteps
from tests.model.cluster.machine import FaultMachine
from tests.model.cluster.plants import PLANTS
from tests.model.cluster.steps import HOSTS, BriefSteps
from tests.model.cluster.whole_steps import TASK_STEPS
from tests.model.cluster.wiring import TwoNetworkSite, WiredSite
from tests.model.examples import run_example
from tests.trials.site import Site, open_site

SEEDS_PER_JOB = 1000
DURING = "faults during a task, each with a fail-over:"
SIZES = ("large", "small")
BY_NETWORKS = {2: (TwoNetworkSite, TwoNetworkSteps), 1: (WiredSite, LossSteps)}


class Share(NamedTuple):
    """What one cluster is like, and how many faults befall it."""

    size: str
    networks: int
    faults: int


def run(
    first_seed: int,
    faults: int,
    only: Collection[str] = (),
    plant: str = "",
    *,
    size: str,
    networks: int = 1,
    whole: bool = True,
) -> None:
    """Without *whole*, the cluster has only the VMs in the shared pool, and the steps of steps.py."""
    print(f"seed {first_seed}, on the path of a {size} cluster, {networks=}", flush=True)
    (kind, steps_type), is_large = (
        BY_NETWORKS[networks] if whole else (Site, BriefSteps),
        size == "large",
    )
    with (
        patch.dict(os.environ, {cluster_size.VARIABLE: str(int(is_large))}),
        open_site(HOSTS, kind, **{"orchestration.fill_to": "0"}) as site,
    ):
        for host in site.hosts if plant else ():
            host.plant = plant
        steps = steps_type(site, only)
        steps.populate(is_large=is_large)
        print("the faults begin", flush=True)  # `python -m bench faults` counts from here.
        for seed in count(first_seed):
            run_example(FaultMachine, steps, seed, faults)
            if steps.done >= faults:
                break
        writes = sum(number for number, _ in site.counters.latest().values())
    print(f"{steps.done} faults and {writes} confirmed writes:", dict(steps.tally))
    print(DURING, json.dumps({task: steps.during[task] for task in TASK_STEPS}))
    if seconds := steps.failover_seconds:
        median = statistics.median(seconds)
        print(f"fail-over: median {median:.1f} s, longest {max(seconds):.1f} s, n={len(seconds)}")


def share_faults(faults: int, jobs: int, size: str | None, networks: int | None) -> list[Share]:
    """Every kind of cluster that the options leave open gets as many faults, and every job too."""
    kinds = list(product([networks] if networks else BY_NETWORKS, [size] if size else SIZES))
    clusters = math.lcm(len(kinds), jobs)
    # The rest of a division goes to different kinds.
    return [
        Share(its_size, its_networks, len(range(at, faults, clusters)))
        for at, (its_networks, its_size) in enumerate(islice(cycle(kinds), min(clusters, faults)))
    ]


def run_jobs(args: argparse.Namespace) -> int:
    """Share the faults among independent clusters, each in a process and with a seed of its own."""
    shares = share_faults(args.faults, args.jobs, args.size, args.networks)

    def run_job(job: int) -> int:
        seed, (size, networks, faults) = args.seed + job * SEEDS_PER_JOB, shares[job]
        options = [f"--seed={seed}", f"--faults={faults}", *(f"--only={one}" for one in args.only)]
        options += [f"--plant={args.plant}"] if args.plant else []
        command = [sys.executable, "-m", "tests.model.cluster", f"--size={size}", *options]
        command.append(f"--networks={networks}")
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process:
            processes.append(process)
            for line in process.stdout:
                print(f"[{seed} {size} {networks}] {line}", end="", flush=True)
                if line.startswith(DURING):
                    counts.append(Counter(json.loads(line.removeprefix(DURING))))
        return process.returncode

    processes: list[subprocess.Popen[str]] = []
    counts: list[Counter[str]] = []
    with ThreadPoolExecutor(args.jobs) as pool:
        try:
            failed = sum(map(bool, pool.map(run_job, range(len(shares)))))
        finally:
            for process in processes:
                process.terminate()
    large = sum(share.faults for share in shares if share.size == "large")
    two = sum(share.faults for share in shares if share.networks == 2)
    passed = (
        f"{args.faults} faults passed, {large} of them on the path of a large cluster, "
        f"and {two} with two networks"
    )
    print(DURING, json.dumps({task: sum(one[task] for one in counts) for task in TASK_STEPS}))
    print(f"FAILED in {failed} of {len(shares)} clusters" if failed else passed)
    return int(failed > 0)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model.cluster", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="default: new")
    parser.add_argument("--faults", type=int, default=200)
    parser.add_argument("--jobs", type=int, default=1, help="clusters that run at once")
    parser.add_argument("--size", choices=SIZES, help="how nodes work; default: half of each")
    parser.add_argument("--networks", type=int, choices=(1, 2), help="default: half of each")
    parser.add_argument("--only", choices=WEIGHTS, action="append", default=[], help="these steps")
    parser.add_argument("--plant", choices=PLANTS, help="put this fault into the nodes")
    args = parser.parse_args()
    if args.only and LossSteps.weights.keys().isdisjoint(args.only):
        if args.networks == 1:
            parser.error("these steps need two networks")
        args.networks = 2
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if args.jobs > 1 or not args.size or not args.networks:
        return run_jobs(args)
    try:
        run(
            args.seed,
            args.faults,
            args.only,
            args.plant or "",
            size=args.size,
            networks=args.networks,
        )
    except Exception:
        options = f"--seed {args.seed} --size {args.size} --networks {args.networks}"
        print(traceback.format_exc(limit=-6), f"FAILED; repeat with {options}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
