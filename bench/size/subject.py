"""Each disk operation on the same data, spread over a disk of 8 GiB and over one of 8 TiB.

Needs root. bench/size/README.md explains the figures.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, get_args
from unittest import mock

from bench.harness import BenchError, Figures, print_progress
from bench.lab.netns import LabError, unavailable_reason
from bench.processes import find_program, first_line
from bench.size.disks import Disk, Pieces, offsets_of
from bench.size.hosts import Hosts, open_hosts
from bench.size.operations import OPERATIONS, STAGES, run_stage
from bench.size.trial import State, Trial
from bench.size.writer import CLUSTER_BYTES
from guest import qemu10
from guest.build import GuestError
from novacron.units import GIB, MIB

REACHES = {
    "worst_large_to_small": 1.5,
    "worst_pause_to_small": 1.5,
    "node_growth_mib": 256,
    "worst_estimate_factor": 2.0,
}
PIECES = 256
TABLE_BYTES = 512 * MIB
"""What one of qcow2's tables maps."""
GRACE_SECONDS, GRACE_MS = 1.0, 50.0
SIZES = ("small", "large")
QEMUS = ("installed", "10")

Samples = Mapping[tuple[str, str, str], Mapping[str, Sequence[Figures]]]
"""The figures of each run, by QEMU, the VM's state and the step, and then by size."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    for name, default, unit, text in (
        ("runs", 3, "N", "runs on each QEMU"),
        ("data", 1024, "MIB", f"the data, in {PIECES} pieces"),
        ("small", 8, "GIB", "the small disk"),
        ("large", 8192, "GIB", "the large disk"),
        ("pause-disk", 1024, "GIB", "the large disk of the writing guest"),
    ):
        parser.add_argument(
            f"--{name}",
            type=int,
            default=default,
            metavar=unit,
            help=f"{text} (default: {default})",
        )
    for name, choices, text in (
        ("operations", OPERATIONS, ", ".join(OPERATIONS)),
        ("states", get_args(State), "stopped and running give times and memory, writing pauses"),
        ("qemu", QEMUS, "installed, or 10 for that of Debian 13"),
    ):
        parser.add_argument(
            f"--{name}",
            nargs="+",
            choices=choices,
            default=list(choices),
            metavar="NAME",
            help=f"{text} (default: all)",
        )


def judge(samples: Samples) -> dict[str, Any]:
    """Return a row for each step, from medians, and the worst figures of all rows."""
    rows: list[dict[str, Any]] = []
    for (qemu, state, step), by_size in samples.items():
        small, large = (
            {name: median(one[name] for one in by_size[size]) for name in by_size[size][0]}
            for size in SIZES
        )
        if "pause_ms" in small:
            figures = {"pause_to_small": large["pause_ms"] / (small["pause_ms"] + GRACE_MS)}
        else:
            figures = {
                "large_to_small": large["seconds"] / (small["seconds"] + GRACE_SECONDS),
                "growth_mib": max(large[one] - small[one] for one in small if one.endswith("mib")),
            }
        if "estimate_seconds" in small:
            ratios = [one["estimate_seconds"] / one["seconds"] for one in (small, large)]
            figures["estimate_factor"] = max(max(ratios), 1 / min(ratios))
        rows.append(
            {"qemu": qemu, "state": state, "step": step, **_rounded(figures)}
            | {"small": _rounded(small), "large": _rounded(large)}
            | {"samples": {size: [*map(_rounded, by_size[size])] for size in SIZES}}
        )
    result: dict[str, Any] = {"worst_steps": {}}
    for name in REACHES:
        key = name.partition("_")[2]
        worst = max((one for one in rows if key in one), key=lambda one: one[key], default=None)
        result[name] = worst and worst[key]
        result["worst_steps"][name] = worst and _title(worst)
    return result | {"steps": rows}


def _rounded(figures: Figures) -> Figures:
    return {name: round(value, 3) for name, value in figures.items()}


def _title(row: Mapping[str, Any]) -> str:
    return f"QEMU {row['qemu']}, {row['state']}, {row['step']}"


class _Contest:
    def __init__(self, args: argparse.Namespace, folder: Path) -> None:
        self._args, self._folder, self._began = args, folder, time.monotonic()
        self._pieces = {
            is_writing: Pieces(folder / f"pieces-{is_writing:d}", *_pieces(args, is_writing))
            for is_writing in {state == "writing" for state in args.states}
        }
        self.samples: dict[tuple[str, str, str], dict[str, list[Figures]]] = defaultdict(
            lambda: defaultdict(list)
        )

    def _record(self, qemu: str, state: str, size: str, step: str, figures: Figures) -> None:
        runs = self.samples[qemu, state, step][size]
        runs.append(figures)
        text = ", ".join(f"{name} {value:.2f}" for name, value in figures.items())
        print_progress(
            f"{time.monotonic() - self._began:5.0f} s  QEMU {qemu}, run {len(runs)}, {state}, "
            f"{step}, {size}: {text}\n"
        )

    def run(self, qemu: str) -> None:
        """Each size has its own nodes, since a node keeps memory that it once needed."""
        with contextlib.ExitStack() as stack:
            hosts = {size: stack.enter_context(open_hosts(self._folder / size)) for size in SIZES}
            for number in range(self._args.runs):
                order = SIZES[:: -1 if number % 2 else 1]
                for state in dict.fromkeys(self._args.states):
                    trials = [self._begin(qemu, hosts[one], one, state, number) for one in order]
                    for stage in STAGES:
                        for trial in trials:
                            run_stage(stage, trial, frozenset(self._args.operations))
                    for trial in trials:
                        trial.finish()

    def _begin(self, qemu: str, hosts: Hosts, size: str, state: State, number: int) -> Trial:
        args, is_writing = self._args, state == "writing"
        size_gib = args.small if size == "small" else args.pause_disk if is_writing else args.large
        disk = Disk(hosts.folder / "expected.qcow2", self._pieces[is_writing], size_gib * GIB)
        record = partial(self._record, qemu, state, size)
        return Trial(hosts, disk, f"{state}-{number}", state, record)


def _pieces(args: argparse.Namespace, is_writing: bool) -> tuple[int, int]:
    """Return the number and size of the pieces. A writing guest's disk has one in each table."""
    if is_writing:
        return args.pause_disk * GIB // TABLE_BYTES, CLUSTER_BYTES
    return PIECES, args.data * MIB // PIECES


