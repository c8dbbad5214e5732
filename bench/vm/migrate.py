"""Live migration against QEMU's native methods, with the same guest, writes and link."""

from __future__ import annotations

import argparse
import contextlib
import http.server
import math
import os
import secrets
import shutil
import socketserver
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness import BenchError, run_interleaved
from bench.lab.netns import Lab, LabError, Veth
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from bench.vm.bare_qemu import MEMORY_BYTES, BareQemu
from bench.vm.bare_qemu import TIMEOUT_SECONDS as DEADLINE
from guest.build import APPEND, GuestError, build
from guest.disk import build_disk
from guest.node import kill_processes
from novacron.units import MIB

FILLED_MIB = 300
"""Guest memory filled with the guest's own files."""
WRITTEN_MIB = 200
PORT = 4444
TIMEOUT_SECONDS = 30.0
"""Cancels a migration that does not converge; the baselines would run for ever."""
MIN_RESENT_PAGES = 4000
"""With fewer, data still queued from the first round would skew the cost per page."""

LINKS = (0.1, 1.0, 2.5, 5.0, 0.0)
GUESTS = {
    "idle": "dirty 0",
    **{f"{n} words": f"dirty 20000 {n} {WRITTEN_MIB}" for n in (8, 64, 512)},
}
ON_IMAGE = "idle, on an image"
"""Both hosts have the image, and the guest has cached its files, like a long-running one."""
CACHED_MIB, OTHER_MIB = 200, 100
"""Guest memory holding the image's files, and other memory in use."""
READ_COMMAND = (
    "mkdir -p /mnt/disk && mount -o ro /dev/vda /mnt/disk && cat /mnt/disk/*.so* >/dev/null"
)
CELLS = {
    "some": ((1.0,), ("idle", "64 words", ON_IMAGE)),
    "all": (LINKS, (*GUESTS, ON_IMAGE)),
    "image": (LINKS, (ON_IMAGE,)),
}

BASELINES: dict[str, tuple[tuple[str, ...], dict[str, Any]]] = {
    "multifd": (("multifd",), {"multifd-channels": 2, "multifd-compression": "none"}),
    "multifd+zstd": (("multifd",), {"multifd-channels": 2, "multifd-compression": "zstd"}),
    "xbzrle": (("xbzrle",), {"xbzrle-cache-size": 256 * MIB}),
    "multifd+tls": (("multifd",), {"multifd-channels": 2, "multifd-compression": "none"}),
}
"""QEMU migration capabilities and parameters, by method."""
ENCRYPTED = "multifd+tls"
"""Measured only on an uncapped link, for comparison: NovaCron always encrypts."""

