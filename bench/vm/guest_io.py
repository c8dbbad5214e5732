"""A guest's disks and network under a node, against a bare QEMU with Proxmox's recommended settings.

The node's VM has the defaults of a new one. The bare QEMU has cache=none, an I/O thread for each
virtio-blk disk, a receive ring of 1,024 and, if the host has it, vhost-net. It has aio=native in
place of io_uring, which would bypass the node's system call filter. A second VM of the node has
--disk-cache cached and --nic-ring 256, as those of earlier releases do.

All three run guest/virtio_load.c, which needs a few dozen instructions for a request, on fully
written qcow2 files in one directory. They take turns, and each cell is a median. A sample starts
with none of the disks in the page cache, and ends when the host has synced them.

Without KVM, notifications and interrupts pass through QEMU's global lock, and not through the kernel.
An I/O thread then gains less than under KVM, as it does on a host with fewer cores than disks.
It needs root, for a bridge in a network namespace of its own.
"""

from __future__ import annotations

import argparse
import contextlib
import errno
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness import BenchError, run_interleaved
from guest.build import GuestError, run
from guest.isolation import isolate_network
from guest.node import Node, running
from guest.virtio_load import MEMORY_BYTES, LoadGuest, build_kernel, open_console

MIB = 1024**2
BRIDGE, TUNED_TAP = "br0", "tuned0"
DISKS = 4
FRAME_BYTES = 1514
RECEIVE = "receive"
RATIOS = {"to_tuned_qemu": "tuned", "to_cached": "cached"}


class Cell(NamedTuple):
    name: str
    kind: str  # a command of the guest, or RECEIVE
    size_bytes: int
    depth: int = 0
    disks: int = 0


CELLS = (
    *(
        Cell(f"{name}_{disks}", kind, size_bytes, depth, disks)
        for disks in (1, DISKS)
        for name, kind, size_bytes, depth in (
            ("random_read", "r", 4096, 32),
            ("random_write", "w", 4096, 32),
            ("sequential_read", "R", MIB, 4),
            ("sequential_write", "W", MIB, 4),
        )
    ),
    Cell("network_send", "t", FRAME_BYTES, 256),
    Cell("network_receive", RECEIVE, FRAME_BYTES),
)


class Competitor(NamedTuple):
    guest: LoadGuest
    files: list[Path]
    tap: str


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--runs", type=int, default=9, help="samples of each cell (default: %(default)s)")
    add("--seconds", type=float, default=0.4, help="length of a sample (default: %(default)s)")
    add("--disk-mib", type=int, default=512, help="size of each disk (default: %(default)s)")
    add("--accelerator", default="auto", help="auto, kvm or tcg (default: %(default)s)")
    add("--directory", default="/var/tmp", help="where the disks are (default: %(default)s)")


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if os.geteuid() or not isolate_network():
        raise BenchError("it needs root, for a bridge in a network namespace of its own")
    try:
        with _competitors(Path(args.directory), args.disk_mib, args.accelerator) as (
            competitors,
            facts,
        ):
            rates = {cell.name: _measure_cell(cell, competitors, args) for cell in CELLS}
    except GuestError as exc:
        raise BenchError(str(exc)) from exc
    return {**summarize(rates), **facts, "runs": args.runs}


def summarize(rates: dict[str, dict[str, list[float]]]) -> dict[str, Any]:
    """Return the result for the requests or frames per second of each cell and competitor."""
    cells, ratios = {}, []
    for name, samples in rates.items():
        medians = {who: statistics.median(found) for who, found in samples.items()}
        ratios.append({key: medians["node"] / medians[who] for key, who in RATIOS.items()})
        cells[name] = {f"{who}_per_second": round(rate) for who, rate in medians.items()} | {
            key: round(ratio, 3) for key, ratio in ratios[-1].items()
        }
    means = {
        f"mean_{key}": round(statistics.geometric_mean(one[key] for one in ratios), 3)
        for key in RATIOS
    }
    return {**means, "cells": cells}


