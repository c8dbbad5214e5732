"""Guest networks: throughput, connections across migrations, and the gateway's fail-over.

Needs root. Throughput is one iperf3 stream between two hosts, with namespaces as guests, because
emulated guests would hide any cost. The network service builds one pair of hosts and loads
anti-spoofing and four firewall rules for 1,000 VMs on each. The other pair has a bare bridge and
VXLAN. Neither encrypts, and neither is the gateway. Each end is pinned to a CPU.

Then a real guest migrates round three nodes, with firewalls that deny by default. It holds eight
TCP connections: to and from another VM, inbound and outbound, each with either end speaking first
after a migration.

- `ratio_to_bare`: median of 100 ratios of adjacent runs; `throughput.ratio_interval_95` bounds it
- `connections_lost`: connections that failed to carry a word each way within 60 s of a migration
- `gap_over_downtime_ms`: median of gap minus downtime; `migration` has the percentiles and the
  worst
- `bare_gap_over_downtime_ms`: the control: the same for this guest between bare QEMUs on one bridge
- `migration.reroute_ms`: the network's share of that: from RESUME until a probe reaches the new tap
- `migration.gap_ms`: longest silence of a published UDP echo, probed every 2 ms
- `migration.downtime_ms`: as for `migrate`
- `gateway_failover_s`: from cutting the power of the gateway's host until the echo answers at the
  outside address; worst of three, one with its node stopped first

Without KVM the gap includes translating the guest's code again.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from typing import Any

from bench.harness import BenchError
from bench.lab.netns import LabError
from novacron.units import MIB

_HEADLINES = (
    "ratio_to_bare",
    "migrations",
    "connections_lost",
    "gap_over_downtime_ms",
    "bare_gap_over_downtime_ms",
    "gateway_failover_s",
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    for name, default, text in (
        ("vms", 1000, "VMs whose rules each host has loaded"),
        ("runs", 100, "pairs of iperf3 runs, one on each path; 0 skips them"),
        ("mib", 128, "MiB that an iperf3 run sends"),
        ("migrations", 50, "live migrations; 0 skips them"),
        ("controls", 8, "migrations of the same guest between bare QEMUs; 0 skips them"),
        ("failovers", 3, "times that the gateway's host is killed; 0 skips them"),
    ):
        parser.add_argument(
            f"--{name}", type=int, default=default, help=f"{text} (default: %(default)s)"
        )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    from bench.network import continuity
    from bench.network.cluster import open_cluster
    from bench.network.control import measure_control
    from bench.network.throughput import measure_throughput

    if not 1 <= args.vms <= 60_000 or args.mib < 1:
        raise BenchError("--vms must be from 1 to 60000, and --mib at least 1")
    if min(args.runs, args.migrations, args.controls, args.failovers) < 0:
        raise BenchError("--runs, --migrations, --controls and --failovers cannot be negative")
    result: dict[str, Any] = dict.fromkeys(_HEADLINES) | {"migrations": 0}
    try:
        if args.runs:
            with tempfile.TemporaryDirectory(prefix="novacron-net-") as directory:
                result |= measure_throughput(Path(directory), args.vms, args.runs, args.mib * MIB)
        if args.migrations and args.controls:
            with tempfile.TemporaryDirectory(prefix="novacron-net-") as directory:
                control = continuity.summarize(measure_control(Path(directory), args.controls))
            result["bare_gap_over_downtime_ms"] = control["gap_over_downtime_ms"]["p50"]
            result["bare_migration"] = control
        if args.migrations or args.failovers:
            with open_cluster(record_vm_events=True) as cluster:
                web, db = continuity.create_guests(cluster)
                if args.migrations:
                    result |= continuity.measure_migrations(cluster, web, db, args.migrations)
                if args.failovers:
                    result |= continuity.measure_failovers(cluster, web, db, args.failovers)
    except (BenchError, LabError) as exc:
        raise BenchError("\n".join([str(exc), *getattr(exc, "__notes__", ())])) from exc
    return result


def as_text(result: dict[str, Any]) -> str:
    lines = []
    if speed := result.get("throughput"):
        lines.append(
            f"throughput: {speed['gbps']:.2f} Gbit/s with the rules of {speed['vms_per_host']} VMs, "
            f"{speed['bare_gbps']:.2f} bare; ratio {result['ratio_to_bare']:.3f}"
        )
    if moves := result.get("migration"):
        lines.append(
            f"{result['migrations']} migrations: {result['connections_lost']} of "
            f"{moves['connections']} connections lost"
        )
        lines += [f"  lost: {name}" for name in moves["lost"]]
        for key, label in (
            ("downtime_ms", "downtime"),
            ("gap_ms", "client's gap"),
            ("gap_over_downtime_ms", "gap over downtime"),
            ("reroute_ms", "of that, until probes reach the new tap"),
        ):
            lines.append(f"  {label}: median {moves[key]['p50']} ms, worst {moves[key]['max']} ms")
    if (bare := result["bare_gap_over_downtime_ms"]) is not None:
        lines.append(f"  gap over downtime with bare QEMUs on one bridge: median {bare} ms")
    if result["gateway_failover_s"] is not None:
        lines.append(f"gateway fail-over: at worst {result['gateway_failover_s']:.1f} s")
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axes = subplots(1, 3, width=11.0, height=2.6)
    if speed := result.get("throughput"):
        axes[0].barh(["NovaCron", "bare"], [speed["gbps"], speed["bare_gbps"]], height=0.6)
    if moves := result.get("migration"):
        medians = [moves[key]["p50"] for key in ("gap_ms", "downtime_ms")]
        axes[1].barh(["client's gap", "downtime"], medians, height=0.6)
    failovers = result.get("gateway_failovers_s", [])
    axes[2].barh([str(number + 1) for number in range(len(failovers))], failovers, height=0.6)
    for axis, label in zip(axes, ("Gbit/s", "ms per migration", "s per fail-over"), strict=True):
        axis.set_xlabel(label)
    save(figure, path, result["environment"])
