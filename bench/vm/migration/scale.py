"""What limits a large migration: CPU time by thread, memory growth, and the cost of a disk.

Two cores cannot fill a datacenter's link, so the rate that the busiest thread allows is an estimate.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness import BenchError, Figures, print_progress, run_interleaved
from bench.lab.netns import run
from bench.vm.migration.hosts import Hosts, open_hosts
from bench.vm.migration.node_vm import NodeVm
from bench.vm.migration.qemu_vm import QemuVm
from bench.vm.migration.thread_cpu import EVENT_LOOP, UNSAMPLED, ThreadMeter, ThreadTime
from guest.disk import FILES
from novacron.units import GIB, MIB

MEMORY_MIB, FILLED_MIB = 4096, 2560
PEERS = ("multifd", "multifd+tls")
EXTENT_MIB = 32
DISK_LINKS_GBPS = (0.0, 1.0)
ENGINE_PREFIX = "nc-"
MIN_SHOWN_SHARE = 0.005
REACHES = {
    "busiest_thread_share": 0.15,
    "cpu_to_multifd": 1.8,
    "cpu_to_multifd_tls": 0.35,
    "source_growth_mib": 256,
    "disk_python_to_engine": 0.3,
    "disk_bytes_ratio": 0.5,
}


def measure(args: argparse.Namespace, save: Callable[[dict[str, Any]], None]) -> dict[str, Any]:
    settings = {"dwcp.amst.threads": str(args.lanes)}
    has_lanes = "migration_lanes" in (args.checkout / "novacron/config/dwcp.py").read_text()
    if has_lanes:
        settings["dwcp.amst.migration_lanes"] = str(args.lanes)
    result: dict[str, Any] = dict.fromkeys(REACHES)
    result |= {"runs": args.runs, "lanes": args.lanes if has_lanes else None}
    for part, measure_part in (("memory", _measure_memory), ("disk", _measure_disk)):
        if part in args.parts:
            with open_hosts(
                settings | dict(args.set), args.checkout, fixed_downtime_limit=True
            ) as hosts:
                result |= measure_part(hosts, args)
            save(result)
    return result


def _measure_memory(hosts: Hosts, args: argparse.Namespace) -> dict[str, Any]:
    memory_mib = args.memory or MEMORY_MIB
    filled_mib = args.filled or memory_mib * FILLED_MIB // MEMORY_MIB
    peers = PEERS if args.peers is None else args.peers
    runs: dict[str, list[Figures]] = {name: [] for name in ("novacron", *peers)}
    threads: dict[str, list[list[ThreadTime]]] = {name: [] for name in runs}
    with contextlib.ExitStack() as stack:
        vms: dict[str, NodeVm | QemuVm] = {}
        if peers:
            theirs = QemuVm(hosts, memory_mib * MIB, args.lanes)
            stack.callback(theirs.close)
            vms |= dict.fromkeys(peers, theirs)
        vms["novacron"] = NodeVm(hosts, {"name": "web", "memory_bytes": memory_mib * MIB})

        def fill(vm: NodeVm | QemuVm) -> None:
            vm.wait_booted()
            vm.run_workload(f"fill {filled_mib}")
            vm.set_paused(True)

        def migrate(name: str) -> None:
            vm = vms[name]
            vm.set_paused(False)
            meter, link_bytes = ThreadMeter(hosts, vm.side), hosts.link_bytes()
            if isinstance(vm, NodeVm):
                options = {"max_downtime": args.downtime_limit / 1000}
                figures = vm.migrate(options, sample=meter.sample)
                used = meter.threads()
                figures |= node_figures(used, filled_mib * MIB)
                figures["source_node_growth_mib"] = meter.growth_bytes("source", "node") / MIB
            else:
                figures = vm.migrate(name, args.downtime_limit, sample=meter.sample)
                used = [thread for thread in meter.threads() if thread.program == "qemu"]
            figures |= {
                "cpu_seconds": _total_seconds(used),
                "ceiling_gbps_estimate": filled_mib * MIB * 8e-9 / _busiest_seconds(used),
                "wire_mib": (hosts.link_bytes() - link_bytes) / MIB,
                "source_growth_mib": meter.growth_bytes("source", "qemu") / MIB,
                "destination_mib": meter.growth_bytes("destination", "qemu") / MIB,
            }
            if name == "novacron":
                vm.run_workload("check")
            vm.set_paused(True)
            runs[name].append(_rounded(figures))
            threads[name].append(used)
            print_progress(f"{name}: {runs[name][-1]}\n")

        print_progress(f"Filling {filled_mib} MiB of each guest\n")
        with ThreadPoolExecutor() as pool:
            list(pool.map(fill, set(vms.values())))
        run_interleaved([partial(migrate, name) for name in runs], args.runs, warm_up=0)
    medians = {name: _medians(figures) for name, figures in runs.items()}
    ours = medians["novacron"]
    return {
        "busiest_thread_share": ours["busiest_thread_share"],
        **{
            f"cpu_to_{name.replace('+', '_')}": round(
                ours["cpu_seconds"] / medians[name]["cpu_seconds"], 3
            )
            for name in peers
        },
        # The worst run: memory that one migration has allocated cannot grow in the next.
        "source_growth_mib": max(one["source_growth_mib"] for one in runs["novacron"]),
        "ceiling_gbps_estimate": ours["ceiling_gbps_estimate"],
        "memory": {
            "memory_mib": memory_mib,
            "filled_mib": filled_mib,
            "methods": {
                name: {**medians[name], "threads": thread_table(threads[name]), "runs": runs[name]}
                for name in runs
            },
        },
    }


def node_figures(threads: Sequence[ThreadTime], data_bytes: int) -> Figures:
    """Return how the work is spread over the nodes' data path: all threads but the event loops."""
    data_path = [one for one in threads if one.program == "node" and one.name != EVENT_LOOP]
    busiest_seconds = _busiest_seconds(data_path)
    return {
        "busiest_thread_share": busiest_seconds / _total_seconds(data_path),
        "data_path_cpu_seconds": _total_seconds(data_path),
        "data_path_ceiling_gbps_estimate": data_bytes * 8e-9 / busiest_seconds,
    }


