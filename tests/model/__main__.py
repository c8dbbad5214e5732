"""``python -m tests.model [--seed N] [--steps N]``: run the state machine, as root.

Exit status: 0 passed, 1 failed, 77 this host cannot give it namespaces or loop devices.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

from guest import qemu10
from novacron.cli.sizes import parse_size
from tests.integration import fork_server
from tests.model.machine import run_episode
from tests.model.mounts import mount_firmware, mount_tmpfs
from tests.model.nodes import Cluster
from tests.model.plants import PLANTS
from tests.model.sizes import LARGEST_BYTES
from tests.model.steps import Steps
from tests.model.stories import backup_tour, growth_tour
from tests.model.tour import large_tour

UNAVAILABLE = 77
_CLONE_NEWNS, _CLONE_NEWNET, _PR_SET_CHILD_SUBREAPER = 0x20000, 0x40000000, 36


def isolate(root: Path) -> None:
    """Mounts of its own below *root*, and a network with loopback alone. Raises where that is forbidden."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(_CLONE_NEWNS | _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    # Launchers outlive their nodes; as children of this process they count towards its CPU time.
    libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.environ["no_proxy"] = "127.0.0.1"
    mount_tmpfs(root)
    (root / "storage").mkdir()
    mount_firmware(root)


def run(cluster: Cluster, args: argparse.Namespace) -> tuple[Steps, bool]:
    if args.lvm:
        cluster.connect_san(args.largest)
    cluster.form()
    if args.lvm:
        cluster.add_san()
    if args.ceph:
        cluster.add_ceph()
    steps = Steps(cluster, args.verbose, args.largest)
    for seed in count(args.seed):
        try:
            if args.backups:
                backup_tour(steps, Random(seed))
            elif args.growth:
                growth_tour(steps, Random(seed))
            elif args.tour:
                large_tour(steps, Random(seed), args.steps)
            else:
                run_episode(steps, seed, args.steps)
        except (Exception, KeyboardInterrupt) as exc:
            for node in cluster.nodes.values():
                print(f"--- the log of {node.name} ends with\n{node.log_end()}")
                for log in node.data.glob("vm/run/*/qemu.log"):
                    print(f"--- QEMU of {log.parent.name}\n{log.read_text()[-1000:]}")
            print("--- the steps of this episode", *steps.history, sep="\n")
            print(traceback.format_exc(limit=-3))
            how = "FAILED" if isinstance(exc, Exception) else "INTERRUPTED"
            print(f"{how} at step {steps.done}; repeat this episode with --seed {seed}")
            return steps, False
        print(f"seed {seed} passed, {steps.done} steps so far", flush=True)
        if steps.done >= args.steps:
            break
    return steps, True


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="default: new")
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument(
        "--largest", type=parse_size, default=LARGEST_BYTES, help="size of a disk; default: 8T"
    )
    parser.add_argument("--qemu10", action="store_true", help="use Debian 13's QEMU")
    parser.add_argument("--plant", choices=PLANTS, help="put this fault into the nodes")
    parser.add_argument("--ceph", action="store_true", help="add a pool in Ceph")
    parser.add_argument("--lvm", action="store_true", help="add a pool in a shared volume group")
    parser.add_argument("--backups", action="store_true", help="only back up, restore and delete")
    parser.add_argument("--growth", action="store_true", help="only grow a VM, and then copy it")
    parser.add_argument("--tour", action="store_true", help="only the tour of large disks")
    parser.add_argument("--verbose", action="store_true", help="print each step")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)
    if args.qemu10:
        os.environ.update(qemu10.environment())
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="model-") as directory:
        try:
            try:
                isolate(Path(directory))
            except (OSError, subprocess.CalledProcessError) as exc:
                print(f"cannot have a mount and a network namespace with overlayfs: {exc}")
                return UNAVAILABLE
            print(f"seed {args.seed} on QEMU {qemu10.major_version()}", flush=True)
            cluster = Cluster(Path(directory), args.plant)
            try:
                steps, passed = run(cluster, args)
            except pytest.skip.Exception as exc:
                print(exc)
                return UNAVAILABLE
            finally:
                cluster.close()
        finally:
            subprocess.run(["umount", "--lazy", directory], capture_output=True)
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    for kind in sorted({kind for kind, _ in steps.tally}):
        counts = sorted((one, n) for (of, one), n in steps.tally.items() if of == kind)
        print(f"{kind:32}", ", ".join(f"{n} {outcome}" for outcome, n in counts))
    print(steps.counts)
    seconds, cpu_seconds = time.monotonic() - began, sum(os.times()[:4]) + fork_server.cpu_seconds()
    print(f"{steps.done} steps in {seconds:.0f} s and {cpu_seconds:.0f} s of CPU")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
