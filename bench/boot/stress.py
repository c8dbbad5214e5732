"""Boot engine overhead, measured with far more no-op components than a node has."""

from __future__ import annotations

import argparse
import random
from pathlib import Path
from typing import Any

from bench.boot.graphs import Graph, Node
from bench.harness import BenchError, percentile, print_progress, run_worker
from novacron.boot.report import PHASES

SIZES = (100, 1_000, 10_000)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--repeat", type=int, default=5, help="runs of each size, a fresh process each (default: 5)"
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.repeat < 1:
        raise BenchError("--repeat must be at least 1")
    return {"repeat": args.repeat, "sizes": [_measure_size(size, args.repeat) for size in SIZES]}


def no_op_graph(components: int, seed: int = 1) -> Graph:
    """Build a graph of no-op components in four phases, each with up to two dependencies."""
    source = random.Random(seed)
    nodes: list[Node] = []
    per_phase = -(-components // len(PHASES))
    for index in range(components):
        first = index // per_phase * per_phase
        count = min(index - first, source.randint(0, 2))
        requires = {f"c{source.randrange(first, index):05d}" for _ in range(count)}
        phase = PHASES[index // per_phase]
        nodes.append(Node(f"c{index:05d}", phase, 0.0, tuple(sorted(requires))))
    return Graph(f"{components} no-ops", tuple(nodes))


def _measure_size(size: int, repeat: int) -> dict[str, Any]:
    print_progress(f"{size} ")
    graph = no_op_graph(size).as_json()
    request = {"graph": graph, "schedule": "dataflow", "max_concurrency": 64}
    found = []
    for _ in range(repeat):
        found.append(run_worker("bench.boot.engine", request, timeout=300))
        print_progress(".")
    print_progress("\n")

    def median(name: str) -> float:
        return percentile([run[name] for run in found], 0.5)

    return {
        "components": size,
        "start_us_per_component": round(median("start") / size * 1e6, 2),
        "stop_us_per_component": round(median("stop") / size * 1e6, 2),
        "peak_mib": round(median("peak_mib"), 1),
        # Memory before the first component was created: the interpreter and Trio.
        "baseline_mib": round(median("baseline_mib"), 1),
    }


def as_text(result: dict[str, Any]) -> str:
    lines = [f"{'components':>10} {'start':>14} {'stop':>14} {'peak':>10} {'before':>10}"]
    lines += [
        f"{row['components']:>10} {row['start_us_per_component']:>11.1f} us "
        f"{row['stop_us_per_component']:>11.1f} us {row['peak_mib']:>6.1f} MiB "
        f"{row['baseline_mib']:>6.1f} MiB"
        for row in result["sizes"]
    ]
    return "\n".join([*lines, "", "per component; dataflow, 64 at once, median"])


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    rows = result["sizes"]
    figure, (left, right) = subplots(1, 2, width=9.0, height=3.6)
    sizes = [row["components"] for row in rows]
    for name, colour in (("start", "#2f6fab"), ("stop", "#d9822b")):
        values = [row[f"{name}_us_per_component"] for row in rows]
        left.plot(sizes, values, marker="o", color=colour, label=name)
    left.set_xscale("log")
    left.set_ylim(bottom=0)
    left.set_xlabel("components")
    left.set_ylabel("microseconds per component")
    left.legend(frameon=False)
    right.plot(sizes, [row["peak_mib"] for row in rows], marker="o", color="#1b7f4b")
    right.set_xscale("log")
    right.set_ylim(bottom=0)
    right.set_xlabel("components")
    right.set_ylabel("peak MiB of the process")
    save(figure, path, result["environment"])
