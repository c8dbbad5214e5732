"""Time and downtime against QEMU's settings, with the same guest, writes, link and limit.

Each guest boots once and migrates back and forth; the other one is paused meanwhile.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness import BenchError, Figures, print_progress, run_interleaved
from bench.vm.migration import report
from bench.vm.migration.bare_qemu import TIMEOUT_SECONDS
from bench.vm.migration.contest import OURS, Contest
from bench.vm.migration.free_memory import warm_free_memory
from bench.vm.migration.hosts import Hosts, open_hosts
from bench.vm.migration.node_vm import NodeVm
from bench.vm.migration.qemu_vm import SETTINGS, QemuVm, resent_page_cost
from guest.disk import build_disk
from novacron.units import KIB, MIB

MEMORY_MIB, FILLED_MIB = 512, 300
SLOW_LINK_SHARE = 0.2
"""Of the filled memory, below 1 Gbit/s: the migrations would otherwise take minutes."""
WRITE_RATE_PAGES = 20_000
"""Per second; two thirds of 1 Gbit/s."""
PAGE_BYTES = 4 * KIB
MULTIFD_CHANNELS = 2
CUT_OFF_LINK_GBPS = 2.5
"""For the rest of a migration that no longer counts."""

BESIDE = "64 words, beside another transfer"
ON_IMAGE = "idle, on an image"
"""Both hosts have the image, and the guest has cached its files, like a long-running one."""
GUESTS = {"idle": 0, "8 words": 8, "64 words": 64, "512 words": 512, BESIDE: 64, ON_IMAGE: 0}
"""The words that each guest changes in a page."""
CACHED_MIB, OTHER_MIB = 200, 100
"""Guest memory holding the image's files, and other memory in use."""
READ_COMMAND = (
    "mkdir -p /mnt/disk && mount -o ro /dev/vda /mnt/disk && cat /mnt/disk/*.so* >/dev/null"
)
BULK_FILE_MIB, BULK_FILES = 64, 128

LINKS = (0.1, 1.0, 2.5, 5.0, 0.0)
CELLS = {
    "some": [
        (0.1, "idle"),
        (0.1, "8 words"),
        (1.0, "idle"),
        (1.0, "64 words"),
        (1.0, BESIDE),
        (1.0, ON_IMAGE),
        (2.5, "64 words"),
        (5.0, "512 words"),
        (0.0, "idle"),
        (0.0, "64 words"),
    ],
    "all": [(link, guest) for link in LINKS for guest in GUESTS],
    "image": [(link, ON_IMAGE) for link in LINKS],
}


@dataclass(frozen=True, slots=True)
class Cell:
    link_gbps: float
    guest: str
    filled_mib: int
    write_rate_pages: int

    @property
    def link_seconds(self) -> float:
        """The time that the link needs for the filled memory, uncompressed."""
        used_mib = self.filled_mib + (CACHED_MIB if self.guest == ON_IMAGE else 0)
        return used_mib * MIB * 8e-9 / self.link_gbps if self.link_gbps else 0.0

    def write_request(self, pages: int) -> str:
        return f"dirty {pages} {GUESTS[self.guest]} {self.filled_mib * 2 // 3}"


def choose_cells(args: argparse.Namespace) -> list[Cell]:
    """Return the cells in an order in which the guests' memory only fills up."""
    pairs = CELLS[args.cells]
    if args.links and args.guests:
        pairs = [(link, guest) for link in args.links for guest in args.guests]
    elif args.links or args.guests:
        links = args.links or dict.fromkeys(link for link, _ in pairs)
        guests = args.guests or dict.fromkeys(guest for _, guest in pairs)
        pairs = [(link, guest) for link in links for guest in guests]
    cells = []
    for link, guest in pairs:
        is_slow = 0 < link < 1
        filled_mib = (args.memory or MEMORY_MIB) * FILLED_MIB // MEMORY_MIB
        filled_mib = args.filled or round(filled_mib * (SLOW_LINK_SHARE if is_slow else 1))
        rate = args.write_rate or round(WRITE_RATE_PAGES * (link if is_slow else 1))
        filled_mib = OTHER_MIB if guest == ON_IMAGE else filled_mib
        cells.append(Cell(link, guest, filled_mib, rate if GUESTS[guest] else 0))
    return sorted(cells, key=lambda cell: (cell.guest == ON_IMAGE, cell.filled_mib))


def measure(args: argparse.Namespace, save: Callable[[dict[str, Any]], None]) -> dict[str, Any]:
    cells = choose_cells(args)
    memory_bytes = (args.memory or MEMORY_MIB) * MIB
    result: dict[str, Any] = {"cells": [], "runs": args.runs}
    with contextlib.ExitStack() as stack:
        # In memory, so that the other transfer competes for the link and not for the disk.
        bulk = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        settings = {"dwcp.amst.directories": f'["{bulk}"]', "dwcp.hde.dedup": "never"}
        hosts = stack.enter_context(
            open_hosts(settings | dict(args.set), args.checkout, fixed_downtime_limit=True)
        )
        image = hosts.folder / "disk.qcow2"
        build_disk(image, CACHED_MIB if cells[-1].guest == ON_IMAGE else 1)
        theirs = QemuVm(hosts, memory_bytes, MULTIFD_CHANNELS, image)
        stack.callback(theirs.close)
        ours = NodeVm(hosts, {"name": "web", "memory_bytes": memory_bytes}, image)
        vms: tuple[NodeVm | QemuVm, ...] = ours, theirs
        for vm in vms:
            vm.wait_booted()
            vm.set_paused(True)
        content = None
        for cell in cells:
            if content != (content := (cell.filled_mib, cell.guest == ON_IMAGE)):
                with ThreadPoolExecutor() as pool:
                    list(pool.map(partial(_fill, cell), vms))
            result["cells"].append(_measure_cell(hosts, ours, theirs, cell, bulk, args))
            print_progress(report.as_text({"cells": result["cells"][-1:]}) + "\n")
            save(result)
    return result


