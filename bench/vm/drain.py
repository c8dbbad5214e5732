"""A drain of ten running guests, compared with the same migrations one after another."""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness import BenchError, Figures, print_progress
from bench.vm.migration.hosts import Hosts, open_hosts
from bench.vm.migration.node_vm import NodeVm, run_task
from novacron.units import MIB

METHODS = ("drain", "serial")
FULL_SHARE = 0.8
"""A resource that is this busy throughout the drain is what limits it."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    for flag, default, unit, text in (
        ("--runs", 3, "N", "of each method"),
        ("--guests", 10, "N", "VMs to migrate"),
        ("--memory", 256, "MIB", "of each guest"),
        ("--filled", 100, "MIB", "memory that each guest fills"),
    ):
        text += " (default: %(default)s)"
        parser.add_argument(flag, type=int, default=default, metavar=unit, help=text)
    text = "link rates; 0 is uncapped (default: 0 1)"
    parser.add_argument(
        "--links", type=float, nargs="+", default=[0.0, 1.0], metavar="GBPS", help=text
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if min(args.runs, args.guests) < 1:
        raise BenchError("--runs and --guests must be at least 1")
    with open_hosts({"vm.cpu_overcommit": "1000"}) as hosts:
        vms = []
        for number in range(args.guests):
            spec = {"name": f"web-{number}", "memory_bytes": args.memory * MIB, "disk_bytes": MIB}
            # Placement would otherwise spread them over both nodes.
            vms.append(vm := NodeVm(hosts, spec | {"near": ["web-0"] if number else []}))
            vm.wait_booted()
            vm.run_workload(f"fill {args.filled}")
        cells = [_measure_link(hosts, vms, gbps, args.runs) for gbps in args.links]
        for vm in vms:
            if not (answer := vm.run_workload("check")).startswith("good"):
                raise BenchError(f"a guest has lost memory: {answer}")
    sizes = {"guests": args.guests, "memory_mib": args.memory, "filled_mib": args.filled}
    return {"cells": cells, "runs": args.runs, **sizes}


def _measure_link(hosts: Hosts, vms: Sequence[NodeVm], gbps: float, runs: int) -> dict[str, Any]:
    hosts.cap_link(gbps)
    samples: dict[str, list[Figures]] = {method: [] for method in METHODS}
    for run in range(runs):
        # So that each method gets both directions.
        for method in METHODS[:: -1 if run % 2 else 1]:
            samples[method].append(figures := _move_all(hosts, vms, method, gbps))
            print_progress(f"{_link_name(gbps)}, {method}: {figures['seconds']:.1f} s\n")
    medians = {
        method: {key: round(median(one[key] for one in found), 3) for key in found[0]}
        for method, found in samples.items()
    }
    drain = medians["drain"]
    shares = {"the CPUs": drain["cpu_share"], "the link": drain["link_share"]}
    busiest = max(shares, key=shares.__getitem__)
    return {
        "link_gbps": gbps,
        "drain_to_serial": round(drain["seconds"] / medians["serial"]["seconds"], 3),
        "limited_by": busiest if shares[busiest] >= FULL_SHARE else "neither CPUs nor link",
        **medians,
        "samples": samples,
    }


def _move_all(hosts: Hosts, vms: Sequence[NodeVm], method: str, gbps: float) -> Figures:
    source, destination = vms[0].source, vms[0].destination
    link_bytes, idle_seconds, began = hosts.link_bytes(), _idle_seconds(), time.monotonic()
    if method == "drain":
        run_task(source, "node/drain", {})
    else:
        for name in (f"web-{number}" for number in range(len(vms))):
            run_task(source, f"vms/{name}/migrate", {"to": destination.peer})
    seconds = time.monotonic() - began
    idle_share = (_idle_seconds() - idle_seconds) / seconds / (os.cpu_count() or 1)
    link_bits = 8 * (hosts.link_bytes() - link_bytes)
    source.request("node/uncordon", {})
    for vm in vms:
        vm.side = 1 - vm.side
        vm.run_shell("true")
    return {
        "seconds": seconds,
        "cpu_share": 1 - idle_share,
        "link_share": link_bits / seconds / (gbps * 1e9) if gbps else 0.0,
    }


def _idle_seconds() -> float:
    """Of all CPUs, including the time that they waited for disks."""
    idle, waiting = Path("/proc/stat").read_text().split(maxsplit=6)[4:6]
    return (int(idle) + int(waiting)) / os.sysconf("SC_CLK_TCK")


def _link_name(gbps: float) -> str:
    return f"{gbps:g} Gbit/s" if gbps else "uncapped"


def as_text(result: dict[str, Any]) -> str:
    return "\n".join(
        f"{_link_name(cell['link_gbps'])}: a drain of {result['guests']} guests takes "
        f"{cell['drain']['seconds']:.1f} s, {cell['drain_to_serial']:.2f} of one after another; "
        f"CPUs {cell['drain']['cpu_share']:.0%} busy, limited by {cell['limited_by']}"
        for cell in result["cells"]
    )


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axis = subplots(1, 1, width=7.0, height=3.0)
    bars = {
        f"{_link_name(cell['link_gbps'])}, {method}": cell[method]["seconds"]
        for cell in result["cells"]
        for method in METHODS
    }
    axis.barh(list(bars), list(bars.values()), height=0.6)
    axis.set_xlabel("seconds")
    save(figure, path, result["environment"])
