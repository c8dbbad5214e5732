"""Benchmark node boot time to READY and to the first list of VMs, and the share of imports.

Times a node from process start to READY, on a data directory with one stopped VM (`boot`) and an
empty one (`first_boot`). `import_floor` only imports the same third-party modules. It is not a
strict bound, because a node overlaps imports with I/O.

- `ratio_p50`, `ratio_p99`: boot / the floor's median; p99 needs 100 runs
- `ratio_to_trio_pydantic`: boot / all of `python -c "import trio, pydantic"`, medians
- `serving`: from just before the fork to the last byte of the first response that lists the VM
- `serving_to_trio_pydantic`, `serving_to_ready`: `serving` / that import, and / `boot`, medians;
  the first should stay within `MAX_SERVING_RATIO`
- `all_loaded`: from process start, like `boot`, until the last feature has loaded; this includes
  the second for which the node leaves the CPU to the first requests
- `cpu_ms.vm_list`: CPU time of that command, without the node's
- `floor_modules`: differences between the imports; the lists should be empty
- `boot_seen_from_outside`: cross-check, from fork to ready file
- `rss_mib`, `stop_ms`: memory two seconds after READY, or once all has loaded; SIGTERM to exit
- `peers.etcd`: etcd from start to healthy, including an election timeout unless `fresh`

The client is the benchmark's own process. It sleeps until the node announces READY, so it takes no
CPU time from the boot.

`--profile member` restarts one of three voters, which has 20 running and 1,000 stopped VMs. It
needs root, QEMU and etcd. `member.answer` ends with the first response that lists all of them in
their states, and `member.lease` when another voter has the member's next heartbeat.
`answer_to_serving` divides by `serving` of a single node, measured in turn.
bench/boot/datacenter.py explains `--profile datacenter`.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from bench.boot import datacenter, etcd, member
from bench.boot.floor import filter_third_party
from bench.boot.processes import time_python, time_vm_list
from bench.boot.serving import VmLister, store_vm
from bench.harness import (
    ROOT,
    BenchError,
    child_environment,
    percentile,
    percentiles,
    print_progress,
    python_command,
    run_interleaved,
)
from bench.nodes.node import BootedNode, cpu_seconds

MAX_SERVING_RATIO = 2.9
"""The budget of the first answer, in multiples of `import trio, pydantic`."""
_WARM_UP_RUNS = 2
_MIN_SAMPLES = 3
"""Minimum number of first-boot and idle samples; a large ``--runs`` raises it."""
_IDLE_SECONDS = 2.0
"""Wait after READY before measuring memory and shutdown, so that background start-up finishes."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--runs", type=int, help="boots measured (default: 100, or 20 with --profile member)"
    )
    parser.add_argument(
        "--profile",
        choices=("embedded", "datacenter", "member"),
        default="embedded",
        help="embedded: the defaults (default); datacenter: PostgreSQL, Redis and two peers, each "
        "behind a delay proxy, under each schedule; member: one of three voters, with many VMs",
    )
    parser.add_argument(
        "--rtt-ms",
        type=float,
        default=25.0,
        metavar="MS",
        help="with --profile datacenter: round-trip time to each service (default: 25)",
    )
    for state, default in (("running", 20), ("stopped", 1000)):
        parser.add_argument(
            f"--{state}",
            type=int,
            default=default,
            metavar="N",
            help=f"with --profile member: the member's {state} VMs (default: {default})",
        )
    parser.add_argument(
        "--peers", action="store_true", help="also time etcd from start to healthy in each run"
    )


