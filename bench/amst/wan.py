"""Benchmark adaptive AMST against fixed stream counts and plain TCP on emulated WAN paths.

Compares the stream controller with 1, 4, 16 and 64 fixed streams, and with one unencrypted iperf3
connection. Each runs for 8 s in 12 combinations of delay, loss and per-connection cap. `--full` has
80 and takes over an hour.

- `goodput_mbps`: second half of the run, without duplicates; delayed data can lift it slightly
  above the path's rate
- `whole_mbps`: the entire run
- `seconds_to_90`: time to reach 90 % of the best fixed count
- `queue_mean_ms`, `queue_peak_ms`: delay added at the bottleneck
- `slow_stream`: one of eight streams slowed tenfold, against the other seven alone
"""

from __future__ import annotations

import argparse
import itertools
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.amst import iperf3
from bench.amst.pair import (
    SHARED_MEMORY,
    LinkSetup,
    default_threads,
    open_link,
    run_transfer,
    write_random,
)
from bench.harness import BenchError, print_progress
from bench.lab.netns import LabError
from bench.lab.relay import WanPath, wan
from novacron._native import tcp

DELAYS_MS = (5.0, 40.0)
LOSSES = (0.0, 0.001, 0.01)
FLOWS_MBPS = (0.0, 20.0)
"""Per-connection rate limits; 0 means unlimited."""
FULL_DELAYS_MS = (1.0, 5.0, 20.0, 40.0, 100.0)
FULL_LOSSES = (0.0, 0.0001, 0.001, 0.01)
FULL_FLOWS_MBPS = (0.0, 50.0, 20.0, 5.0)
FIXED_STREAMS = (1, 4, 16, 64)
_START_STREAMS = 8
"""A node's initial stream count outside loopback and datacenter paths."""
_SAMPLE_SECONDS = 0.1
_WINDOW_SECONDS = 0.5
"""Goodput averaging window for the time to reach 90 %."""
_TARGET_SHARE = 0.9
_SETTLE_SECONDS = 0.5
"""Added to the round-trip wait, so that the previous run's packets leave the path."""
_SLOW_STREAMS = 8
_SLOW_MBPS = 20.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--seconds", type=int, default=8, help="duration of each run, an even number (default: 8)"
    )
    parser.add_argument(
        "--rate", type=float, default=200.0, help="path rate in Mbit/s (default: 200)"
    )
    parser.add_argument(
        "--full",
        action="store_true",
        help="measure 80 path conditions (over an hour) instead of 12 (15 minutes)",
    )
    parser.add_argument("--delays", help="one-way delays in ms, such as 5,40")
    parser.add_argument("--losses", help="packet loss ratios, such as 0,0.001")
    parser.add_argument("--flows", help="per-connection limits in Mbit/s (0: none), such as 0,20")
    parser.add_argument(
        "--congestion",
        default="auto",
        help="congestion control for all runs (default: auto, which is bbr if permitted)",
    )
    parser.add_argument("--seed", type=int, default=1, help="packet loss random seed (default: 1)")


@dataclass(frozen=True, slots=True)
class PathConditions:
    delay_ms: float
    loss: float
    flow_mbps: float


@dataclass(frozen=True, slots=True)
class Options:
    seconds: int
    rate_mbps: float
    congestion: str
    seed: int


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.seconds < 2 or args.seconds % 2:
        raise BenchError("--seconds must be even and at least 2: only the second half is measured")
    if not 1 <= args.rate <= 10_000:
        raise BenchError("--rate must be 1 to 10000 Mbit/s")
    cells = _build_grid(args)
    options = Options(args.seconds, args.rate, _resolve_congestion(args.congestion), args.seed)
    with tempfile.TemporaryDirectory(prefix="novacron-bench-", dir=SHARED_MEMORY) as directory:
        run = _Measurement(Path(directory), options)
        try:
            rows = [run.measure_path(number, cell) for number, cell in enumerate(cells)]
            slow = run.measure_slow_stream()
        except LabError as exc:
            raise BenchError(str(exc)) from exc
    print_progress("\n")
    to_best = [row["ratio_to_best_fixed"] for row in rows]
    times = [row["adaptive"]["seconds_to_90"] for row in rows]
    return {
        "seconds": args.seconds,
        "rate_mbps": args.rate,
        "congestion": options.congestion,
        "seed": args.seed,
        "cells": rows,
        "ratio_to_best_fixed": {"worst": min(to_best), "mean": _mean(to_best)},
        "ratio_to_tcp": {
            "worst": min(row["ratio_to_tcp"] for row in rows),
            "mean": _mean([row["ratio_to_tcp"] for row in rows]),
        },
        "seconds_to_90": {
            "reached": sum(value is not None for value in times),
            "of": len(times),
            "worst": max((value for value in times if value is not None), default=None),
        },
        "slow_stream": slow,
        "peers": {"iperf3": iperf3.version()},
    }


