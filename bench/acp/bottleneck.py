"""Benchmark congestion prevention at a deep-queue bottleneck: delay, goodput and fairness.

Whole nodes send random data over 100 Mbit/s, with a 10 ms round trip and a 400 ms queue. The relay
measures after 4 s of settling, or 8 s for two flows. The parts are one transfer (`queue`), two
(`transfers`), one beside iperf3 (`tcp`), and a path whose rate is `halved`.

- `link_share`: share of the path used by IP packets
- `added_ms_mean`, `added_ms_peak`: delay added at the bottleneck
- `rtt_ratio`, `rtt_ratio_p95`: smoothed / minimum round trip
- `jain`: fairness: 1 is equal, 0.5 means that one flow gets everything
- `seconds_to_react`: until the queue stays within 1.5 round trips for 0.5 s
"""

from __future__ import annotations

import argparse
import os
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from bench.acp.scenarios import (
    FAIRNESS,
    Bottleneck,
    run_against_tcp,
    run_halved_rate,
    run_one_transfer,
    run_two_transfers,
)
from bench.amst import iperf3
from bench.amst.pair import SHARED_MEMORY, write_random
from bench.harness import BenchError, percentile, print_progress
from bench.lab.netns import LabError

PARTS = ("queue", "transfers", "tcp", "halved")
CONGESTION = "bbr,cubic,reno"
_MARGIN_SECONDS = 20.0
"""Extra data, as transfer time, so that a transfer outlasts the warm-up and the measurement."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--parts", default=",".join(PARTS), help="what to measure (default: %(default)s)"
    )
    parser.add_argument(
        "--rounds", type=int, default=1, help="rounds of each scenario (default: 1)"
    )
    parser.add_argument(
        "--seconds",
        type=float,
        default=8.0,
        help="duration of each measurement, after warm-up (default: 8)",
    )
    parser.add_argument(
        "--rate", type=float, default=100.0, help="bottleneck rate in Mbit/s (default: 100)"
    )
    parser.add_argument("--delay", type=float, default=5.0, help="one-way delay in ms (default: 5)")
    parser.add_argument(
        "--queue-ms", type=float, default=400.0, help="bottleneck queue depth in ms (default: 400)"
    )
    parser.add_argument(
        "--congestion",
        default=CONGESTION,
        help="congestion control algorithms (default: %(default)s)",
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.rounds < 1:
        raise BenchError("--rounds must be at least 1")
    if not 2 <= args.seconds <= 120:
        raise BenchError("--seconds must be 2 to 120")
    if not 1 <= args.rate <= 500:
        raise BenchError(
            "--rate must be 1 to 500 Mbit/s, because the path is emulated in user space"
        )
    parts = _parse_names(args.parts, PARTS)
    place = SHARED_MEMORY if os.access(SHARED_MEMORY, os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="novacron-bench-", dir=place) as directory:
        source = Path(directory) / "source"
        path = Bottleneck(
            Path(directory), source, args.rate, args.delay, args.queue_ms, args.seconds
        )
        write_random(source, int(args.rate * 1e6 / 8 * (3 * args.seconds + _MARGIN_SECONDS)))
        rows = _run_scenarios(path, parts, _parse_names(args.congestion), args.rounds)
    print_progress("\n")
    if all("error" in row for found in rows.values() for row in found):
        raise BenchError("all scenarios failed: " + next(iter(rows.values()))[0]["error"])
    return {
        "rate_mbps": args.rate,
        "delay_ms": args.delay,
        "queue_ms": args.queue_ms,
        "seconds": args.seconds,
        "rounds": args.rounds,
        **rows,
        **summarize(rows),
        "peers": {"iperf3": iperf3.version()},
    }


def _parse_names(words: str, known: Sequence[str] | None = None) -> tuple[str, ...]:
    found = tuple(word.strip() for word in words.split(","))
    for word in found:
        if not word or (known is not None and word not in known):
            raise BenchError(f"invalid value {word!r}: expected {', '.join(known or ('a name',))}")
    return found


def _run_scenarios(
    path: Bottleneck, parts: Sequence[str], congestion: Sequence[str], rounds: int
) -> dict[str, list[dict[str, Any]]]:
    """Run the scenarios and return rows by part; a failed scenario's row has ``error``."""
    scenarios: dict[str, list[tuple[dict[str, Any], Callable[[], dict[str, Any]]]]] = {
        "queue": [
            ({"congestion": name, "acp": acp}, partial(run_one_transfer, path, name, acp))
            for name in congestion
            for acp in ("off", "on")
        ],
        "transfers": [
            (
                {"fairness": name, "streams": list(streams)},
                partial(run_two_transfers, path, name, streams),
            )
            for name in FAIRNESS
            for streams in ((0, 0), (8, 2))
        ],
        "tcp": [({"fairness": name}, partial(run_against_tcp, path, name)) for name in FAIRNESS],
        "halved": [({"acp": acp}, partial(run_halved_rate, path, acp)) for acp in ("off", "on")],
    }
    rows: dict[str, list[dict[str, Any]]] = {}
    for part in parts:
        print_progress(f"\n{part} ")
        done: list[list[dict[str, Any]]] = []
        for _ in range(rounds):
            done.append([])
            for _, scenario in scenarios[part]:
                try:
                    done[-1].append(scenario())
                except (BenchError, LabError) as exc:
                    done[-1].append({"error": str(exc)})
                print_progress(".")
        rows[part] = [
            what | merge_rounds([one[number] for one in done])
            for number, (what, _) in enumerate(scenarios[part])
        ]
    return rows