class Series:
    """Measurements of each run, starting with the warm-up runs."""

    def __init__(self) -> None:
        self.boot: list[float] = []
        self.boot_cpu: list[float] = []
        self.serving: list[float] = []
        self.serving_cpu: list[float] = []
        self.all_loaded: list[float] = []
        self.outside: list[float] = []
        self.floor: list[float] = []
        self.floor_cpu: list[float] = []
        self.reference: list[float] = []
        self.reference_cpu: list[float] = []
        self.phases: dict[str, list[float]] = {}
        self.etcd: list[float] = []


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.runs is None:
        args.runs = 20 if args.profile == "member" else 100
    if args.runs < 1:
        raise BenchError("--runs must be at least 1")
    if args.profile == "member":
        if args.peers or min(args.running, args.stopped) < 1:
            raise BenchError(
                "--profile member requires a running and a stopped VM and does not support --peers"
            )
        return member.measure(args.runs, args.running, args.stopped)
    if args.profile == "datacenter":
        if args.peers or not 0 <= args.rtt_ms <= 10_000:
            raise BenchError(
                "--profile datacenter requires --rtt-ms from 0 to 10000 and does not support --peers"
            )
        return datacenter.measure(args.runs, args.rtt_ms)
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as directory:
        return _Measurement(Path(directory), args.runs, args.peers).run()