def _measure_disk(hosts: Hosts, args: argparse.Namespace) -> dict[str, Any]:
    """Migrate a stopped VM: its disk takes the same path as a running one's, without the memory."""
    spec = {"name": "db", "memory_bytes": 128 * MIB, "disk_bytes": args.disk * GIB, "start": False}
    vm = NodeVm(hosts, spec)

    def disk_file() -> Path:
        [file] = vm.source.data.glob("vm/pool/machines/*/*.qcow2")
        return file

    print_progress(f"Writing {args.disk_data} MiB to the disk\n")
    original = hosts.folder / "original.raw"
    write_sparse_disk(original, args.disk * GIB, args.disk_data, library_blocks())
    convert = "qemu-img convert -n --target-is-zero -f raw -O qcow2"
    run([*convert.split(), str(original), str(disk_file())], timeout=3600)
    links = {}
    for gbps in DISK_LINKS_GBPS:
        hosts.cap_link(gbps)
        runs, threads = [], []
        for _ in range(args.runs):
            meter, link_bytes = ThreadMeter(hosts, vm.side), hosts.link_bytes()
            seconds = vm.migrate({}, sample=meter.sample)["seconds"]
            threads.append(meter.threads())
            bytes_ratio = (hosts.link_bytes() - link_bytes) / (args.disk_data * MIB)
            figures = {"seconds": seconds, "bytes_ratio": bytes_ratio, **disk_figures(threads[-1])}
            runs.append(_rounded(figures))
            print_progress(f"disk, {link_name(gbps)}: {runs[-1]}\n")
        links[link_name(gbps)] = {**_medians(runs), "threads": thread_table(threads), "runs": runs}
    # Fails if any of the migrations has changed a byte.
    run(["qemu-img", "compare", "-f", "raw", str(original), str(disk_file())], timeout=3600)
    return {
        # Uncapped, because compression for a slow link would enlarge the engine's part.
        "disk_python_to_engine": links[link_name(0)]["python_to_engine"],
        "disk_bytes_ratio": links[link_name(1)]["bytes_ratio"],
        "disk": {"disk_gib": args.disk, "data_mib": args.disk_data, "links": links},
    }


def disk_figures(threads: Sequence[ThreadTime]) -> Figures:
    """Split the nodes' CPU time: whatever is not in a thread of the C engine counts as Python."""
    nodes = [one for one in threads if one.program == "node"]
    engine_seconds = _total_seconds(one for one in nodes if one.name.startswith(ENGINE_PREFIX))
    python_seconds = _total_seconds(nodes) - engine_seconds
    return {
        "python_to_engine": python_seconds / engine_seconds,
        "python_cpu_seconds": python_seconds,
        "engine_cpu_seconds": engine_seconds,
        "cpu_seconds": _total_seconds(threads),
    }