def merge_rounds(rounds: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Merge successful rounds (median of numbers, else last value), or return the last error."""
    good = [one for one in rounds if "error" not in one]
    if not good:
        return dict(rounds[-1])
    result: dict[str, Any] = {}
    for key, last in good[-1].items():
        values = [one[key] for one in good]
        numbers = all(isinstance(value, int | float) for value in values)
        result[key] = round(percentile(values, 0.5), 4) if numbers else last
    if len(good) < len(rounds):
        result["failed_rounds"] = [one["error"] for one in rounds if "error" in one]
    return result


def summarize(rows: dict[str, list[dict[str, Any]]]) -> dict[str, Any]:
    """Return the headline results, with None for those that were not measured."""

    def select(part: str, key: str, **where: Any) -> list[float]:
        return [
            row[key]
            for row in rows.get(part, ())
            if row.get(key) is not None and all(row[name] == value for name, value in where.items())
        ]

    return {
        "rtt_ratio": {
            acp: max(select("queue", "rtt_ratio", acp=acp), default=None) for acp in ("off", "on")
        },
        "link_share": {
            acp: min(select("queue", "link_share", acp=acp), default=None) for acp in ("off", "on")
        },
        "jain_transfers": {
            name: min(select("transfers", "jain", fairness=name), default=None) for name in FAIRNESS
        },
        "jain_tcp": {
            name: min(select("tcp", "jain", fairness=name), default=None) for name in FAIRNESS
        },
        "seconds_to_react": {
            acp: next(iter(select("halved", "seconds_to_react", acp=acp)), None)
            for acp in ("off", "on")
        },
    }


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{result['rate_mbps']:g} Mbit/s, {2 * result['delay_ms']:g} ms round trip, "
        f"{result['queue_ms']:g} ms of queue; {result['seconds']:g} s each"
    ]
    tables = {
        "queue": (
            "congestion",
            "acp",
            "goodput_mbps",
            "link_share",
            "added_ms_mean",
            "added_ms_peak",
            "rtt_ratio",
            "streams_open",
            "dropped_packets",
        ),
        "transfers": ("fairness", "streams", "mbps", "jain", "added_ms_mean"),
        "tcp": ("fairness", "mbps", "jain", "added_ms_mean"),
        "halved": ("acp", "seconds_to_react", "added_ms_peak", "link_share"),
    }
    for part, columns in tables.items():
        if part not in result:
            continue
        lines += ["", "".join(f"{column:>18}" for column in (part, *columns))]
        for row in result[part]:
            if "error" in row:
                what = ", ".join(f"{k} {v}" for k, v in row.items() if k != "error")
                lines.append(f"{'':>18}{what}: {row['error']}")
                continue
            lines.append(
                f"{'':>18}" + "".join(f"{_format_cell(row.get(name)):>18}" for name in columns)
            )
    return "\n".join(lines)


def _format_cell(value: object) -> str:
    if isinstance(value, list):
        return " / ".join(_format_cell(one) for one in value)
    if isinstance(value, float):
        return f"{value:.3g}" if abs(value) < 10 else f"{value:.1f}"
    return "-" if value is None else str(value)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, (left, right) = subplots(1, 2, width=11.0, height=4.2)
    rows = [row for row in result.get("queue", ()) if "error" not in row]
    labels = [f"{row['congestion']}\n{row['acp']}" for row in rows]
    colours = ["#2f6fab" if row["acp"] == "on" else "#7c8796" for row in rows]
    left.bar(labels, [row["rtt_ratio"] for row in rows], color=colours)
    left.axhline(2.5, color="#d9822b", linewidth=1)
    left.set_ylabel("smoothed RTT / minimum RTT")
    left.set_title("with congestion prevention off and on")
    jain = {
        f"{name}\n{part}": value
        for part in ("transfers", "tcp")
        for name, value in result[f"jain_{part}"].items()
        if value is not None
    }
    right.bar(list(jain), list(jain.values()), color="#2f6fab")
    right.set_ylim(0, 1)
    right.set_ylabel("Jain's index")
    right.set_title(f"n = {result['rounds']}")
    save(figure, path, result["environment"])