# --- The competitors -------------------------------------------------------------------------------


@contextlib.contextmanager
def _competitors(
    directory: Path, disk_mib: int, accelerator: str
) -> Iterator[tuple[dict[str, Competitor], dict[str, Any]]]:
    """Yield the running guests, whose disks are full, and what the node's VM has got."""
    run("ip", "link", "add", BRIDGE, "up", "type", "bridge")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=directory)))
        kernel = build_kernel(folder)
        settings = {"vm__bridges": f'["{BRIDGE}"]', "vm__accelerator": accelerator}
        node = stack.enter_context(running(folder, **settings))
        start = partial(_start_vm, stack, node, kernel, disk_mib)
        found = {"node": start("node")}
        [pid] = map(int, run("pgrep", "-f", f"guest=node,.*{folder}").split())
        words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        found["cached"] = start("cached", "--disk-cache=cached", "--nic-ring=256")
        found["tuned"] = _start_tuned(stack, folder / "tuned", kernel, disk_mib, words)
        for one in found.values():
            _fill_disks(one, disk_mib)
        facts = {
            "qemu": run(words[0], "--version").split()[3],
            "accelerator": _value(words, "-accel").split(",")[0],
            "native_aio": any('"aio":"native"' in word for word in words),
            "vhost_net": any("vhost=on" in word for word in words),
        }
        yield found, facts


def _value(words: list[str], option: str) -> str:
    return words[words.index(option) + 1]


def _start_vm(
    stack: contextlib.ExitStack, node: Node, kernel: Path, disk_mib: int, name: str, *options: str
) -> Competitor:
    before, size = set(socket.if_nameindex()), f"{disk_mib}M"
    hardware = f"--kernel={kernel}", f"--memory={MEMORY_BYTES // MIB}M", f"--bridge={BRIDGE}"
    node.command("vm", "create", name, "--no-start", f"--disk={size}", *hardware, *options)
    for number in range(1, DISKS):
        node.command("vm", "disk", "add", name, f"data{number}", size)
    node.command("vm", "start", name)
    vm = json.loads(node.command("vm", "show", name, "--json"))
    log = Path(vm["console_log"])
    [(_, tap)] = set(socket.if_nameindex()) - before
    files = [*node.data.glob(f"**/machines/{vm['id']}/*.qcow2")]
    assert len(files) == DISKS, files
    return Competitor(stack.enter_context(open_console(log.with_name("console"), log)), files, tap)


def _start_tuned(
    stack: contextlib.ExitStack, folder: Path, kernel: Path, disk_mib: int, ours: list[str]
) -> Competitor:
    """Only the program, the accelerator and the CPU model are those of the command line *ours*."""
    folder.mkdir()
    vhost = "on" if os.path.exists("/dev/vhost-net") else "off"
    command = [
        *(ours[0], "-nodefaults", "-display", "none", "-m", f"{MEMORY_BYTES}B"),
        *("-accel", _value(ours, "-accel"), "-cpu", _value(ours, "-cpu"), "-kernel", str(kernel)),
        *("-chardev", "socket,id=console,path=console,server=on,wait=off,logfile=console.log"),
        *("-device", "isa-serial,chardev=console"),
        *("-netdev", f"tap,id=net,ifname={TUNED_TAP},script=no,downscript=no,vhost={vhost}"),
        *("-device", "virtio-net-pci,netdev=net,rx_queue_size=1024,tx_queue_size=256"),
    ]
    files = [folder / f"disk{number}.qcow2" for number in range(DISKS)]
    for file in files:
        run("qemu-img", "create", "-fqcow2", "-opreallocation=metadata", str(file), f"{disk_mib}M")
        drive = "if=none,format=qcow2,cache=none,aio=native,discard=on,detect-zeroes=unmap"
        command += ["-object", f"iothread,id=io-{file.stem}"]
        command += ["-drive", f"id={file.stem},file={file.name},{drive}"]
        command += ["-device", f"virtio-blk-pci,drive={file.stem},iothread=io-{file.stem}"]
    # Its own session, like the node's VMs: the kernel may share the CPUs out among sessions.
    qemu = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, start_new_session=True)
    stack.callback(qemu.wait)
    stack.callback(qemu.kill)
    guest = stack.enter_context(open_console(folder / "console", folder / "console.log"))
    run("ip", "link", "set", TUNED_TAP, "up", "master", BRIDGE)
    return Competitor(guest, files, TUNED_TAP)


