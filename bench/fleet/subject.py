"""Benchmark a large cluster: 50 real nodes, and one real node under the load of 100 hosts.

The part `nodes` measures what an idle node and a create cost; each node needs about 120 MiB of
memory. The part `load` times the list of all VMs, and the fail-over of one host's. The part
`recovery` starves the real nodes of CPU time through a cgroup, for which it needs root. The
part `power-cut` runs only if named, and checks that no VM fails over when all hosts start together.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from typing import Any

from bench.fleet.cpu_limit import CpuLimit
from bench.fleet.load import FleetPlan, measure_load, measure_power_cut
from bench.fleet.real_nodes import measure_nodes
from bench.fleet.recovery import measure_recovery
from bench.harness import BenchError
from bench.nodes.loopback_cluster import NODE_COUNT
from bench.processes import find_program

FIELDS = {
    "idle_cpu_50_to_3": "CPU time of an idle node, large / small cluster",
    "idle_percent": "that node, in percent of a core",
    "create_cpu_50_to_3": "CPU time of a create, large / small cluster",
    "list_10000_ms": "a repeated list of all VMs, none changed, until its last byte",
    "failover_100_vms_decided_s": "from the end of a lease until its VMs have a new owner",
    "recovered_s": "from the end of a starved minute until all leases hold and a create succeeds",
}
PARTS = ("nodes", "load", "recovery")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--part", choices=(*PARTS, "power-cut"), help="measure only this part")
    parser.add_argument("--nodes", type=int, default=50, help="real nodes (default: 50)")
    parser.add_argument("--hosts", type=int, default=100, help="hosts of the load (default: 100)")
    parser.add_argument("--vms", type=int, default=10_000, help="their VMs (default: 10000)")
    parser.add_argument(
        "--failover-hosts",
        type=int,
        metavar="HOSTS",
        help="peers whose VMs have fail-over (default: one for each run)",
    )
    parser.add_argument(
        "--at-once",
        action="store_true",
        help="start each peer without waiting for the previous one's lease",
    )
    parser.add_argument("--runs", type=int, default=3, help="samples of each figure (default: 3)")
    parser.add_argument(
        "--window",
        type=float,
        default=15.0,
        metavar="SECONDS",
        help="length of an idle sample; one of creates, and the starvation, have four (default: 15, a node's period of reports)",
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.nodes <= NODE_COUNT or args.runs < 1 or args.window <= 0:
        raise BenchError(f"--nodes must exceed {NODE_COUNT}, and --runs and --window 0")
    parts = [args.part] if args.part else PARTS
    failover_hosts = args.runs if args.failover_hosts is None else args.failover_hosts
    if "load" in parts and not args.runs <= failover_hosts <= args.hosts - NODE_COUNT:
        raise BenchError(
            f"--failover-hosts must be from --runs to --hosts less {NODE_COUNT} voters"
        )
    if "power-cut" in parts and args.hosts <= NODE_COUNT:
        raise BenchError(f"--hosts must be more than the {NODE_COUNT} voters")
    if {"load", "power-cut"}.intersection(parts) and (
        args.vms < args.hosts or args.vms % args.hosts
    ):
        raise BenchError("--vms must be a multiple of --hosts")
    find_program("etcd", "etcd-server")
    result: dict[str, Any] = {"runs": args.runs}
    with tempfile.TemporaryDirectory(prefix="novacron-fleet-") as work:
        Path(work).chmod(0o755)
        if "nodes" in parts:
            result |= measure_nodes(Path(work), args.nodes, args.runs, args.window)
        if "load" in parts:
            fleet = FleetPlan(args.hosts, args.vms, failover_hosts, args.at_once)
            result |= measure_load(Path(work) / "load", fleet, args.runs, args.window)
            result["load"] |= {"failover_hosts": failover_hosts, "at_once": args.at_once}
        if "power-cut" in parts:
            result |= measure_power_cut(Path(work), args.hosts, args.vms, 3 * args.window)
        if "recovery" in parts:
            result |= _measure_recovery(Path(work) / "starved", args)
    return result


def _measure_recovery(root: Path, args: argparse.Namespace) -> dict[str, Any]:
    try:
        limit = CpuLimit()
    except BenchError as exc:
        if args.part:
            raise
        return {"recovered_s": None, "recovery": {"not_measured": str(exc)}}
    return measure_recovery(root, limit, args.nodes, args.runs, args.window)


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{name:<28}{result[name]!s:>8}  {text}" for name, text in FIELDS.items() if name in result
    ]
    for part in ("real", "load", "recovery", "power_cut"):
        details = result.get(part, {})
        lines += [""] if details else []
        lines += [f"{name:<28}{one!s:>8}" for name, one in details.items() if name != "samples"]
    return "\n".join([*lines, "", f"medians of {result['runs']}"])


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    names = [name for name in FIELDS if name in result]
    if not names:
        raise BenchError("this part has no figure to plot")
    figure, axes = subplots(len(names), 1, width=7.0, height=0.8 * len(names) + 0.4)
    for name, axis in zip(names, axes, strict=True):
        axis.barh([name], [result[name] or 0], height=0.6)
    save(figure, path, result["environment"])
