"""Benchmark AMST (plaintext, encrypted, v1) memory to memory over loopback against iperf3.

Two engine processes move 2 GiB from memory to memory over loopback with a node's defaults, timed
until the last acknowledgement. CPU time covers both processes. iperf3 does less work: it resends
one cached 128 KiB buffer and verifies nothing.

- `amst_raw_gbps`, `amst_aead_gbps`: unencrypted and encrypted medians, by stream count
- `amst_pipe_gbps`: an encrypted byte stream; CPU time includes its writer and reader
- `v1_gbps`: protocol 1: one TLS stream in Python
- `ratio_raw`, `ratio_aead`: best / iperf3's best
- `cpu_s_per_gib`: at the fastest stream count
- `copy_s_per_gib`: cost of one plain memory copy
- `by_congestion`: per congestion control; the top level is cubic
"""

from __future__ import annotations

import argparse
import importlib.util
import mmap
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from bench.amst import iperf3
from bench.amst.pair import (
    CHUNK_BYTES,
    SHARED_MEMORY,
    LinkSetup,
    default_threads,
    open_link,
    parse_counts,
    parse_size,
    run_transfer,
    write_certificate,
    write_random,
)
from bench.harness import BenchError, percentile, print_progress, run_interleaved
from bench.processes import GIB
from bench.series import Series

_WARM_UP_ROUNDS = 1
_COPY_RUNS = 5
_MMAP_FLAGS = mmap.MAP_SHARED | mmap.MAP_POPULATE
_LOOPBACK_CONGESTION = "cubic"
"""The algorithm that a node selects for loopback; used for the headline results."""
_RAW, _AEAD, _PIPE, _V1, _IPERF3 = "raw", "aead", "pipe", "v1", "iperf3"
_LABELS = {
    _IPERF3: "iperf3",
    _RAW: "AMST plaintext",
    _AEAD: "AMST encrypted",
    _PIPE: "encrypted pipe",
}