class _Measurement:
    def __init__(self, directory: Path, runs: int, peers: bool) -> None:
        self.directory = directory
        self.runs = runs
        self.peers = peers
        self.data_dir = directory / "data"
        self.modules_file = directory / "modules.json"
        self.series = Series()
        self.lister: VmLister
        self.floor_modules: dict[str, Any] = {}

    def run(self) -> dict[str, Any]:
        print_progress("first boots ")
        first = [
            self._time_first_boot(number)
            for number in range(max(_MIN_SAMPLES, min(10, self.runs // 10)))
        ]
        self.lister = store_vm(self.data_dir)
        modules = self._list_boot_imports()
        print_progress("\nboots and import floors, interleaved ")
        subjects = [self._time_boot, self._time_imports, self._time_reference]
        if self.peers:
            subjects.append(self._time_etcd_start)
        run_interleaved(subjects, self.runs, _WARM_UP_RUNS, lambda done, of: print_progress("."))
        print_progress("\nidle ")
        idle = [
            self._measure_idle_node() for _ in range(max(_MIN_SAMPLES, min(20, self.runs // 5)))
        ]
        print_progress("\ncommands\n")
        commands = self._time_commands()
        series = self.series
        reference = series.reference[_WARM_UP_RUNS:]
        boot, floor = series.boot[_WARM_UP_RUNS:], series.floor[_WARM_UP_RUNS:]
        serving = percentiles(series.serving[_WARM_UP_RUNS:])
        result: dict[str, Any] = {
            "runs": self.runs,
            "import_floor": percentiles(floor),
            "boot": percentiles(boot),
            "ratio_p50": round(percentile(boot, 0.50) / percentile(floor, 0.50), 4),
            "ratio_p99": round(percentile(boot, 0.99) / percentile(floor, 0.50), 4),
            "trio_pydantic": percentiles(reference),
            "ratio_to_trio_pydantic": round(percentile(boot, 0.5) / percentile(reference, 0.5), 4),
            "serving": serving,
            "serving_to_trio_pydantic": round(serving["p50"] / percentile(reference, 0.5), 4),
            "serving_to_ready": round(serving["p50"] / percentile(boot, 0.5), 4),
            "all_loaded": percentiles(series.all_loaded[_WARM_UP_RUNS:]),
            "boot_seen_from_outside": percentiles(series.outside[_WARM_UP_RUNS:]),
            "cpu_ms": {
                "boot": _percentiles_ms(series.boot_cpu[_WARM_UP_RUNS:]),
                "serving": _percentiles_ms(series.serving_cpu[_WARM_UP_RUNS:]),
                "import_floor": _percentiles_ms(series.floor_cpu[_WARM_UP_RUNS:]),
                "trio_pydantic": _percentiles_ms(series.reference_cpu[_WARM_UP_RUNS:]),
                "vm_list": _percentiles_ms(commands[_WARM_UP_RUNS:]),
            },
            "rss_mib": round(percentile([rss for rss, _ in idle], 0.5), 1),
            "stop_ms": _percentiles_ms([stop for _, stop in idle]),
            "first_boot": percentiles(first),
            "phases": {
                name: percentiles(values[_WARM_UP_RUNS:]) for name, values in series.phases.items()
            },
            "floor_modules": {"count": len(modules), **self.floor_modules},
            "peers": {},
        }
        if self.peers:
            fresh = [
                etcd.time_startup(self.directory / f"etcd-fresh-{number}") for number in range(3)
            ]
            existing = percentiles(series.etcd[_WARM_UP_RUNS:])
            result["peers"]["etcd"] = {
                "version": etcd.version(),
                **existing,
                "fresh": percentiles(fresh),
                "boot_ratio_p50": round(result["boot"]["p50"] / existing["p50"], 4),
            }
        return result

    def _time_first_boot(self, number: int) -> float:
        with BootedNode(self.directory / f"fresh-{number}") as node:
            node.stop()
            print_progress(".")
            return node.seconds

    def _list_boot_imports(self) -> list[str]:
        # Not in a first boot: that also imports modules that create the database and certificates,
        # which must not count towards the import floor.
        with BootedNode(self.data_dir, "--modules", str(self.modules_file)) as node:
            node.stop()
        modules = filter_third_party(json.loads(self.modules_file.read_bytes()))
        self.modules_file.write_text(json.dumps(modules))
        return modules

    def _time_boot(self) -> None:
        with BootedNode(self.data_dir) as node:
            self.series.serving.append(self.lister.time_first_list(node))
            self.series.serving_cpu.append(cpu_seconds(node.process.pid))
            self.series.all_loaded.append(node.wait_all_loaded())
            report = node.report()
            node.stop()
        self.series.boot.append(node.seconds)
        self.series.boot_cpu.append(node.cpu_seconds)
        self.series.outside.append(node.outside_seconds)
        for span in report.prelude:
            self._record_phase(span["name"], span["end"] - span["start"])
        for phase in report.phases:
            if phase["end"] is not None:
                self._record_phase(phase["name"], phase["end"] - phase["start"])

    def _record_phase(self, name: str, seconds: float) -> None:
        self.series.phases.setdefault(name, []).append(seconds)

    def _time_imports(self) -> None:
        result = subprocess.run(
            python_command("-m", "bench.boot.floor", str(self.modules_file)),
            cwd=ROOT,
            env=child_environment(),
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        if result.returncode != 0:
            raise BenchError(f"cannot measure the import floor:\n{result.stderr}")
        found = json.loads(result.stdout)
        self.series.floor.append(found["seconds"])
        self.series.floor_cpu.append(found["cpu_seconds"])
        self.floor_modules = {name: found[name] for name in ("failed", "missing", "extra")}

    def _time_reference(self) -> None:
        seconds, cpu = time_python("-c", "import trio, pydantic")
        self.series.reference.append(seconds)
        self.series.reference_cpu.append(cpu)

    def _time_commands(self) -> list[float]:
        with BootedNode(self.data_dir) as node:
            found = [time_vm_list(node) for _ in range(self.runs + _WARM_UP_RUNS)]
            node.stop()
        return found

    def _time_etcd_start(self) -> None:
        self.series.etcd.append(etcd.time_startup(self.directory / "etcd"))

    def _measure_idle_node(self) -> tuple[float, float]:
        with BootedNode(self.data_dir) as node:
            time.sleep(_IDLE_SECONDS)
            node.wait_all_loaded()
            resident = node.resident_mib()
            print_progress(".")
            return resident, node.stop()


def _percentiles_ms(seconds: list[float]) -> dict[str, float]:
    return percentiles([value * 1000 for value in seconds], 2)


def as_text(result: dict[str, Any]) -> str:
    if "rtt_ms" in result:
        return datacenter.as_text(result)
    if "member" in result:
        return member.as_text(result)

    def format_row(name: str, figures: dict[str, float], factor: float = 1000.0) -> str:
        values = "  ".join(f"{key} {figures[key] * factor:8.1f}" for key in ("p50", "p95", "p99"))
        return f"{name:<28} {values} ms"

    lines = [
        f"{result['runs']} runs, boot and import floor interleaved, each in a new process",
        "",
        format_row("boot to READY", result["boot"]),
        format_row("boot to the first VM list", result["serving"]),
        format_row("boot to all features loaded", result["all_loaded"]),
        format_row("import floor", result["import_floor"]),
        format_row("import trio, pydantic", result["trio_pydantic"]),
        format_row("first boot", result["first_boot"]),
        format_row("boot seen from outside", result["boot_seen_from_outside"]),
        format_row("CPU time, boot", result["cpu_ms"]["boot"], 1.0),
        format_row("CPU time, first VM list", result["cpu_ms"]["serving"], 1.0),
        format_row("CPU time, floor", result["cpu_ms"]["import_floor"], 1.0),
        format_row("CPU time, trio and pydantic", result["cpu_ms"]["trio_pydantic"], 1.0),
        format_row("CPU time, vm list", result["cpu_ms"]["vm_list"], 1.0),
        format_row("SIGTERM to exit, idle", result["stop_ms"], 1.0),
        *(format_row(f"  {name}", figures) for name, figures in result["phases"].items()),
        "",
        f"boot p50 / floor p50: {result['ratio_p50']:.3f}   "
        f"boot p99 / floor p50: {result['ratio_p99']:.3f}   idle: {result['rss_mib']:.1f} MiB",
        f"boot p50 / import trio, pydantic p50: {result['ratio_to_trio_pydantic']:.3f}",
        f"first VM list p50 / import trio, pydantic p50: {result['serving_to_trio_pydantic']:.3f} "
        f"(at most {MAX_SERVING_RATIO})   "
        f"first VM list p50 / boot p50: {result['serving_to_ready']:.3f}",
    ]
    for name, peer in result["peers"].items():
        lines += [
            format_row(f"{name} {peer['version']} to healthy", peer),
            format_row(f"{name}, fresh directory", peer["fresh"]),
            f"boot p50 / {name} p50: {peer['boot_ratio_p50']:.3f}",
        ]
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    if "rtt_ms" in result:
        datacenter.plot(result, path)
        return
    if "member" in result:
        member.plot(result, path)
        return
    from bench.plotting import save, subplots

    bars = [("import floor", result["import_floor"]), ("boot to READY", result["boot"])]
    bars.append(("first VM list", result["serving"]))
    bars.append(("all features loaded", result["all_loaded"]))
    bars.append(("first boot", result["first_boot"]))
    for name, peer in result["peers"].items():
        bars.append((f"{name} to healthy", peer))
        bars.append((f"{name}, fresh", peer["fresh"]))
    figure, (left, right) = subplots(1, 2, width=11.0, height=4.2)
    positions = range(len(bars))
    middle = [figures["p50"] * 1000 for _, figures in bars]
    worst = [max(0.0, figures["p99"] - figures["p50"]) * 1000 for _, figures in bars]
    colours = ["#7c8796", "#2f6fab", "#1d4670", "#1b7f4b", "#8fb4d8", "#d9822b", "#eebd8a"][
        : len(bars)
    ]
    left.barh(positions, middle, xerr=[[0] * len(bars), worst], color=colours, capsize=4)
    left.set_yticks(positions, [name for name, _ in bars])
    left.invert_yaxis()
    left.set_xlabel("ms, p50 (whisker: p99)")
    left.set_title(f"boot / floor: {result['ratio_p50']:.2f} (n = {result['runs']})")
    names = list(result["phases"])
    right.barh(
        range(len(names)), [result["phases"][name]["p50"] * 1000 for name in names], color="#2f6fab"
    )
    right.set_yticks(range(len(names)), names)
    right.invert_yaxis()
    right.set_xlabel("ms, p50")
    right.set_title("boot time by phase")
    save(figure, path, result["environment"])