def _check(args: argparse.Namespace) -> None:
    if min(args.runs, args.data, args.small) < 1:
        raise BenchError("--runs, --data and --small must be at least 1")
    if min(args.large, args.pause_disk) < args.small:
        raise BenchError("--large and --pause-disk must be at least --small")
    for count, piece_bytes in (_pieces(args, state == "writing") for state in args.states):
        first, second, *_ = offsets_of(args.small * GIB, count)
        if second - first < piece_bytes:
            raise BenchError("--data or the tables of --pause-disk do not fit into --small")
    if reason := unavailable_reason():
        raise BenchError(reason)


def measure(args: argparse.Namespace) -> dict[str, Any]:
    _check(args)
    versions: dict[str, str] = {}
    try:
        with tempfile.TemporaryDirectory(prefix="novacron-size-") as folder:
            Path(folder).chmod(0o755)  # QEMU runs as another user
            contest = _Contest(args, Path(folder))
            for choice in args.qemu:
                with mock.patch.dict(os.environ, qemu10.environment() if choice == "10" else {}):
                    program = find_program("qemu-system-x86_64", "qemu-system-x86")
                    # The installed one may be QEMU 10.
                    if (qemu := str(qemu10.major_version())) not in versions:
                        versions[qemu] = first_line([program, "--version"])
                        contest.run(qemu)
    except (GuestError, LabError) as exc:
        raise BenchError(str(exc)) from exc
    return judge(contest.samples) | {
        "runs": args.runs,
        "data_mib": args.data,
        "small_gib": args.small,
        "large_gib": args.large,
        "pause_disk_gib": args.pause_disk,
        "versions": versions,
    }


def as_text(result: dict[str, Any]) -> str:
    lines = [f"{'':<40}{'small':>12}{'large':>12}{'ratio':>8}{'growth':>12}"]
    for row in result["steps"]:
        if "pause_to_small" in row:
            values = "".join(f"{row[size]['pause_ms']:9.0f} ms" for size in SIZES)
            values += f"{row['pause_to_small']:8.2f}"
        else:
            values = "".join(f"{row[size]['seconds']:10.2f} s" for size in SIZES)
            values += f"{row['large_to_small']:8.2f}{row['growth_mib']:8.0f} MiB"
        lines.append(f"{_title(row):<40}{values}")
    for name, reach in REACHES.items():
        if (value := result[name]) is not None:
            missed = "" if value <= reach else ", MISSED"
            lines.append(
                f"{name:<22}{value:8.2f} (goal {reach}{missed}): {result['worst_steps'][name]}"
            )
    return "\n".join([*lines, f"medians, n = {result['runs']}"])


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    rows = result["steps"]
    figure, axis = subplots(1, 1, width=8.0, height=1.0 + 0.2 * len(rows))
    ratios = [row.get("large_to_small", row.get("pause_to_small")) for row in rows]
    axis.barh([*map(_title, rows)], ratios, height=0.6)
    axis.axvline(REACHES["worst_large_to_small"], color="#66717f", linestyle="--")
    save(figure, path, result["environment"])
