"""Compare the CPU time of a fault in tests.simulation with that of one in tests.model.cluster.

The two take turns, without warm-up, and each round has a seed of its own. The time is that of all
their processes, including etcd, QEMU and its guests. The simulation is charged for its imports and
for booting its nodes; forming the real cluster is left out. `ratio` is simulated / real.

It needs root. A real fault takes about half a minute, and its cost depends much on its kind.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness import ROOT, BenchError, print_progress, python_command, run_interleaved
from bench.nodes.loopback_cluster import tree_cpu_seconds
from bench.processes import MeasuredProcess

SIMULATION, MODEL = "tests.simulation", "tests.model.cluster"
FORMED = "the faults begin"
KINDS = "simulated", "real"
_SETUP_SECONDS, _FAULT_SECONDS, _CLEANUP_SECONDS = 900.0, 600.0, 120.0


class Sample(NamedTuple):
    faults: int
    cpu_seconds: float
    uncharged_cpu_seconds: float = 0.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--runs", type=int, default=2, help="rounds (default: 2)")
    add("--simulated", type=int, default=250, help="simulated faults per round (default: 250)")
    add("--real", type=int, default=10, help="real faults per round (default: 10)")
    add("--seed", type=int, help="of the first round (default: a new one)")
    add(
        "--nodes", type=int, help="of the simulated clusters (default: 3 to 25; the real one has 4)"
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if min(args.runs, args.simulated, args.real) < 1:
        raise BenchError("--runs, --simulated and --real must be at least 1")
    seed = secrets.randbelow(10**8) if args.seed is None else args.seed
    simulated: list[Sample] = []
    real: list[Sample] = []
    turns = [
        lambda: simulated.append(_simulate(seed + len(simulated), args.simulated, args.nodes)),
        lambda: real.append(_strike(seed + len(real), args.real, networks=1 + len(real) % 2)),
    ]
    run_interleaved(turns, args.runs, 0, lambda done, total: print_progress(f"{done} of {total}\n"))
    found = {"simulated": _summarize(simulated), "real": _summarize(real)}
    ratio = found["simulated"]["cpu_s_per_fault"] / found["real"]["cpu_s_per_fault"]
    return {"seed": seed, "runs": args.runs, "nodes": args.nodes, **found, "ratio": round(ratio, 4)}


@contextlib.contextmanager
def _running(module: str, *options: str) -> Iterator[MeasuredProcess]:
    command = python_command("-m", "bench.faults.reaper", *python_command("-m", module, *options))
    with MeasuredProcess(command, prefix=["env", "-C", str(ROOT)]) as process:
        try:
            yield process
        finally:
            process.stop(_CLEANUP_SECONDS)  # A kill would leave the cluster's hosts running.


def _finish(process: MeasuredProcess, faults: int, summary: str) -> Sample:
    """Wait for the run, and read the number of its faults with the pattern *summary*."""
    if not process.wait_exited(_SETUP_SECONDS + faults * _FAULT_SECONDS):
        raise BenchError(f"{' '.join(process.argv)} does not end:\n{process.output()[-2000:]}")
    result = process.wait(0)
    if (counted := re.search(summary, result.output, re.MULTILINE)) is None:
        raise BenchError(
            f"{' '.join(process.argv)} has counted no faults:\n{result.output[-2000:]}"
        )
    return Sample(int(counted[1]), result.cpu_seconds)


def _simulate(seed: int, faults: int, nodes: int | None) -> Sample:
    options = [f"--seed={seed}", f"--faults={faults}", *([f"--nodes={nodes}"] if nodes else [])]
    with _running(SIMULATION, *options, "--json") as process:
        return _finish(process, faults, r'^  "faults": (\d+)')


def _strike(seed: int, faults: int, networks: int) -> Sample:
    options = f"--seed={seed}", f"--faults={faults}", "--size=small", f"--networks={networks}"
    with _running(MODEL, *options) as process:
        process.wait_output(FORMED, _SETUP_SECONDS)
        forming = tree_cpu_seconds(process.pid)
        whole = _finish(process, faults, r"^(\d+) faults and ")
    return Sample(whole.faults, whole.cpu_seconds - forming, forming)


def _summarize(samples: list[Sample]) -> dict[str, Any]:
    faults, seconds, uncharged = map(sum, zip(*samples, strict=True))
    return {
        "faults": faults,
        "cpu_s": round(seconds, 2),
        "uncharged_cpu_s": round(uncharged, 2),
        "cpu_s_per_fault": round(seconds / faults, 4),
        "rounds": [round(one.cpu_seconds / one.faults, 4) for one in samples],
    }


def as_text(result: dict[str, Any]) -> str:
    rows = [
        f"{kind:<10} {result[kind]['cpu_s_per_fault']:7.2f} CPU seconds per fault, "
        f"n = {result[kind]['faults']}"
        for kind in KINDS
    ]
    return "\n".join([*rows, f"simulated / real: {result['ratio']:.3f} (seed {result['seed']})"])


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axis = subplots(1, 1, width=7.0, height=2.2)
    axis.barh(KINDS, [result[kind]["cpu_s_per_fault"] for kind in KINDS], height=0.6)
    axis.set_xlabel("CPU seconds of all processes for one fault")
    save(figure, path, result["environment"])