def _fill(cell: Cell, vm: NodeVm | QemuVm) -> None:
    vm.set_paused(False)
    vm.run_workload(f"fill {cell.filled_mib}")
    if cell.guest == ON_IMAGE:
        vm.run_shell(READ_COMMAND)
    else:
        _stop_writing(cell, vm)
    vm.set_paused(True)


def _stop_writing(cell: Cell, vm: NodeVm | QemuVm) -> None:
    vm.run_workload(cell.write_request(0))
    # Writes are random: without a refill, each migration would find less to compress.
    vm.run_workload("refill")


def _measure_cell(
    hosts: Hosts, ours: NodeVm, theirs: QemuVm, cell: Cell, bulk: Path, args: argparse.Namespace
) -> dict[str, Any]:
    began = time.monotonic()
    # The likely winner first: its time cuts the others off.
    compresses_first = 0 < cell.link_gbps <= 1
    peers = sorted(
        SETTINGS if args.peers is None else args.peers,
        key=lambda setting: ("zstd" in setting) != compresses_first,
    )
    contest = Contest(peers, args.enough + cell.link_seconds, cell.link_seconds, args.patience)

    def speed_up_link() -> None:
        if 0 < cell.link_gbps < CUT_OFF_LINK_GBPS:
            hosts.cap_link(CUT_OFF_LINK_GBPS)

    def migrate(name: str) -> None:
        if (timeout_seconds := contest.admit(name)) is None:
            return
        vm = ours if name == OURS else theirs
        hosts.cap_link(cell.link_gbps)
        if name == OURS and cell.guest == ON_IMAGE:
            ours.wait_indexed()
        if args.warm_memory:
            warm_free_memory(2 * (args.memory or MEMORY_MIB) * MIB)
        vm.set_paused(False)
        if cell.write_rate_pages:
            vm.run_workload(cell.write_request(cell.write_rate_pages))
        with (
            _bulk_transfer(hosts, vm.side, bulk)
            if cell.guest == BESIDE
            else contextlib.nullcontext()
        ):
            link_bytes, cpu_seconds = hosts.link_bytes(), _host_cpu_seconds()
            if name == OURS:
                figures = ours.migrate(
                    {"max_downtime": args.downtime_limit / 1000}, timeout_seconds
                )
            else:
                figures = theirs.migrate(
                    name, args.downtime_limit, timeout_seconds, on_timeout=speed_up_link
                )
            usage: Figures = {
                "bytes": hosts.link_bytes() - link_bytes,
                "cpu_seconds": _host_cpu_seconds() - cpu_seconds,
            }
        if cell.guest == BESIDE:
            figures.pop("bytes_per_resent_page", None)  # the link's bytes are those of both
        elif math.isfinite(figures["seconds"]):
            figures |= usage
            if name == OURS:
                pages, with_headers = (
                    ours.result["pages"],
                    usage["bytes"] / ours.result["sent_bytes"],
                )
                wire_bytes = pages["resent_wire_bytes"] * with_headers
                figures |= resent_page_cost(pages["resent_pages"], wire_bytes)
        contest.record(name, figures, timeout_seconds)
        print_progress(f"{name}: {figures['seconds']:.2f} s of at most {timeout_seconds:.1f}\n")
        if cell.write_rate_pages:
            _stop_writing(cell, vm)
        if name == OURS:
            ours.run_workload("check")
        vm.set_paused(True)

    run_interleaved([partial(migrate, name) for name in contest.runs], args.runs, warm_up=0)
    write_gbps = cell.write_rate_pages * PAGE_BYTES * 8e-9
    return {
        "link_gbps": cell.link_gbps,
        "guest": cell.guest,
        "filled_mib": cell.filled_mib,
        "write_rate_pages": cell.write_rate_pages,
        "writes_slower_than_link": write_gbps < (cell.link_gbps or math.inf),
        **report.summarize(contest),
        "bench_seconds": round(time.monotonic() - began),
    }


def _host_cpu_seconds() -> float:
    user, nice, system, _, _, hard, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + hard + soft) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def _bulk_transfer(hosts: Hosts, side: int, folder: Path) -> Iterator[None]:
    """Keep the link full with a transfer of random files from the node at *side*."""
    sender, receiver = hosts.nodes[side], hosts.nodes[1 - side]
    files, target = folder / "files", Path(tempfile.mkdtemp(dir=folder))
    if not files.exists():
        files.mkdir()
        (files / "0").write_bytes(os.urandom(BULK_FILE_MIB * MIB))
        for number in range(1, BULK_FILES):
            os.link(files / "0", files / str(number))
    request = {"direction": "send", "node": receiver.peer, "paths": [str(files)]}
    under_way_bytes = hosts.link_bytes() + 8 * MIB
    transfer = sender.request("transfers", request | {"path": f"{target}/", "recursive": True})
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while hosts.link_bytes() < under_way_bytes:
        if time.monotonic() > deadline:
            raise BenchError("timed out waiting for the other transfer to begin")
        time.sleep(0.02)
    yield
    state = sender.request(f"transfers/{transfer['id']}")["state"]
    if state in ("done", "failed", "cancelled"):
        raise BenchError(f"the other transfer ended before the migration: {state}")
    sender.request(f"transfers/{transfer['id']}/cancel", {})
    shutil.rmtree(target, ignore_errors=True)
