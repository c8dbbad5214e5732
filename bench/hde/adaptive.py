"""Benchmark adaptive encoding against fixed codecs and `zstd --adapt`, by data set and link."""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from bench.amst.pair import SHARED_MEMORY, default_threads, parse_size
from bench.harness import BenchError, percentile, print_progress
from bench.hde import micro, zstd_adapt
from bench.hde.data import MIB, NAMES, Dataset, DatasetGenerator
from bench.hde.link import KINDS_BY_OPTION, LinkKind, emulate_link, parse_kinds
from bench.hde.pair import (
    ADAPTIVE,
    FIXED,
    WITHOUT_BASE,
    Encoding,
    TransferResult,
    WorkerPair,
    start_pair,
)
from bench.hde.rounds import find_contenders, needs_round
from bench.lab.netns import LabError
from novacron._native import hde

_BASELINE = "zstd_adapt"
_TIMEOUT_SECONDS = 120.0
"""Per transfer; many times the duration of the slowest."""
_FIXED_NAMES = tuple(way.name for way in FIXED)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--data", help=f"comma-separated data sets (default: {','.join(NAMES)})")
    parser.add_argument(
        "--links", default=",".join(KINDS_BY_OPTION), help="links (default: %(default)s)"
    )
    parser.add_argument(
        "--rounds",
        type=int,
        help="rounds per data set and link (default: at least 3, and more of short transfers)",
    )
    parser.add_argument("--size", help="data set size in bytes, such as 64M (default: by link)")
    parser.add_argument(
        "--brief",
        action="store_true",
        help="a quarter of the data, and only the engine's codecs",
    )
    parser.add_argument("--seed", type=int, default=1, help="random seed for the data (default: 1)")
    parser.add_argument(
        "--no-micro", action="store_true", help="skip the single-core codec benchmarks"
    )
    parser.add_argument(
        "--kernel", type=Path, help="guest kernel for the RAM data sets (default: from .lab)"
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.rounds is not None and args.rounds < 1:
        raise BenchError("--rounds must be at least 1")
    names = _parse_data_sets(args.data)
    kinds = parse_kinds(args.links)
    size = None if args.size is None else parse_size(args.size)
    place = SHARED_MEMORY if os.access(SHARED_MEMORY, os.W_OK) else None
    left_out: list[dict[str, str]] = []
    cells: list[dict[str, Any]] = []
    with (
        contextlib.ExitStack() as stack,
        tempfile.TemporaryDirectory(prefix="novacron-bench-", dir=place) as directory,
    ):
        maker = DatasetGenerator(Path(directory), args.seed, args.kernel)
        links = _LinkPool(stack, left_out)
        for name in names:
            made: dict[int, Dataset] = {}
            for kind, ends in links.open(kinds):
                usual = kind.phases_size if name == "phases" else kind.size
                wanted = size or (max(4 * MIB, usual // 4) if args.brief else usual)
                print_progress(f"\n{name}, {kind.name} ")
                try:
                    if wanted not in made:
                        made[wanted] = maker.generate(name, wanted)
                    target = Path(directory) / "target"
                    cells.append(
                        measure_cell(ends, made[wanted], target, args.rounds, brief=args.brief)
                    )
                except BenchError as exc:
                    left_out.append({"data": name, "link": kind.name, "why": str(exc)})
            for data in made.values():
                maker.discard(data)
    print_progress("\n")
    if not cells:
        raise BenchError("all measurements failed: " + "; ".join(one["why"] for one in left_out))
    return {"cells": cells, **summarize(cells), "left_out": left_out} | {
        "micro": None if args.no_micro or args.brief else _run_microbenchmarks(left_out),
        "seed": args.seed,
        "threads": default_threads(),
        "peers": {"zstd": zstd_adapt.version()},
        "libraries": {codec: hde.version(codec) for codec in hde.available() if codec != "raw"},
    }


def _run_microbenchmarks(left_out: list[dict[str, str]]) -> dict[str, Any] | None:
    """Measure single-core encoding rates, or record the failure and return None."""
    print_progress("\none core ")
    try:
        return micro.measure()
    except BenchError as exc:
        left_out.append({"data": "micro", "link": "none", "why": str(exc)})
        return None


def _parse_data_sets(words: str | None) -> tuple[str, ...]:
    if words is None:
        return NAMES
    found = tuple(word.strip() for word in words.split(","))
    unknown = [name for name in found if name not in NAMES]
    if unknown:
        raise BenchError(f"unknown data set {unknown[0]!r}: expected one of {', '.join(NAMES)}")
    return found


class _LinkPool:
    """Links that are opened once and reused for every data set."""

    def __init__(self, stack: contextlib.ExitStack, left_out: list[dict[str, str]]) -> None:
        self._stack = stack
        self._left_out = left_out
        self._opened: dict[str, WorkerPair | None] = {}

    def open(self, kinds: Sequence[LinkKind]) -> list[tuple[LinkKind, WorkerPair]]:
        for kind in kinds:
            if kind.name not in self._opened:
                try:
                    place = self._stack.enter_context(emulate_link(kind))
                    self._opened[kind.name] = self._stack.enter_context(start_pair(place))
                except (BenchError, LabError) as exc:
                    self._opened[kind.name] = None
                    self._left_out.append({"data": "", "link": kind.name, "why": str(exc)})
        made = [(kind, self._opened[kind.name]) for kind in kinds]
        return [(kind, ends) for kind, ends in made if ends is not None]


def measure_cell(
    ends: WorkerPair, data: Dataset, target: Path, rounds: int | None, *, brief: bool = False
) -> dict[str, Any]:
    """Time one data set over one link with every encoding; a failed encoding's time is None."""
    kind = ends.place.kind
    moved: dict[str, list[TransferResult]] = {}
    errors: dict[str, str] = {}

    def subject(name: str, move: Callable[[], TransferResult]) -> Callable[[], None]:
        def once() -> None:
            if name not in errors:
                try:
                    moved.setdefault(name, []).append(move())
                except BenchError as exc:
                    errors[name] = str(exc)
                    moved.pop(name, None)
                    target.unlink(missing_ok=True)
                    ends.reset()
            print_progress(".")

        return once

    def amst(way: Encoding) -> Callable[[], TransferResult]:
        return lambda: ends.transfer(data, way, target, _TIMEOUT_SECONDS)

    ways = [ADAPTIVE, *FIXED] + ([WITHOUT_BASE] if data.base is not None and not brief else [])
    subjects = {way.name: subject(way.name, amst(way)) for way in ways}
    if not brief:
        subjects[_BASELINE] = subject(
            _BASELINE,
            lambda: zstd_adapt.transfer(
                data, ends.place, target, ends.congestion, _TIMEOUT_SECONDS
            ),
        )
    for once in subjects.values():
        once()
    repeated = [name for name in (ADAPTIVE.name, *_FIXED_NAMES) if name in moved]
    done = 1

    def contenders() -> list[str]:
        fixed = {name: moved[name] for name in _FIXED_NAMES if name in moved}
        return find_contenders(kind, fixed, done)

    extra_from = time.monotonic()
    while ADAPTIVE.name in moved and (
        needs_round(kind, moved[ADAPTIVE.name], time.monotonic() - extra_from)
        if rounds is None
        else done < rounds
    ):
        done += 1
        due = {ADAPTIVE.name, *contenders()}
        # The order reverses each round, so that drift affects all alike.
        repeated.reverse()
        for name in repeated:
            if name in due:
                subjects[name]()
        if done <= kind.rounds:
            extra_from = time.monotonic()
    while behind := contenders():
        subjects[behind[0]]()
    cell = {"data": data.name, "link": kind.name, "cpu_share": kind.cpu_share}
    return cell | summarize_cell(data, moved, errors)


def summarize_cell(
    data: Dataset, moved: dict[str, list[TransferResult]], errors: dict[str, str]
) -> dict[str, Any]:
    """Return the results for one data set on one link."""
    seconds = {name: percentile([one.seconds for one in runs], 0.5) for name, runs in moved.items()}
    runs_of = {name: len(moved[name]) for name in _FIXED_NAMES if name in moved}
    fixed = {name: seconds[name] for name in runs_of if runs_of[name] == max(runs_of.values())}
    best = min(fixed, key=lambda name: fixed[name]) if fixed else None
    adaptive = seconds.get(ADAPTIVE.name)

    def ratio_to_adaptive(other: float | None) -> float | None:
        return None if other is None or adaptive is None else round(other / adaptive, 4)

    def medians(value: Callable[[TransferResult], float], digits: int) -> dict[str, float]:
        return {
            name: round(percentile([value(one) for one in runs], 0.5), digits)
            for name, runs in moved.items()
        }

    names = [ADAPTIVE.name, *_FIXED_NAMES, _BASELINE] + ([WITHOUT_BASE.name] if data.base else [])
    wire = medians(lambda one: one.wire_bytes, 0)
    result: dict[str, Any] = {
        **{f"{name}_s": _rounded(seconds.get(name)) for name in names},
        "best_fixed": best,
        "ratio_to_best": ratio_to_adaptive(None if best is None else fixed[best]),
        "ratio_to_zstd_adapt": ratio_to_adaptive(seconds.get(_BASELINE)),
        "wire_bytes": wire.get(ADAPTIVE.name),
        "wire_bytes_by_way": wire,
        "cpu_s_by_way": medians(lambda one: one.cpu_seconds, 4),
        "iqr_s_by_way": {
            name: round(
                percentile([one.seconds for one in runs], 0.75)
                - percentile([one.seconds for one in runs], 0.25),
                5,
            )
            for name, runs in moved.items()
        },
        "size_bytes": data.size,
        "rounds": max((len(runs) for runs in moved.values()), default=0),
        "rounds_by_way": {name: len(runs) for name, runs in moved.items()},
        "verified": not errors,
        "coding": moved[ADAPTIVE.name][-1].coding if ADAPTIVE.name in moved else None,
    }
    if data.base is not None and adaptive is not None and WITHOUT_BASE.name in wire:
        result["wire_to_zstd1_alone"] = round(wire[ADAPTIVE.name] / wire[WITHOUT_BASE.name], 4)
    if data.note:
        result["note"] = data.note
    if errors:
        result["errors"] = errors
    return result


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 5)


def summarize(cells: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return the headline results, with None for those that were not measured."""
    to_best = [(one["ratio_to_best"], one) for one in cells if one["ratio_to_best"] is not None]
    worst, where = min(to_best, key=lambda pair: pair[0], default=(None, None))
    phases = [one for one in cells if one["data"] == "phases"]
    return {
        "worst_ratio_to_best": worst,
        "worst_cell": None if where is None else f"{where['data']}, {where['link']}",
        "geomean_ratio_to_best": geomean([ratio for ratio, _ in to_best]),
        "worst_ratio_to_zstd_adapt": min(
            _measured_values(cells, "ratio_to_zstd_adapt"), default=None
        ),
        "geomean_ratio_to_zstd_adapt": geomean(_measured_values(cells, "ratio_to_zstd_adapt")),
        "phases_ratio_to_zstd_adapt": {one["link"]: one["ratio_to_zstd_adapt"] for one in phases},
        "dirty_wire_to_zstd1_alone": {
            name: max(
                _measured_values([c for c in cells if c["data"] == name], "wire_to_zstd1_alone")
            )
            for name in dict.fromkeys(one["data"] for one in cells)
            if name.startswith("dirty-")
            and _measured_values([c for c in cells if c["data"] == name], "wire_to_zstd1_alone")
        },
    }


def _measured_values(cells: Sequence[dict[str, Any]], key: str) -> list[float]:
    return [one[key] for one in cells if one.get(key) is not None]


def geomean(values: Sequence[float]) -> float | None:
    if not values:
        return None
    return round(math.exp(sum(math.log(value) for value in values) / len(values)), 4)


def as_text(result: dict[str, Any]) -> str:
    names = ["adaptive", *_FIXED_NAMES, _BASELINE]
    lines = [
        "median seconds to transfer and verify; wire: MiB sent with adaptive encoding",
        "",
        f"{'data':<13}{'link':<22}{'MiB':>5} |"
        + "".join(f"{name:>11}" for name in names)
        + f" |{'rounds':>7}{'best':>7}{'/ best':>8}{'/ --adapt':>10}{'wire':>9}",
    ]
    for row in result["cells"]:
        lines.append(
            f"{row['data']:<13}{row['link']:<22}{row['size_bytes'] / MIB:>5.0f} |"
            + "".join(f"{_format_number(row[f'{name}_s'], 3):>11}" for name in names)
            + f" |{row['rounds']:>7}{row['best_fixed'] or '-':>7}"
            f"{_format_number(row['ratio_to_best'], 3):>8}"
            f"{_format_number(row['ratio_to_zstd_adapt'], 2):>10}"
            f"{_format_number((row['wire_bytes'] or 0) / MIB, 2):>9}"
        )
        lines += [f"    {name}: {why}" for name, why in row.get("errors", {}).items()]
    lines += [
        "",
        f"best fixed / adaptive: worst {_format_number(result['worst_ratio_to_best'], 3)} ",
    ]
    lines[-1] += (
        f"({result['worst_cell']}), geometric mean {_format_number(result['geomean_ratio_to_best'], 3)}; "
        f"zstd --adapt / adaptive: worst {_format_number(result['worst_ratio_to_zstd_adapt'], 2)}"
    )
    for name, ratio in result["dirty_wire_to_zstd1_alone"].items():
        lines.append(f"{name}: {ratio:.3f} of the bytes that zstd 1 alone sends")
    if result["micro"] is not None:
        lines += ["", micro.as_text(result["micro"])]
    for one in result["left_out"]:
        lines.append(f"skipped: {one['data'] or 'everything'}, {one['link']}: {one['why']}")
    return "\n".join(lines)


def _format_number(value: float | None, digits: int) -> str:
    return "-" if value is None else f"{value:.{digits}f}"


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    cells = result["cells"]
    figure, (left, right) = subplots(1, 2, width=12.0, height=max(3.0, 0.25 * len(cells)))
    labels = [f"{row['data']}, {row['link']}" for row in cells]
    for axes, key, words in (
        (left, "ratio_to_best", "best fixed codec / adaptive"),
        (right, "ratio_to_zstd_adapt", "zstd --adapt / adaptive"),
    ):
        axes.barh(labels, [row[key] or 0 for row in cells], color="#2f6fab")
        axes.axvline(1, color="#7c8796", linewidth=1)
        axes.invert_yaxis()
        axes.set_xlabel(f"time: {words}")
    right.set_yticks([])
    save(figure, path, result["environment"])