def link_name(gbps: float) -> str:
    return f"{gbps:g} Gbit/s" if gbps else "uncapped"


def write_sparse_disk(
    path: Path, size_bytes: int, data_mib: int, blocks: Iterator[bytes]
) -> list[int]:
    """Write *blocks* of one MiB in extents spread over the whole disk; return their offsets."""
    starts = range(0, data_mib, EXTENT_MIB)
    stride_bytes = size_bytes // len(starts) // MIB * MIB
    if stride_bytes < EXTENT_MIB * MIB:
        raise BenchError("--disk is too small for --disk-data")
    with path.open("wb") as disk:
        disk.truncate(size_bytes)
        for number, start in enumerate(starts):
            disk.seek(number * stride_bytes)
            disk.writelines(itertools.islice(blocks, min(EXTENT_MIB, data_mib - start)))
    return [n // EXTENT_MIB * stride_bytes + n % EXTENT_MIB * MIB for n in range(data_mib)]


def library_blocks() -> Iterator[bytes]:
    """Yield the libraries one MiB at a time, starting again at their end."""
    pending = bytearray()
    for file in itertools.cycle(sorted(FILES.glob("*.so*"))):
        if file.is_file() and not file.is_symlink():
            pending += file.read_bytes()
        while len(pending) >= MIB:
            yield bytes(pending[:MIB])
            del pending[:MIB]


def _total_seconds(threads: Iterable[ThreadTime]) -> float:
    return sum(one.seconds for one in threads)


def _busiest_seconds(threads: Iterable[ThreadTime]) -> float:
    return max(one.seconds for one in threads if one.name != UNSAMPLED)


def _rounded(figures: Figures) -> Figures:
    return {key: round(value, 3) for key, value in figures.items()}


def _medians(runs: Sequence[Figures]) -> Figures:
    return _rounded({key: median(one[key] for one in runs) for key in runs[0]})


def thread_table(runs: Sequence[Sequence[ThreadTime]]) -> list[dict[str, Any]]:
    """Return medians by thread name, busiest first; numbered threads of a kind share a row."""
    groups: dict[tuple[str, str, str], list[list[float]]] = defaultdict(lambda: [[] for _ in runs])
    for number, threads in enumerate(runs):
        for one in threads:
            name = one.name.rstrip("0123456789").rstrip("-_ ")
            groups[one.host, one.program, name][number].append(one.seconds)
    rows: list[dict[str, Any]] = [
        {
            "host": host,
            "program": program,
            "thread": name,
            "count": round(median(map(len, seconds))),
            "cpu_seconds": round(median(map(sum, seconds)), 3),
            "busiest_seconds": round(median(max(one, default=0.0) for one in seconds), 3),
        }
        for (host, program, name), seconds in groups.items()
    ]
    least_seconds = MIN_SHOWN_SHARE * sum(row["cpu_seconds"] for row in rows)
    shown = [row for row in rows if row["cpu_seconds"] >= least_seconds]
    return sorted(shown, key=lambda row: -row["busiest_seconds"])


def as_text(result: dict[str, Any]) -> str:
    lines = []
    parts = result.get("memory", {}).get("methods", {}).items()
    disks = result.get("disk", {}).get("links", {}).items()
    for name, part in (*parts, *((f"disk, {link}", part) for link, part in disks)):
        lines.append(f"{name}: {part['seconds']:.2f} s, {part['cpu_seconds']:.2f} CPU s")
        if ceiling := part.get("ceiling_gbps_estimate"):
            lines[-1] += f", {part['wire_mib']:.0f} MiB sent"
            lines[-1] += f"; the busiest thread allows an estimated {ceiling:.1f} Gbit/s"
        lines.append(f"  {'host':<12}{'program':<16}{'thread':<16}count   CPU s  busiest")
        lines += [
            "  {host:<12}{program:<16}{thread:<16}{count:5}{cpu_seconds:8.2f}"
            "{busiest_seconds:9.2f}".format(**row)
            for row in part["threads"]
        ]
    for field, reach in REACHES.items():
        if (value := result[field]) is not None:
            missed = "" if value <= reach else ", MISSED"
            lines.append(f"{field:<22} {value:8.3f} (goal {reach}{missed}; n={result['runs']})")
    return "\n".join(lines)
