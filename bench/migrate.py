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

from bench.bare_qemu import DEADLINE, MEMORY, Bare
from bench.harness import BenchError, interleaved
from bench.lab.netns import Lab, LabError, Veth
from bench.lab_nodes import LabNode, Site, nodes
from guest.build import APPEND, GuestError, build
from guest.disk import build_disk
from guest.node import end_processes
from novacron.units import MIB

FILLED = 300
"""Guest memory filled with the guest's own files."""
WRITTEN = 200
PORT = 4444
ENOUGH = 30.0
"""Cancels a migration that does not converge; the baselines would run for ever."""
FEWEST_RESENT = 4000
"""With fewer, data still queued from the first round would skew the cost per page."""

LINKS = (0.1, 1.0, 2.5, 5.0, 0.0)
GUESTS = {"idle": "dirty 0", **{f"{n} words": f"dirty 20000 {n} {WRITTEN}" for n in (8, 64, 512)}}
ON_IMAGE = "idle, on an image"
"""Both hosts have the image, and the guest has cached its files, like a long-running one."""
CACHED, OWN = 200, 100
"""Guest memory holding the image's files, and other memory in use."""
READ = "mkdir -p /mnt/disk && mount -o ro /dev/vda /mnt/disk && cat /mnt/disk/*.so* >/dev/null"
CELLS = {
    "some": ((1.0,), ("idle", "64 words", ON_IMAGE)),
    "all": (LINKS, (*GUESTS, ON_IMAGE)),
    "image": (LINKS, (ON_IMAGE,)),
}

