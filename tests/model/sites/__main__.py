"""``python -m tests.model.sites [--seed N] [--steps N]``: faults and switches between two sites, as root."""

from __future__ import annotations

import argparse
import json
import os
import secrets
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Collection
from contextlib import ExitStack
from pathlib import Path

from tests.model.sites.steps import WEIGHTS, Steps
from tests.model.sites.world import World


def run(
    seed: int,
    count: int,
    only: Collection[str] = (),
    *,
    is_full: bool = False,
    is_tiny: bool = False,
) -> None:
    """A tiny world has one node at each site, and only the VM in a local pool."""
    logs = Path(tempfile.mkdtemp(prefix=f"novacron-sites-{seed}-"))
    print(f"seed {seed}; after a failure, the logs stay in {logs}", flush=True)
    with ExitStack() as stack:
        world = World(stack, seed, logs, is_full=is_full, is_tiny=is_tiny)
        steps = Steps(world, seed, only)
        try:
            steps.set_up()
            while steps.done < count:
                steps.take_any()
        except Exception:
            (logs / "nodes.json").write_text(json.dumps(world.describe(), indent=1))
            raise
    shutil.rmtree(logs)
    writes = sum(len(boot.stamps) for vm in world.vms for boot in vm.boots)
    print(f"{count} steps passed, with {writes} writes and {world.oracle.checks} disks compared:")
    print(dict(sorted(steps.tally.items())))
    if is_full:
        print(f"{world.oracle.tpm_checks} boots found the right word in their TPM")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model.sites", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="default: new")
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--only", choices=WEIGHTS, action="append", default=[], help="these steps")
    parser.add_argument("--full", action="store_true", help="with backups, Ceph and TPMs")
    parser.add_argument(
        "--size", choices=("large", "small"), default="small", help="how nodes work"
    )
    args = parser.parse_args()
    os.environ["NOVACRON_LARGE_CLUSTER"] = str(int(args.size == "large"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run(args.seed, args.steps, args.only, is_full=args.full)
    except Exception:
        print(traceback.format_exc(limit=-6), f"FAILED; repeat with --seed {args.seed}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