def _build_grid(args: argparse.Namespace) -> list[PathConditions]:
    grid = (
        (FULL_DELAYS_MS, FULL_LOSSES, FULL_FLOWS_MBPS)
        if args.full
        else (DELAYS_MS, LOSSES, FLOWS_MBPS)
    )
    delays = _parse_numbers(args.delays, "--delays", grid[0])
    losses = _parse_numbers(args.losses, "--losses", grid[1])
    flows = _parse_numbers(args.flows, "--flows", grid[2])
    if max(losses) >= 1:
        raise BenchError("--losses must be packet loss ratios below 1")
    return [PathConditions(*values) for values in itertools.product(delays, losses, flows)]


def _parse_numbers(words: str | None, what: str, default: Sequence[float]) -> Sequence[float]:
    if words is None:
        return default
    try:
        found = [float(word) for word in words.split(",")]
    except ValueError:
        found = []
    if not found or not all(0 <= value < float("inf") for value in found):
        raise BenchError(f"{what} must be comma-separated numbers, not {words!r}")
    return found


def _resolve_congestion(name: str) -> str:
    """Resolve ``auto`` to an algorithm name, so that AMST and iperf3 use the same one."""
    if name != "auto":
        return name
    return "bbr" if tcp.is_permitted("bbr") else tcp.default()