_Key = tuple[str, int]
"""Subject, streams."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=8, help="rounds measured (default: 8)")
    parser.add_argument("--size", default="2G", help="transfer size in bytes (default: 2G)")
    parser.add_argument("--streams", default="1,4,16", help="stream counts (default: 1,4,16)")
    parser.add_argument(
        "--chunk", default=str(CHUNK_BYTES), help="chunk size in bytes (default: 1M, as on a node)"
    )
    parser.add_argument(
        "--threads",
        type=int,
        default=default_threads(),
        help="engine threads (default: as on a node)",
    )
    parser.add_argument(
        "--congestion",
        default="",
        help="congestion control algorithms; the first gives the headline results (default: cubic, which a node uses on loopback, and the kernel's default)",
    )


def summarize(series: Series, counts: tuple[int, ...]) -> dict[str, Any]:
    """Return throughput and CPU results for one congestion control algorithm."""

    def by_streams(value: Callable[[str, object], float], name: str, digits: int) -> Any:
        return {
            subject: {str(n): round(value(name, (subject, n)), digits) for n in counts}
            for subject in _LABELS
        }

    speeds = by_streams(series.median, "gbps", 3)
    best = {
        subject: max(counts, key=lambda n: series.median("gbps", (subject, n)))
        for subject in _LABELS
    }
    top = {name: series.median("gbps", (name, best[name])) for name in _LABELS}
    cost = {name: series.median("cpu", (name, best[name])) for name in _LABELS}
    return {
        "iperf3_gbps": speeds[_IPERF3],
        "amst_raw_gbps": speeds[_RAW],
        "amst_aead_gbps": speeds[_AEAD],
        "amst_pipe_gbps": speeds[_PIPE],
        "ratio_raw": round(top[_RAW] / top[_IPERF3], 4),
        "ratio_aead": round(top[_AEAD] / top[_IPERF3], 4),
        "cpu_s_per_gib": {name: round(value, 4) for name, value in cost.items()},
        "cpu_ratio_raw": round(cost[_RAW] / cost[_IPERF3], 4),
        "best_streams": best,
        "iqr_gbps": by_streams(series.iqr, "gbps", 3),
        "cpu_s_per_gib_by_streams": by_streams(series.median, "cpu", 4),
    }


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.rounds < 1:
        raise BenchError("--rounds must be at least 1")
    if not 1 <= args.threads <= 16:
        raise BenchError("--threads must be 1 to 16")
    counts = parse_counts(args.streams, "--streams")
    size, chunk = parse_size(args.size), parse_size(args.chunk)
    algorithms = _parse_algorithms(args.congestion)
    with tempfile.TemporaryDirectory(prefix="novacron-bench-", dir=SHARED_MEMORY) as directory:
        run = _Measurement(Path(directory), size, chunk, args.threads)
        by_congestion = {
            name: run.measure_algorithm(name, counts, args.rounds) for name in algorithms
        }
        v1, why = run.measure_v1(args.rounds)
        copy = run.copy_s_per_gib()
    print_progress("\n")
    result: dict[str, Any] = {"rounds": args.rounds, **by_congestion[algorithms[0]]}
    result["v1_gbps"] = None if v1 is None else round(v1, 3)
    if why:
        result["v1_skipped"] = why
    return result | {
        "verified": True,
        "copy_s_per_gib": round(copy, 4),
        "congestion": algorithms[0],
        "by_congestion": by_congestion,
        "size_bytes": size,
        "chunk_bytes": chunk,
        "threads": args.threads,
        "peers": {"iperf3": iperf3.version()},
    }


def _parse_algorithms(words: str) -> tuple[str, ...]:
    if words:
        found = [word.strip() for word in words.split(",")]
    else:
        kernel = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
        found = [_LOOPBACK_CONGESTION, kernel]
    return tuple(dict.fromkeys(found))


class _Measurement:
    def __init__(self, directory: Path, size: int, chunk: int, threads: int) -> None:
        self.source = directory / "source"
        self.target = directory / "target"
        self.certificate = directory / "certificate"
        self.size, self.chunk, self.threads = size, chunk, threads
        print_progress("random bytes ")
        write_random(self.source, size)

    def measure_algorithm(
        self, congestion: str, counts: tuple[int, ...], rounds: int
    ) -> dict[str, Any]:
        print_progress(f"\n{congestion} ")
        series = Series(_WARM_UP_ROUNDS)
        subjects: list[Callable[[], None]] = []
        for streams in counts:
            subjects.append(partial(self._run_iperf3, series, congestion, streams))
            for name in (_RAW, _AEAD, _PIPE):
                setup = LinkSetup(
                    encrypt=name != _RAW,
                    piped=name == _PIPE,
                    streams=streams,
                    threads=self.threads,
                    chunk_bytes=self.chunk,
                    congestion=congestion,
                )
                subjects.append(partial(self._run_amst, series, (name, streams), setup))
        run_interleaved(subjects, rounds, _WARM_UP_ROUNDS, lambda done, of: print_progress("."))
        return summarize(series, counts)

    def _run_iperf3(self, series: Series, congestion: str, streams: int) -> None:
        moved = iperf3.measure(streams, total_bytes=self.size, congestion=congestion)
        series.add((_IPERF3, streams), gbps=moved.gbps, cpu=moved.cpu_s_per_gib)

    def _run_amst(self, series: Series, key: _Key, setup: LinkSetup) -> None:
        with open_link(setup, self.source, self.target) as ends:
            if setup.protocol == 3 and ends.congestion != setup.congestion:
                raise BenchError(
                    f"congestion control {setup.congestion} is not available on this host"
                )
            moved = run_transfer(ends, self.source)
        series.add(key, gbps=moved.gbps, cpu=moved.cpu_s_per_gib)

    def copy_s_per_gib(self) -> float:
        """Measure the CPU seconds per GiB of one copy of the source into prefaulted memory.

        Any transfer this large pays that cost on top of a transfer from the CPU cache.
        """
        seconds = []
        with self.source.open("rb") as source, self.target.open("w+b") as target:
            target.truncate(self.size)
            with (
                mmap.mmap(source.fileno(), self.size, _MMAP_FLAGS, mmap.PROT_READ) as read,
                mmap.mmap(target.fileno(), self.size, _MMAP_FLAGS) as written,
                memoryview(read) as data,
                memoryview(written) as room,
            ):
                for _ in range(_COPY_RUNS):
                    began = time.process_time()
                    room[:] = data
                    seconds.append(time.process_time() - began)
        return percentile(seconds, 0.5) / (self.size / GIB)

    def measure_v1(self, rounds: int) -> tuple[float | None, str]:
        """Measure protocol v1 (one TLS stream in Python) in Gbit/s, or return why it was skipped."""
        if importlib.util.find_spec("novacron.dwcp.amst.links.v1.link") is None:
            return None, "novacron.dwcp.amst.links.v1.link does not exist"
        print_progress("\nv1 ")
        write_certificate(self.certificate)
        setup = LinkSetup(protocol=1, chunk_bytes=self.chunk, certificate=str(self.certificate))
        series = Series(_WARM_UP_ROUNDS)
        for _ in range(_WARM_UP_ROUNDS + min(rounds, 3)):
            self._run_amst(series, (_V1, 1), setup)
            print_progress(".")
        return series.median("gbps", (_V1, 1)), ""


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{result['rounds']} rounds of {result['size_bytes'] / 2**30:g} GiB over loopback, "
        f"chunks of {result['chunk_bytes'] // 1024} KiB, {result['threads']} threads; "
        "Gbit/s, medians (interquartile range)"
    ]
    for algorithm, found in result["by_congestion"].items():
        counts = list(found["iperf3_gbps"])
        lines += ["", f"{algorithm:<20}" + "".join(f"{n:>18}" for n in counts) + "   streams"]
        for name, words in _LABELS.items():
            speeds = found["iperf3_gbps" if name == _IPERF3 else f"amst_{name}_gbps"]
            cells = [f"{speeds[n]:.2f} ({found['iqr_gbps'][name][n]:.2f})" for n in counts]
            cost = found["cpu_s_per_gib"][name]
            lines.append(
                f"{words:<20}" + "".join(f"{c:>18}" for c in cells) + f"   {cost:.3f} CPU s/GiB"
            )
        lines.append(
            f"best AMST / best iperf3: plaintext {found['ratio_raw']:.3f}, "
            f"encrypted {found['ratio_aead']:.3f}; CPU {found['cpu_ratio_raw']:.2f} times"
        )
    v1 = result["v1_gbps"]
    lines += ["", f"v1 {v1:.2f}" if v1 is not None else f"v1: {result['v1_skipped']}"]
    lines.append(f"one copy from memory to memory: {result['copy_s_per_gib']:.3f} CPU s/GiB")
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, (left, right) = subplots(1, 2, width=11.0, height=4.2)
    counts = list(result["iperf3_gbps"])
    colours = {_IPERF3: "#7c8796", _RAW: "#2f6fab", _AEAD: "#d9822b", _PIPE: "#4c9a62"}
    for number, (name, words) in enumerate(_LABELS.items()):
        speeds = result["iperf3_gbps" if name == _IPERF3 else f"amst_{name}_gbps"]
        positions = [index + 0.22 * (number - 1.5) for index in range(len(counts))]
        left.bar(
            positions, [speeds[n] for n in counts], width=0.2, label=words, color=colours[name]
        )
    left.set_xticks(range(len(counts)), counts)
    left.set_xlabel("streams")
    left.set_ylabel("Gbit/s")
    left.set_title(f"plaintext {result['ratio_raw']:.2f}, encrypted {result['ratio_aead']:.2f}")
    left.legend()
    costs = result["cpu_s_per_gib"]
    right.bar([_LABELS[name] for name in costs], list(costs.values()), color=list(colours.values()))
    right.set_ylabel("CPU s/GiB, both ends")
    right.set_title(f"n = {result['rounds']}")
    save(figure, path, result["environment"])