Figures = dict[str, float]
FIGURES = (
    "seconds",
    "bytes",
    "downtime_ms",
    "cpu_seconds",
    "bytes_per_resent_page",
    "task_seconds",
)
"""``seconds`` covers RAM only; ``task_seconds`` adds starting QEMU and copying the disk."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--runs",
        type=int,
        default=3,
        help="migrations per method, link and guest (default: %(default)s)",
    )
    parser.add_argument(
        "--cells",
        choices=CELLS,
        default="some",
        help="link and guest combinations: some (a few, at 1 Gbit/s), all, or image (a guest whose image both hosts have, on each link)",
    )
    parser.add_argument(
        "--links",
        type=float,
        nargs="+",
        metavar="GBPS",
        help="link rates, overriding --cells; 0 is uncapped",
    )
    parser.add_argument(
        "--guests",
        nargs="+",
        choices=(*GUESTS, ON_IMAGE),
        help="guest workloads, overriding --cells",
    )
    parser.add_argument(
        "--filled",
        type=int,
        default=FILLED_MIB,
        metavar="MIB",
        help="guest memory to fill (default: %(default)s)",
    )
    parser.add_argument(
        "--peers",
        nargs="+",
        choices=BASELINES,
        default=BASELINES,
        help="QEMU methods to compare with",
    )
    parser.add_argument(
        "--enough",
        type=float,
        default=TIMEOUT_SECONDS,
        metavar="SECONDS",
        help="migration timeout, added to the time the link needs for all RAM (default: %(default)s)",
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    try:
        files = build(_print_progress)
    except GuestError as exc:
        raise BenchError(str(exc)) from exc
    links, guests = CELLS[args.cells]
    # Run the image workload last: the files it reads stay in the guest's memory.
    guests = tuple(sorted(args.guests or guests, key=lambda guest: guest == ON_IMAGE))
    cells = [(link, guest) for guest in guests for link in args.links or links]
    folder = Path(tempfile.mkdtemp(prefix="novacron-bench-migrate-"))
    folder.chmod(0o755)
    try:
        _print_progress("Building the disk image")
        build_disk(folder / "disk.qcow2", CACHED_MIB if ON_IMAGE in guests else 1)
        with Lab() as lab:
            return {"cells": _measure_cells(lab, folder, files, cells, args), "runs": args.runs}
    except LabError as exc:
        raise BenchError(str(exc)) from exc
    finally:
        kill_processes(folder)
        shutil.rmtree(folder, ignore_errors=True)


def _print_progress(text: str) -> None:
    print(text, file=sys.stderr)


def _measure_cells(
    lab: Lab, folder: Path, files: tuple[Path, Path], cells: Any, args: argparse.Namespace
) -> list[dict[str, Any]]:
    namespaces = lab.namespace("a"), lab.namespace("b")
    cable = lab.veth(*namespaces)
    addresses = cable.address_a, cable.address_b
    for place in namespaces:
        place.configure("link set lo up")
    sites = [
        NodeSpec(place, address, settings={"vm.memory_overcommit": "10"})
        for place, address in zip(namespaces, addresses, strict=True)
    ]
    with start_nodes(folder, *sites) as pair, contextlib.ExitStack() as stack:
        ours = NovaCronVm(pair, cable, folder, files)
        theirs = stack.enter_context(contextlib.closing(QemuVm(cable, folder, files)))
        found = []
        on_image = False
        for link, guest in cells:
            if link:
                cable.shape(link * 1e9)
            else:
                cable.remove_rate_limit()
            if guest == ON_IMAGE and not on_image:
                on_image = True
                for one in (ours, theirs):
                    one.set_paused(False)
                    one.run_workload(f"fill {OTHER_MIB}")
                    one.run_shell(READ_COMMAND)
                    one.set_paused(True)
                    one.filled = True
            found.append(_measure_cell(ours, theirs, link, guest, args))
        return found


def _measure_cell(
    ours: NovaCronVm, theirs: QemuVm, link: float, guest: str, args: argparse.Namespace
) -> dict[str, Any]:
    peers = [name for name in args.peers if name != ENCRYPTED or not link]
    taken: dict[str, list[Figures]] = {name: [] for name in ("ours", *peers)}
    enough = args.enough + (MEMORY_BYTES * 8 / (link * 1e9) if link else 0)
    writes = GUESTS.get(guest, GUESTS["idle"])

    def migrate(name: str) -> None:
        if taken[name] and math.isinf(taken[name][0]["seconds"]):
            return  # it would only time out again
        # The other guest stays paused, so that it uses no CPU.
        one = ours if name == "ours" else theirs
        if one is ours and guest == ON_IMAGE:
            ours.wait_indexed()
        one.set_paused(False)
        if not one.filled:
            one.run_workload(f"fill {args.filled}")
        # Writes are random: without a refill, each migration would find less to compress.
        one.filled = writes == GUESTS["idle"]
        one.run_workload(writes)
        taken[name].append(ours.migrate(enough) if one is ours else theirs.migrate(name, enough))
        one.run_workload(GUESTS["idle"])
        if one is ours and not one.run_workload("check").startswith("good"):
            raise BenchError("the guest lost a memory write during migration")
        one.set_paused(True)

    run_interleaved([partial(migrate, name) for name in taken], args.runs, warm_up=0)
    cell = {"link_gbps": link, "guest": guest, "limit_seconds": enough, **summarize(taken)}
    _print_progress(as_text({"cells": [cell]}))
    return cell


def summarize(taken: Mapping[str, list[Figures]]) -> dict[str, Any]:
    """Return each method's medians and NovaCron's ratios to the best baseline (None if unknown)."""
    shown: dict[str, dict[str, float | None]] = {}
    for name, moves in taken.items():
        shown[name] = dict.fromkeys(FIGURES)
        for key in FIGURES:
            found = [one[key] for one in moves if key in one]
            if found and math.isfinite(median(found)):
                shown[name][key] = round(median(found), 3)
    own = shown.pop("ours")

    def ratio(key: str, names: Iterable[str] = shown) -> float | None:
        best = min(filter(None, (shown[name][key] for name in names)), default=None)
        ours = own[key]
        return round(ours / best, 3) if best and ours is not None else None

    return {
        **own,
        "peers": {name: one for name, one in shown.items() if one["seconds"]},
        "without_end": [name for name, one in shown.items() if not one["seconds"]],
        **({"ratio_seconds_to_tls": ratio("seconds", [ENCRYPTED])} if ENCRYPTED in shown else {}),
        **{f"ratio_{key}": ratio(key) for key in ("seconds", "bytes", "downtime_ms")},
        "ratio_resent_bytes": ratio("bytes_per_resent_page"),
    }


class UsageMeter:
    """Measures link traffic and CPU time since its creation."""

    def __init__(self, cable: Veth) -> None:
        self._cable = cable
        self._before = self._totals()

    def read(self) -> Figures:
        return {key: now - self._before[key] for key, now in self._totals().items()}

    def _totals(self) -> Figures:
        """Return link bytes in both directions and host-wide CPU time, kernel included."""
        with self._cable.a.entered():
            devices = Path("/proc/thread-self/net/dev").read_text()
        counts = devices.partition(f"{self._cable.device}:")[2].split()
        user, nice, system, _, _, hard, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
        return {
            "bytes": int(counts[0]) + int(counts[8]),
            "cpu_seconds": (user + nice + system + hard + soft) / os.sysconf("SC_CLK_TCK"),
        }


def _resent_page_cost(pages: float, wire_bytes: float) -> Figures:
    return {"bytes_per_resent_page": wire_bytes / pages} if pages >= MIN_RESENT_PAGES else {}


class NovaCronVm:
    """A VM that NovaCron migrates back and forth between two nodes."""

    def __init__(
        self, pair: list[LabNode], cable: Veth, folder: Path, files: tuple[Path, Path]
    ) -> None:
        self._source, self._destination = pair
        self._cable = cable
        self.filled = False
        images: dict[str, str] = {}
        for node in pair:
            for name, file in zip(("kernel", "initrd"), files, strict=True):
                images.setdefault(name, _import_image(node, file, name))
            _import_image(node, folder / "disk.qcow2", "disk", "disk")
        spec = {"name": "web", "memory_bytes": MEMORY_BYTES, "cpus": 1, "append": APPEND, **images}
        _run_task(self._source, "vms", spec | {"image": "disk"})
        # A dry run introduces the nodes to each other.
        self._source.request("vms/web/migrate/plan", {"to": self._destination.peer})
        self.set_paused(True)

    def run_workload(self, request: str) -> str:
        return self._execute("memory", *request.split())

    def run_shell(self, text: str) -> None:
        self._execute("sh", "-c", text)

    def _execute(self, *words: str) -> str:
        """Run a guest command, retrying while the agent is starting or lagging after a pause."""
        command = {"command": words, "timeout": DEADLINE}
        deadline = time.monotonic() + DEADLINE
        while True:
            with contextlib.suppress(BenchError):
                return str(self._source.request("vms/web/exec", command)["stdout"])
            if time.monotonic() > deadline:
                raise BenchError("timed out waiting for the guest agent")
            time.sleep(0.5)

    def set_paused(self, paused: bool) -> None:
        self._source.request(f"vms/web/{'pause' if paused else 'resume'}", {})

    def wait_indexed(self) -> None:
        """Wait until the source node has indexed the image, a few seconds after the VM arrives."""
        deadline = time.monotonic() + DEADLINE
        while not list(self._source.data.glob("vm/pool/images/*.index")):
            if time.monotonic() > deadline:
                raise BenchError("timed out waiting for the node to index the image")
            time.sleep(0.5)

    def migrate(self, timeout: float) -> Figures:
        meter = UsageMeter(self._cable)
        result = _run_task(self._source, "vms/web/migrate", {"to": self._destination.peer}, timeout)
        if not result:
            return {"seconds": math.inf}
        used, pages = meter.read(), result["pages"]
        self._source, self._destination = self._destination, self._source
        with_headers = used["bytes"] / result["sent_bytes"]
        return {
            "seconds": result["memory_seconds"],
            "task_seconds": result["seconds"],
            "downtime_ms": result["downtime_seconds"] * 1000,
            **used,
            **_resent_page_cost(pages["resent_pages"], pages["resent_wire_bytes"] * with_headers),
        }


def _import_image(node: LabNode, file: Path, name: str, kind: str = "boot") -> str:
    """Import *file* as an image from a temporary web server, since uploads need a WebSocket."""
    with node.namespace.entered():
        server = socketserver.TCPServer(
            ("127.0.0.1", 0), partial(_QuietFileHandler, directory=str(file.parent))
        )
    with server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            url = f"http://127.0.0.1:{server.server_address[1]}/{file.name}"
            return str(_run_task(node, "images", {"url": url, "name": name, "kind": kind})["id"])
        finally:
            server.shutdown()


class _QuietFileHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        """Suppress request logging."""


def _run_task(
    node: LabNode, path: str, body: Mapping[str, Any], timeout: float = math.inf
) -> dict[str, Any]:
    """Run an API task and return its result, or {} if it is cancelled after *timeout* seconds."""
    task = node.request(path, body)["task"]
    deadline = time.monotonic() + timeout
    while task["state"] not in ("done", "failed", "cancelled"):
        if time.monotonic() > deadline:
            with contextlib.suppress(BenchError):
                node.request(f"tasks/{task['id']}/cancel", {})
        time.sleep(0.2)
        task = node.request(f"tasks/{task['id']}")
    if task["state"] == "cancelled":
        return {}
    if task["state"] != "done":
        raise BenchError(f"{path}: {task['error']}")
    result: dict[str, Any] = task["result"]
    return result


class QemuVm:
    """The same guest run and migrated by plain QEMU."""

    def __init__(self, cable: Veth, folder: Path, files: tuple[Path, Path]) -> None:
        self._cable = cable
        self._namespaces = cable.a, cable.b
        self._addresses = cable.address_a, cable.address_b
        self.filled = False
        self._folder = folder
        self._files = files
        self._at = 0
        self._number = 0
        (folder / "keys.psk").write_text(f"qemu:{secrets.token_hex(32)}\n")
        self._guest = self._start(0, incoming=False)
        deadline = time.monotonic() + DEADLINE
        while b"ready" not in self._guest.console.read_bytes():
            if time.monotonic() > deadline:
                raise BenchError("timed out waiting for the guest to boot")
            time.sleep(0.1)
        self.set_paused(True)

    def close(self) -> None:
        self._guest.kill()

    def _cancel_migration(self, waiting: BareQemu) -> Figures:
        """Cancel a migration that does not converge, leaving the guest on the source."""
        self._guest.execute("migrate_cancel")
        while self._guest.execute("query-migrate")["status"] not in (
            "cancelled",
            "completed",
            "failed",
        ):
            time.sleep(0.02)
        waiting.kill()
        self.set_paused(False)
        return {"seconds": math.inf}

    def run_workload(self, request: str) -> str:
        return self._guest.query_guest(request)

    def run_shell(self, text: str) -> None:
        self._guest.run_in_guest(text)

    def set_paused(self, paused: bool) -> None:
        self._guest.execute("stop" if paused else "cont")

    def _start(self, place: int, *, incoming: bool) -> BareQemu:
        self._number += 1
        folder = self._folder / f"qemu-{self._number}"
        folder.mkdir()
        return BareQemu(self._namespaces[place], folder, self._files, incoming=incoming)

    def migrate(self, name: str, timeout: float) -> Figures:
        capabilities, parameters = BASELINES[name]
        target = 1 - self._at
        waiting = self._start(target, incoming=True)
        switched = [{"capability": one, "state": True} for one in capabilities]
        switched += [
            {"capability": one, "state": False}
            for one in ("multifd", "xbzrle")
            if one not in capabilities
        ]
        for one, end in ((self._guest, "client"), (waiting, "server")):
            creds = one.ensure_tls_credentials(self._folder, end) if name == ENCRYPTED else ""
            all_parameters = {"max-bandwidth": 2**40, "tls-creds": creds, **parameters}
            one.execute("migrate-set-capabilities", {"capabilities": switched})
            one.execute("migrate-set-parameters", all_parameters)
        uri = f"tcp:{self._addresses[target]}:{PORT}"
        waiting.execute("migrate-incoming", {"uri": uri})
        meter, began = UsageMeter(self._cable), time.time()
        self._guest.execute("migrate", {"uri": uri})
        again: list[tuple[int, float]] = []  # pages and bytes so far, after the first round

        def poll_status() -> str:
            found = self._guest.execute("query-migrate")
            if found["status"] == "failed":
                raise BenchError(f"native QEMU migration ({name}) failed: {found}")
            if memory := found.get("ram"):
                pages = memory["normal"] + found.get("xbzrle-cache", {}).get("pages", 0)
                if (pages + memory["duplicate"]) * memory["page-size"] >= memory["total"]:
                    again.append((pages, meter.read()["bytes"]))
            return str(found["status"])

        def resent() -> Figures:
            return (
                _resent_page_cost(again[-1][0] - again[0][0], again[-1][1] - again[0][1])
                if again
                else {}
            )

        while poll_status() != "completed":
            if time.time() > began + timeout:
                return resent() | self._cancel_migration(waiting)
            time.sleep(0.02)
        while waiting.execute("query-status")["status"] != "running":
            time.sleep(0.005)
        poll_status()
        # Use the events: QEMU's statistics stop once the last bytes are in the socket buffer.
        stopped, resumed = self._guest.events["STOP"], waiting.events["RESUME"]
        figures = {"seconds": resumed - began, "downtime_ms": (resumed - stopped) * 1000}
        figures |= meter.read() | resent()
        self._guest.kill()
        self._guest, self._at = waiting, target
        return figures


def as_text(result: dict[str, Any]) -> str:
    lines = []
    for cell in result["cells"]:
        link = f"{cell['link_gbps']:g} Gbit/s" if cell["link_gbps"] else "uncapped"
        lines.append(f"{link}, guest: {cell['guest']}")
        endless = dict.fromkeys(cell["without_end"])
        for name, one in {"NovaCron": cell, **cell["peers"], **endless}.items():
            text = f"did not converge within {cell['limit_seconds']:.0f} s"
            if one and one["seconds"]:
                text = f"{one['seconds']:7.2f} s {one['bytes'] / 1e6:8.1f} MB "
                text += f"{one['downtime_ms']:6.0f} ms {one['cpu_seconds']:6.1f} CPU s"
                if resent := one["bytes_per_resent_page"]:
                    text += f" {resent:6.0f} bytes per re-sent page"
            lines.append(f"  {name:<13} {text}")
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    cells = result["cells"]
    figure, axes = subplots(1, len(cells), width=4.0 * len(cells), height=2.6)
    for axis, cell in zip(axes if len(cells) > 1 else [axes], cells, strict=True):
        shown = {"NovaCron": cell, **cell["peers"]}
        axis.barh(list(shown), [(one["bytes"] or 0) / 1e6 for one in shown.values()], height=0.6)
        axis.set_title(f"{cell['link_gbps']:g} Gbit/s, {cell['guest']}")
        axis.set_xlabel("MB on the wire")
    save(figure, path, result["environment"])