def _fill_disks(competitor: Competitor, disk_mib: int) -> None:
    competitor.guest.ask(f"W {MIB} 1 {DISKS} {disk_mib}")
    while any(file.stat().st_blocks * 512 < disk_mib * MIB for file in competitor.files):
        time.sleep(0.1)
        competitor.guest.ask()
    competitor.guest.ask("s")
    _write_out(competitor.files)


# --- The samples -----------------------------------------------------------------------------------


def _measure_cell(
    cell: Cell, competitors: dict[str, Competitor], args: argparse.Namespace
) -> dict[str, list[float]]:
    print(cell.name, file=sys.stderr)
    rates: dict[str, list[float]] = {name: [] for name in competitors}

    def sample(name: str) -> None:
        rates[name].append(_sample(cell, competitors[name], args.seconds, args.disk_mib))

    run_interleaved([partial(sample, name) for name in competitors], args.runs, warm_up=1)
    return {name: found[1:] for name, found in rates.items()}


def _sample(cell: Cell, competitor: Competitor, seconds: float, disk_mib: int) -> float:
    """Return the requests or frames per second."""
    guest, files = competitor.guest, competitor.files[: cell.disks]
    for file in files:
        with file.open("rb") as opened:
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    load = f"{cell.kind} {cell.size_bytes} {cell.depth} {cell.disks} {disk_mib}"
    before = guest.ask("?" if cell.kind == RECEIVE else load)
    began = time.monotonic()
    if cell.kind == RECEIVE:
        _flood(competitor.tap, began + seconds)
    else:
        time.sleep(seconds)
    after = guest.ask("s")
    _write_out(files)
    return (after.completed - before.completed) / (time.monotonic() - began)


def _write_out(files: list[Path]) -> None:
    for file in files:
        with file.open("rb") as opened:
            os.fdatasync(opened.fileno())


def _flood(tap: str, deadline: float) -> None:
    """Send frames as fast as possible. The tap drops what QEMU does not take."""
    frame = bytes.fromhex("ffffffffffff 020000000002 88b5").ljust(FRAME_BYTES, b"x")
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw:
        raw.bind((tap, 0))
        while time.monotonic() < deadline:
            try:
                for _ in range(256):
                    raw.send(frame)
            except OSError as exc:
                if exc.errno != errno.ENOBUFS:
                    raise


def as_text(result: dict[str, Any]) -> str:
    lines = [f"{'per second':20}{'node':>9}{'tuned':>9}{'ratio':>7}{'cached':>9}{'ratio':>7}"]
    lines += [
        f"{name:20}{one['node_per_second']:9}{one['tuned_per_second']:9}{one['to_tuned_qemu']:7.2f}"
        f"{one['cached_per_second']:9}{one['to_cached']:7.2f}"
        for name, one in result["cells"].items()
    ]
    mean = (
        f"{'geometric mean':38}{result['mean_to_tuned_qemu']:7.2f}{result['mean_to_cached']:16.2f}"
    )
    facts = ", ".join(f"{key}: {result[key]}" for key in ("qemu", "accelerator", "vhost_net"))
    return "\n".join([*lines, mean, facts])


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    cells = result["cells"]
    figure, axis = subplots(1, 1, width=7.0, height=4.0)
    axis.barh([*cells], [one["to_tuned_qemu"] for one in cells.values()], height=0.6)
    axis.set_xlabel("the node's VM / tuned QEMU")
    save(figure, path, result["environment"])