class _Measurement:
    def __init__(self, directory: Path, options: Options) -> None:
        self.options = options
        self.source = directory / "source"
        self.target = directory / "target"
        # 1.5 times what the path can carry, so that a timed transfer never runs out of data.
        write_random(self.source, int(options.rate_mbps * 1e6 / 8 * options.seconds * 1.5) + 2**24)

    def measure_path(self, number: int, cell: PathConditions) -> dict[str, Any]:
        options = self.options
        print_progress(
            f"\n{cell.delay_ms:g} ms, loss {cell.loss:g}, {cell.flow_mbps:g} Mbit/s per stream "
        )
        found: dict[str, dict[str, Any]] = {}
        with wan(
            delay_ms=cell.delay_ms,
            loss=cell.loss,
            rate_bps=options.rate_mbps * 1e6,
            police_bps=cell.flow_mbps * 1e6 or None,
            seed=options.seed,
        ) as path:
            names = ["tcp", "adaptive", *(str(n) for n in FIXED_STREAMS)]
            for name in names if number % 2 == 0 else reversed(names):
                found[name] = self._run_tcp(path) if name == "tcp" else self._run_amst(path, name)
                time.sleep(_SETTLE_SECONDS + 4 * cell.delay_ms / 1000)
                print_progress(".")
            missed = sum(path.tun_drops())
        return _build_row(cell, found, missed)

    def _link_setup(self, streams: int, adaptive: bool = False) -> LinkSetup:
        return LinkSetup(
            streams=streams,
            adaptive=adaptive,
            threads=default_threads(),
            congestion=self.options.congestion,
        )

    def _run_amst(self, path: WanPath, name: str) -> dict[str, Any]:
        adaptive = name == "adaptive"
        setup = self._link_setup(_START_STREAMS if adaptive else int(name), adaptive)
        with self._open_link(path, setup) as ends:
            seconds = self.options.seconds
            ends.receiver.call("expect")
            path.relay.clear()
            ends.receiver.send_request(
                "watch", seconds=seconds + 2 * _SAMPLE_SECONDS, interval=_SAMPLE_SECONDS
            )
            sent = ends.sender.call("send_for", seconds + 60, seconds=seconds)
            moments = ends.receiver.read_response(seconds + 60)["moments"]
            queue = path.relay.statistics().ab
        came = [(at - sent["began"], count) for at, count, _ in moments]
        whole = [moment for moment in came if moment[0] <= seconds]
        result = {
            "goodput_mbps": _goodput([moment for moment in whole if moment[0] >= seconds / 2]),
            "whole_mbps": _goodput(whole),
            "streams": sent["streams"],
            "queue_mean_ms": queue.queue_mean_ms,
            "queue_peak_ms": queue.queue_peak_ms,
            "resent_bytes": sent["counters"]["resent_bytes"],
            "moments": whole,
        }
        if adaptive:
            result["decisions"] = sent["decisions"]
        return result

    def _open_link(self, path: WanPath, setup: LinkSetup) -> Any:
        return open_link(
            setup,
            self.source,
            self.target,
            mapped=False,
            host=path.address_b,
            sender_prefix=path.a.command([]),
            receiver_prefix=path.b.command([]),
        )

    def _run_tcp(self, path: WanPath) -> dict[str, Any]:
        path.relay.clear()
        half = self.options.seconds // 2
        moved = iperf3.measure(
            1,
            seconds=half,
            omit_seconds=half,
            congestion=self.options.congestion,
            address=path.address_b,
            client_prefix=path.a.command([]),
            server_prefix=path.b.command([]),
        )
        queue = path.relay.statistics().ab
        return {
            "goodput_mbps": round(moved.gbps * 1000, 3),
            "queue_mean_ms": queue.queue_mean_ms,
            "queue_peak_ms": queue.queue_peak_ms,
        }

    def measure_slow_stream(self) -> dict[str, Any]:
        """Compare eight rate-limited streams, one at a tenth of the limit, with seven alone."""
        print_progress("\none slow stream ")
        rate = _SLOW_MBPS * 1e6
        alone = self._run_rate_limited(_SLOW_STREAMS - 1, rate, slow=False)
        print_progress(".")
        eight = self._run_rate_limited(_SLOW_STREAMS, rate, slow=True)
        seven = (_SLOW_STREAMS - 1) * _SLOW_MBPS
        assert eight.tail_seconds is not None
        return {
            "stream_mbps": _SLOW_MBPS,
            "goodput_mbps": round(eight.gbps * 1000, 3),
            "seven_alone_mbps": round(alone.gbps * 1000, 3),
            "ratio_to_seven": round(eight.gbps / alone.gbps, 4),
            "ratio_to_seven_eighths": round(eight.gbps * 1000 / seven, 4),
            "last_percent_share": round(eight.tail_seconds / eight.seconds, 4),
        }

    def _run_rate_limited(self, streams: int, rate_bps: float, *, slow: bool) -> Any:
        seconds = self.options.seconds
        size = int((_SLOW_STREAMS - 1) * rate_bps / 8 * seconds)
        with wan(delay_ms=20.0, rate_bps=_SLOW_STREAMS * rate_bps, seed=self.options.seed) as path:
            path.relay.police(rate_bps)
            if slow:
                path.relay.police(rate_bps / 10, flows="1")
            source = self.source.with_name("policed")
            write_random(source, size)
            setup = self._link_setup(streams)
            with open_link(
                setup,
                source,
                self.target,
                mapped=False,
                host=path.address_b,
                sender_prefix=path.a.command([]),
                receiver_prefix=path.b.command([]),
            ) as ends:
                return run_transfer(
                    ends, source, timeout=60 + 20 * seconds, interval=_SAMPLE_SECONDS / 4
                )


def _build_row(
    cell: PathConditions, found: dict[str, dict[str, Any]], missed: int
) -> dict[str, Any]:
    adaptive = found["adaptive"]
    fixed = {str(n): found[str(n)] for n in FIXED_STREAMS}
    best = max(fixed, key=lambda name: fixed[name]["goodput_mbps"])
    top = fixed[best]["goodput_mbps"]
    for one in (adaptive, *fixed.values()):
        one["seconds_to_90"] = time_to_reach(one.pop("moments"), _TARGET_SHARE * top)
    return {
        "delay_ms": cell.delay_ms,
        "loss": cell.loss,
        "flow_mbps": cell.flow_mbps,
        "adaptive": adaptive,
        "fixed": fixed,
        "tcp": found["tcp"],
        "best_fixed": int(best),
        "ratio_to_best_fixed": round(adaptive["goodput_mbps"] / max(top, 1e-6), 4),
        "ratio_to_tcp": round(
            adaptive["goodput_mbps"] / max(found["tcp"]["goodput_mbps"], 1e-6), 4
        ),
        "missed_packets": missed,
    }