PEERS: dict[str, tuple[tuple[str, ...], dict[str, Any]]] = {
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
        default=FILLED,
        metavar="MIB",
        help="guest memory to fill (default: %(default)s)",
    )
    parser.add_argument(
        "--peers", nargs="+", choices=PEERS, default=PEERS, help="QEMU methods to compare with"
    )
    parser.add_argument(
        "--enough",
        type=float,
        default=ENOUGH,
        metavar="SECONDS",
        help="migration timeout, added to the time the link needs for all RAM (default: %(default)s)",
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    try:
        files = build(_say)
    except GuestError as exc:
        raise BenchError(str(exc)) from exc
    links, guests = CELLS[args.cells]
    # Run the image workload last: the files it reads stay in the guest's memory.
    guests = tuple(sorted(args.guests or guests, key=lambda guest: guest == ON_IMAGE))
    cells = [(link, guest) for guest in guests for link in args.links or links]
    folder = Path(tempfile.mkdtemp(prefix="novacron-bench-migrate-"))
    folder.chmod(0o755)
    try:
        _say("Building the disk image")
        build_disk(folder / "disk.qcow2", CACHED if ON_IMAGE in guests else 1)
        with Lab() as lab:
            return {"cells": _cells(lab, folder, files, cells, args), "runs": args.runs}
    except LabError as exc:
        raise BenchError(str(exc)) from exc
    finally:
        end_processes(folder)
        shutil.rmtree(folder, ignore_errors=True)


def _say(text: str) -> None:
    print(text, file=sys.stderr)


def _cells(
    lab: Lab, folder: Path, files: tuple[Path, Path], cells: Any, args: argparse.Namespace
) -> list[dict[str, Any]]:
    places = lab.namespace("a"), lab.namespace("b")
    cable = lab.veth(*places)
    addresses = cable.address_a, cable.address_b
    for place in places:
        place.configure("link set lo up")
    sites = [
        Site(place, address, settings={"vm.memory_overcommit": "10"})
        for place, address in zip(places, addresses, strict=True)
    ]
    with nodes(folder, *sites) as pair, contextlib.ExitStack() as stack:
        ours = Ours(pair, cable, folder, files)
        theirs = stack.enter_context(contextlib.closing(Theirs(cable, folder, files)))
        found = []
        on_image = False
        for link, guest in cells:
            if link:
                cable.shape(link * 1e9)
            else:
                cable.unshape()
            if guest == ON_IMAGE and not on_image:
                on_image = True
                for one in (ours, theirs):
                    one.hold(False)
                    one.tell(f"fill {OWN}")
                    one.run(READ)
                    one.hold(True)
                    one.filled = True
            found.append(_cell(ours, theirs, link, guest, args))
        return found


def _cell(
    ours: Ours, theirs: Theirs, link: float, guest: str, args: argparse.Namespace
) -> dict[str, Any]:
    peers = [name for name in args.peers if name != ENCRYPTED or not link]
    taken: dict[str, list[Figures]] = {name: [] for name in ("ours", *peers)}
    enough = args.enough + (MEMORY * 8 / (link * 1e9) if link else 0)
    writes = GUESTS.get(guest, GUESTS["idle"])

    def move(name: str) -> None:
        if taken[name] and math.isinf(taken[name][0]["seconds"]):
            return  # it would only time out again
        # The other guest stays paused, so that it uses no CPU.
        one = ours if name == "ours" else theirs
        if one is ours and guest == ON_IMAGE:
            ours.wait_indexed()
        one.hold(False)
        if not one.filled:
            one.tell(f"fill {args.filled}")
        # Writes are random: without a refill, each migration would find less to compress.
        one.filled = writes == GUESTS["idle"]
        one.tell(writes)
        taken[name].append(ours.move(enough) if one is ours else theirs.move(name, enough))
        one.tell(GUESTS["idle"])
        if one is ours and not one.tell("check").startswith("good"):
            raise BenchError("the guest lost a memory write during migration")
        one.hold(True)

    interleaved([partial(move, name) for name in taken], args.runs, warm_up=0)
    cell = {"link_gbps": link, "guest": guest, "limit_seconds": enough, **compared(taken)}
    _say(as_text({"cells": [cell]}))
    return cell


def compared(taken: Mapping[str, list[Figures]]) -> dict[str, Any]:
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


class Meter:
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


def _resent(pages: float, wire_bytes: float) -> Figures:
    return {"bytes_per_resent_page": wire_bytes / pages} if pages >= FEWEST_RESENT else {}


class Ours:
    """A VM that NovaCron migrates back and forth between two nodes."""

    def __init__(
        self, pair: list[LabNode], cable: Veth, folder: Path, files: tuple[Path, Path]
    ) -> None:
        self._here, self._there = pair
        self._cable = cable
        self.filled = False
        images: dict[str, str] = {}
        for node in pair:
            for name, file in zip(("kernel", "initrd"), files, strict=True):
                images.setdefault(name, _import(node, file, name))
            _import(node, folder / "disk.qcow2", "disk", "disk")
        machine = {"name": "web", "memory_bytes": MEMORY, "cpus": 1, "append": APPEND, **images}
        _task(self._here, "vms", machine | {"image": "disk"})
        # A dry run introduces the nodes to each other.
        self._here.ask("vms/web/migrate/plan", {"to": self._there.peer})
        self.hold(True)

    def tell(self, request: str) -> str:
        return self._execute("memory", *request.split())

    def run(self, text: str) -> None:
        self._execute("sh", "-c", text)

    def _execute(self, *words: str) -> str:
        """Run a guest command, retrying while the agent is starting or lagging after a pause."""
        command = {"command": words, "timeout": DEADLINE}
        give_up = time.monotonic() + DEADLINE
        while True:
            with contextlib.suppress(BenchError):
                return str(self._here.ask("vms/web/exec", command)["stdout"])
            if time.monotonic() > give_up:
                raise BenchError("timed out waiting for the guest agent")
            time.sleep(0.5)

    def hold(self, still: bool) -> None:
        self._here.ask(f"vms/web/{'pause' if still else 'resume'}", {})

    def wait_indexed(self) -> None:
        """Wait until the source node has indexed the image, a few seconds after the VM arrives."""
        give_up = time.monotonic() + DEADLINE
        while not list(self._here.data.glob("vm/pool/images/*.index")):
            if time.monotonic() > give_up:
                raise BenchError("timed out waiting for the node to index the image")
            time.sleep(0.5)

    def move(self, enough: float) -> Figures:
        meter = Meter(self._cable)
        result = _task(self._here, "vms/web/migrate", {"to": self._there.peer}, enough)
        if not result:
            return {"seconds": math.inf}
        used, pages = meter.read(), result["pages"]
        self._here, self._there = self._there, self._here
        with_headers = used["bytes"] / result["sent_bytes"]
        return {
            "seconds": result["memory_seconds"],
            "task_seconds": result["seconds"],
            "downtime_ms": result["downtime_seconds"] * 1000,
            **used,
            **_resent(pages["resent_pages"], pages["resent_wire_bytes"] * with_headers),
        }


def _import(node: LabNode, file: Path, name: str, kind: str = "boot") -> str:
    """Import *file* as an image from a temporary web server, since uploads need a WebSocket."""
    with node.namespace.entered():
        server = socketserver.TCPServer(
            ("127.0.0.1", 0), partial(_Files, directory=str(file.parent))
        )
    with server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            url = f"http://127.0.0.1:{server.server_address[1]}/{file.name}"
            return str(_task(node, "images", {"url": url, "name": name, "kind": kind})["id"])
        finally:
            server.shutdown()


class _Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        """Suppress request logging."""


def _task(
    node: LabNode, path: str, body: Mapping[str, Any], enough: float = math.inf
) -> dict[str, Any]:
    """Run an API task and return its result, or {} if it is cancelled after *timeout* seconds."""
    task = node.ask(path, body)["task"]
    give_up = time.monotonic() + enough
    while task["state"] not in ("done", "failed", "cancelled"):
        if time.monotonic() > give_up:
            with contextlib.suppress(BenchError):
                node.ask(f"tasks/{task['id']}/cancel", {})
        time.sleep(0.2)
        task = node.ask(f"tasks/{task['id']}")
    if task["state"] == "cancelled":
        return {}
    if task["state"] != "done":
        raise BenchError(f"{path}: {task['error']}")
    result: dict[str, Any] = task["result"]
    return result


class Theirs:
    """The same guest run and migrated by plain QEMU."""

    def __init__(self, cable: Veth, folder: Path, files: tuple[Path, Path]) -> None:
        self._cable = cable
        self._places = cable.a, cable.b
        self._addresses = cable.address_a, cable.address_b
        self.filled = False
        self._folder = folder
        self._files = files
        self._at = 0
        self._number = 0
        (folder / "keys.psk").write_text(f"qemu:{secrets.token_hex(32)}\n")
        self._guest = self._start(0, incoming=False)
        give_up = time.monotonic() + DEADLINE
        while b"ready" not in self._guest.console.read_bytes():
            if time.monotonic() > give_up:
                raise BenchError("timed out waiting for the guest to boot")
            time.sleep(0.1)
        self.hold(True)

    def close(self) -> None:
        self._guest.end()

    def _without_end(self, waiting: Bare) -> Figures:
        """Cancel a migration that does not converge, leaving the guest on the source."""
        self._guest.execute("migrate_cancel")
        while self._guest.execute("query-migrate")["status"] not in (
            "cancelled",
            "completed",
            "failed",
        ):
            time.sleep(0.02)
        waiting.end()
        self.hold(False)
        return {"seconds": math.inf}

    def tell(self, request: str) -> str:
        return self._guest.ask_guest(request)

    def run(self, text: str) -> None:
        self._guest.run_in_guest(text)

    def hold(self, still: bool) -> None:
        self._guest.execute("stop" if still else "cont")

    def _start(self, place: int, *, incoming: bool) -> Bare:
        self._number += 1
        folder = self._folder / f"qemu-{self._number}"
        folder.mkdir()
        return Bare(self._places[place], folder, self._files, incoming=incoming)

    def move(self, name: str, enough: float) -> Figures:
        capabilities, parameters = PEERS[name]
        target = 1 - self._at
        waiting = self._start(target, incoming=True)
        switched = [{"capability": one, "state": True} for one in capabilities]
        switched += [
            {"capability": one, "state": False}
            for one in ("multifd", "xbzrle")
            if one not in capabilities
        ]
        for one, end in ((self._guest, "client"), (waiting, "server")):
            creds = one.credentials(self._folder, end) if name == ENCRYPTED else ""
            all_parameters = {"max-bandwidth": 2**40, "tls-creds": creds, **parameters}
            one.execute("migrate-set-capabilities", {"capabilities": switched})
            one.execute("migrate-set-parameters", all_parameters)
        uri = f"tcp:{self._addresses[target]}:{PORT}"
        waiting.execute("migrate-incoming", {"uri": uri})
        meter, began = Meter(self._cable), time.time()
        self._guest.execute("migrate", {"uri": uri})
        again: list[tuple[int, float]] = []  # pages and bytes so far, after the first round

        def look() -> str:
            found = self._guest.execute("query-migrate")
            if found["status"] == "failed":
                raise BenchError(f"native QEMU migration ({name}) failed: {found}")
            if memory := found.get("ram"):
                pages = memory["normal"] + found.get("xbzrle-cache", {}).get("pages", 0)
                if (pages + memory["duplicate"]) * memory["page-size"] >= memory["total"]:
                    again.append((pages, meter.read()["bytes"]))
            return str(found["status"])

        def resent() -> Figures:
            return _resent(again[-1][0] - again[0][0], again[-1][1] - again[0][1]) if again else {}

        while look() != "completed":
            if time.time() > began + enough:
                return resent() | self._without_end(waiting)
            time.sleep(0.02)
        while waiting.execute("query-status")["status"] != "running":
            time.sleep(0.005)
        look()
        # Use the events: QEMU's statistics stop once the last bytes are in the socket buffer.
        stopped, resumed = self._guest.events["STOP"], waiting.events["RESUME"]
        figures = {"seconds": resumed - began, "downtime_ms": (resumed - stopped) * 1000}
        figures |= meter.read() | resent()
        self._guest.end()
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
