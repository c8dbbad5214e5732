"""Compare this checkout's boot, command and API speed with another commit's in one run."""

from __future__ import annotations

import argparse
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from bench import plotting
from bench.api.calls import CONCURRENCY, NO_RATE_LIMIT, Load, build_version_load
from bench.boot.processes import time_vm_list
from bench.harness import ROOT, BenchError, print_progress, run_interleaved
from bench.nodes.node import BootedNode

_WARM_UP_RUNS = 2


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "checkout",
        type=Path,
        help="a built checkout of the other commit; it runs with this environment's libraries",
    )
    parser.add_argument(
        "--runs", type=int, default=40, help="boots and commands per checkout (default: 40)"
    )
    parser.add_argument("--rounds", type=int, default=11, help="REST and gRPC rounds (default: 11)")
    parser.add_argument("--calls", type=int, default=3000, help="calls per round (default: 3000)")


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if not (args.checkout / "novacron/boot/__main__.py").is_file():
        raise BenchError(f"{args.checkout} is not a checkout of NovaCron")
    if min(args.runs, args.rounds) < 1 or args.calls < CONCURRENCY:
        raise BenchError(
            f"--runs and --rounds must be at least 1 and --calls at least {CONCURRENCY}"
        )
    checkouts = {"this": ROOT, "other": args.checkout.resolve()}
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as work, ExitStack() as stack:
        boot = partial(_boot_checkout, Path(work), checkouts)
        print_progress("boots\n")
        seconds: dict[str, list[float]] = {side: [] for side in checkouts}

        def time_boot(side: str) -> None:
            with boot(side) as node:
                node.stop()
            seconds[side].append(node.seconds)

        run_interleaved([partial(time_boot, side) for side in checkouts], args.runs, _WARM_UP_RUNS)
        figures = {
            "boot_p50_ms": {
                side: 1000 * median(seconds[side][_WARM_UP_RUNS:]) for side in checkouts
            }
        }
        nodes = {side: stack.enter_context(boot(side)) for side in checkouts}
        print_progress("commands\n")
        figures["vm_list_cpu_ms"] = _time_commands(nodes, checkouts, args.runs)
        for protocol in ("rest", "grpc"):
            print_progress(f"{protocol}\n")
            loads: dict[str, Load] = {
                side: build_version_load(protocol, node, args.calls)[0]
                for side, node in nodes.items()
            }
            run_interleaved([load.run for load in loads.values()], args.rounds, warm_up=1)
            for key in ("calls_per_second", "cpu_us_per_call"):
                figures[f"{protocol}_{key}"] = {
                    side: load.medians()[key] for side, load in loads.items()
                }
        for node in nodes.values():
            node.stop()
    return {"runs": args.runs, "rounds": args.rounds, "figures": _with_ratios(figures)}


def _boot_checkout(work: Path, checkouts: dict[str, Path], side: str) -> BootedNode:
    (work / side).mkdir(exist_ok=True)
    return BootedNode(work / side / "data", *NO_RATE_LIMIT, checkout=checkouts[side])


def _time_commands(
    nodes: dict[str, BootedNode], checkouts: dict[str, Path], runs: int
) -> dict[str, float]:
    """Return the median CPU milliseconds of each checkout's ``vm list``."""
    cpu: dict[str, list[float]] = {side: [] for side in nodes}

    def time_command(side: str) -> None:
        cpu[side].append(time_vm_list(nodes[side], checkouts[side]))

    run_interleaved([partial(time_command, side) for side in nodes], runs, _WARM_UP_RUNS)
    return {side: 1000 * median(cpu[side][_WARM_UP_RUNS:]) for side in nodes}


def _with_ratios(figures: dict[str, dict[str, float]]) -> dict[str, dict[str, float]]:
    return {
        name: {side: round(value, 1) for side, value in sides.items()}
        | {"ratio": round(sides["this"] / sides["other"], 3)}
        for name, sides in figures.items()
    }


def as_text(result: dict[str, Any]) -> str:
    lines = [f"{'':24}{'this':>10}{'other':>10}{'ratio':>8}"]
    lines += [
        f"{name:24}{one['this']:>10}{one['other']:>10}{one['ratio']:>8}"
        for name, one in result["figures"].items()
    ]
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    figure, axes = plotting.subplots(1, 1, width=7, height=3)
    axes.barh(list(result["figures"]), [one["ratio"] for one in result["figures"].values()])
    axes.set_xlabel("this checkout / the other")
    plotting.save(figure, path, result["environment"])