def _goodput(moments: Sequence[tuple[float, int]]) -> float:
    """Return the goodput in Mbit/s between the first and last samples."""
    (begin, first), (end, last) = moments[0], moments[-1]
    return round((last - first) * 8 / 1e6 / (end - begin), 3)


def time_to_reach(moments: Sequence[tuple[float, int]], mbps: float) -> float | None:
    """Return when the (time, total bytes) samples first reach *mbps* over 0.5 s, or None."""
    for at, count in moments:
        before = [moment for moment in moments if moment[0] <= at - _WINDOW_SECONDS]
        if before and (count - before[-1][1]) * 8 / 1e6 / (at - before[-1][0]) >= mbps:
            return round(at, 2)
    return None


def _mean(values: Sequence[float]) -> float:
    return round(sum(values) / len(values), 4)


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{result['rate_mbps']:g} Mbit/s, {result['congestion']}, {result['seconds']:g} s each; "
        "goodput in Mbit/s of the second half, queue: mean ms",
        "",
        f"{'ms':>4}{'loss':>8}{'limit':>8} |{'TCP':>7}"
        + "".join(f"{n:>7}" for n in FIXED_STREAMS)
        + f" |{'adaptive':>9}{'streams':>9}{'queue':>7}{'to 90 %':>9}{'/ best':>8}{'/ TCP':>7}",
    ]
    for row in result["cells"]:
        adaptive = row["adaptive"]
        reached = adaptive["seconds_to_90"]
        lines.append(
            f"{row['delay_ms']:>4g}{row['loss']:>8g}{row['flow_mbps'] or '-':>8} |"
            f"{row['tcp']['goodput_mbps']:>7.1f}"
            + "".join(f"{row['fixed'][str(n)]['goodput_mbps']:>7.1f}" for n in FIXED_STREAMS)
            + f" |{adaptive['goodput_mbps']:>9.1f}{adaptive['streams']:>9}"
            f"{adaptive['queue_mean_ms']:>7.1f}"
            + (f"{reached:>7.1f} s" if reached is not None else f"{'never':>9}")
            + f"{row['ratio_to_best_fixed']:>8.2f}{row['ratio_to_tcp']:>7.2f}"
            + (f"  ({row['missed_packets']} packets missed)" if row["missed_packets"] else "")
        )
    slow = result["slow_stream"]
    ratios = result["ratio_to_best_fixed"]
    lines += [
        "",
        f"adaptive / best fixed: worst {ratios['worst']:.3f}, mean {ratios['mean']:.3f}; "
        f"/ one TCP connection: worst {result['ratio_to_tcp']['worst']:.3f}",
        f"one of eight streams at a tenth: {slow['goodput_mbps']:.1f} Mbit/s, "
        f"{slow['ratio_to_seven']:.3f} of the other seven alone, "
        f"{slow['ratio_to_seven_eighths']:.3f} of their caps; "
        f"the last 1 % took {slow['last_percent_share'] * 100:.1f} % of the time",
    ]
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    cells = result["cells"]
    figure, (left, right) = subplots(1, 2, width=12.0, height=max(3.0, 0.35 * len(cells)))
    positions = range(len(cells))
    best = [row["fixed"][str(row["best_fixed"])]["goodput_mbps"] for row in cells]
    left.barh(positions, best, color="#d7dce2", label="best fixed stream count")
    left.barh(
        positions,
        [row["adaptive"]["goodput_mbps"] for row in cells],
        height=0.5,
        color="#2f6fab",
        label="adaptive",
    )
    left.plot(
        [row["tcp"]["goodput_mbps"] for row in cells],
        list(positions),
        "o",
        color="#d9822b",
        label="one TCP connection",
    )
    left.set_yticks(
        positions, [f"{c['delay_ms']:g} ms, {c['loss']:g}, {c['flow_mbps'] or '-'}" for c in cells]
    )
    left.invert_yaxis()
    left.set_xlabel("Mbit/s")
    left.legend(fontsize=7)
    right.barh(positions, [row["adaptive"]["queue_mean_ms"] for row in cells], color="#7c8796")
    right.set_yticks(positions, [str(row["adaptive"]["streams"]) for row in cells])
    right.invert_yaxis()
    right.set_xlabel("mean queueing delay of adaptive AMST, ms (labels: streams)")
    save(figure, path, result["environment"])
