"""Backups and restores of one disk, against restic alone on the same disk as a raw file.

Needs root. A stopped VM's disk of 10 GiB holds 2 GiB of libraries; then noise overwrites 1 % of
them in blocks of 64 KiB. restic alone gets the same disk as a sparse raw file, whose holes it reads
and restores too. Each side's time ends when what it has written is flushed.

The disk's boot sector reads the first MiB and then prints a line. `live_to_full_restore` is the
time from the request for a live restore until that line, less the same time for a start from a
local disk, over the time of a whole restore. `live_copy_s` runs until the copy has ended. Both
restored disks are compared with the original.

`file_read_to_data` is what is read from the target to fetch one small file, over the data in the
backup. That disk has ext4 with as much data. It needs the file reader and strace; `--runs 0`
measures nothing else.
"""

from __future__ import annotations

import argparse
import itertools
import random
import shutil
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness import BenchError, print_progress
from bench.lab.netns import Lab, LabError, run
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from bench.processes import find_program, first_line
from bench.vm.boot_sector import BOOT_SECTOR, HAS_READ
from bench.vm.file_read import measure_file_read
from bench.vm.migration.node_vm import run_task
from bench.vm.migration.scale import library_blocks, write_sparse_disk
from novacron.units import GIB, KIB, MIB

BLOCK_BYTES = 64 * KIB
CHANGED_SHARE = 0.01
TIMEOUT_SECONDS = 3600
BOOT_TIMEOUT_SECONDS = 300
POLL_SECONDS = 0.005
COPY_POLL_SECONDS = 0.25
PASSWORD = "benchmark"
REACHES = {
    "full_to_restic": 1.1,
    "incremental_to_restic": 0.15,
    "read_to_changed": 1.2,
    "stored_to_changed": 1.2,
    "restore_to_restic": 1.1,
    "live_to_full_restore": 0.25,
    "file_read_to_data": 0.02,
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    for name, default, text in (
        ("runs", 3, "rounds of a full backup, an increment, a restore and a live restore"),
        ("disk", 10, "the disk's size in GiB"),
        ("data", 2048, "MiB of data on it"),
    ):
        parser.add_argument(
            f"--{name}", type=int, default=default, help=f"{text} (default: %(default)s)"
        )


class _Contest:
    """The stopped VM db, and a raw file with the same content."""

    def __init__(self, folder: Path, node: LabNode, args: argparse.Namespace) -> None:
        self._folder, self._node = folder, node
        self._raw, self._random = folder / "disk.raw", random.Random(1)
        self.samples: dict[str, list[float]] = defaultdict(list)
        # The libraries repeat, so each block gets a mark that defeats deduplication.
        marked = (self._marked(block) for block in library_blocks())
        self._blocks = write_sparse_disk(self._raw, args.disk * GIB, args.data, marked)
        with self._raw.open("r+b") as disk:
            disk.write(BOOT_SECTOR)
        spec = {
            "name": "db",
            "memory_bytes": 64 * MIB,
            "disk_bytes": args.disk * GIB,
            "start": False,
        }
        self._vm = run_task(node, "vms", spec)["vm"]["id"]
        convert = "qemu-img convert -n --target-is-zero -f raw -O qcow2"
        run([*convert.split(), str(self._raw), self._disk_of(self._vm)], timeout=TIMEOUT_SECONDS)
        (folder / "password").write_text(PASSWORD)

    def _marked(self, block: bytes) -> bytes:
        starts = range(0, len(block), BLOCK_BYTES)
        return b"".join(
            self._random.randbytes(8) + block[at + 8 : at + BLOCK_BYTES] for at in starts
        )

    def _disk_of(self, vm_id: str) -> str:
        [file] = self._node.data.glob(f"vm/pool/machines/{vm_id}/*.qcow2")
        return str(file)

    def _restic(self, *words: str) -> None:
        options = ["-r", "theirs", "--cache-dir", "cache", "--password-file", "password", "--quiet"]
        command = ["env", "-C", str(self._folder), "restic", *options, *words]
        self._node.namespace.run(command, timeout=TIMEOUT_SECONDS)

    def _compare(self, name: str, path: str, request: dict[str, str], *words: str) -> Any:
        """Time a task and a restic command, in alternating order; return the task's result."""
        sides = ["novacron", "restic"]
        for side in sides if len(self.samples[f"{name}_novacron_s"]) % 2 else reversed(sides):
            run(["sync"], timeout=TIMEOUT_SECONDS)
            began = time.monotonic()
            if side == "novacron":
                result = run_task(self._node, path, request)
            else:
                self._restic(*words)
            # NovaCron flushes a restored disk itself, and restic does not.
            run(["sync", "--file-system", str(self._folder)], timeout=TIMEOUT_SECONDS)
            self.samples[f"{name}_{side}_s"].append(time.monotonic() - began)
            print_progress(f"{name}, {side}: {time.monotonic() - began:.1f} s\n")
        return result

    def _change_blocks(self) -> int:
        blocks = [
            start + at for start, at in itertools.product(self._blocks, range(0, MIB, BLOCK_BYTES))
        ]
        count = max(1, round(len(blocks) * CHANGED_SHARE))
        offsets = self._random.sample(blocks[1:], count)  # The first has the boot sector.
        with tempfile.TemporaryDirectory() as noise:
            for offset in offsets:
                Path(noise, str(offset)).write_bytes(self._random.randbytes(BLOCK_BYTES))
            writes = [
                f"-cwrite -q -s {noise}/{offset} {offset} {BLOCK_BYTES}" for offset in offsets
            ]
            for format, file in (("raw", str(self._raw)), ("qcow2", self._disk_of(self._vm))):
                run(
                    ["qemu-io", "-t", "writeback", "-f", format, *writes, file],
                    timeout=TIMEOUT_SECONDS,
                )
        return len(offsets) * BLOCK_BYTES

    def _check_disk(self, vm_id: str) -> None:
        run(
            ["qemu-img", "compare", "-f", "raw", str(self._raw), self._disk_of(vm_id)],
            timeout=TIMEOUT_SECONDS,
        )

    def _stop(self, vm_id: str) -> None:
        run_task(self._node, f"vms/{vm_id}/stop", {"force": True})

    def _time_first_read(self, side: str, name: str, path: str, request: dict[str, Any]) -> Any:
        """Time a task that starts the VM *name*, until its guest has read a MiB; return the VM."""
        run(["sync"], timeout=TIMEOUT_SECONDS)
        began = time.monotonic()
        run_task(self._node, path, request)
        vm = self._node.request(f"vms/{name}")
        while HAS_READ not in Path(vm["console_log"]).read_bytes():
            if time.monotonic() > began + BOOT_TIMEOUT_SECONDS:
                raise BenchError(f"the guest of {name} did not read its disk")
            time.sleep(POLL_SECONDS)
        self.samples[f"first_read_{side}_s"].append(time.monotonic() - began)
        print_progress(f"first read, {side}: {time.monotonic() - began:.1f} s\n")
        return vm

    def _restore_live(self, target: str, name: str) -> None:
        request = {"source": "db", "name": name, "live": True}
        vm = self._time_first_read("live", name, f"backup-targets/{target}/restore", request)
        began = time.monotonic() - self.samples["first_read_live_s"][-1]
        while copy := self._node.request(f"vms/{name}")["live_restore"]:
            if copy["problem"] or time.monotonic() > began + TIMEOUT_SECONDS:
                raise BenchError(f"the live restore did not end: {copy}")
            time.sleep(COPY_POLL_SECONDS)
        self.samples["live_copy_s"].append(time.monotonic() - began)
        self._stop(vm["id"])
        self._check_disk(vm["id"])

    def run_round(self, number: int) -> None:
        target = f"vault-{number}"
        ours, theirs, restored = (self._folder / name for name in ("ours", "theirs", "restored"))
        self._node.request(
            "backup-targets", {"name": target, "location": str(ours), "password": PASSWORD}
        )
        # The same key and chunk boundaries for both.
        shutil.copytree(ours, theirs)
        backup = ("vms/db/backups", {"target": target}, "backup", self._raw.name)
        self._compare("full", *backup)
        changed_bytes, before = self._change_blocks(), _size_bytes(ours)
        read_bytes = self._compare("incremental", *backup)["read_bytes"]
        self.samples["read_to_changed"].append(read_bytes / changed_bytes)
        self.samples["stored_to_changed"].append((_size_bytes(ours) - before) / changed_bytes)
        request = {"source": "db", "name": f"copy-{number}"}
        words = ("restore", "latest", "--target", restored.name)
        copy = self._compare("restore", f"backup-targets/{target}/restore", request, *words)["vm"][
            "id"
        ]
        self._check_disk(copy)
        self._time_first_read("local", f"copy-{number}", f"vms/{copy}/start", {})
        self._stop(copy)
        self._restore_live(target, f"live-{number}")
        for folder in (ours, theirs, restored):
            shutil.rmtree(folder)


def _size_bytes(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def peak_memory_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / KIB


def _run_contest(folder: Path, node: LabNode, args: argparse.Namespace) -> dict[str, float]:
    contest = _Contest(folder, node, args)
    before_mib = peak_memory_mib(node.pid)
    for number in range(args.runs):
        contest.run_round(number)
    figures = {name: median(values) for name, values in contest.samples.items()}
    for name in ("full", "incremental", "restore"):
        figures[f"{name}_to_restic"] = figures[f"{name}_novacron_s"] / figures[f"{name}_restic_s"]
    delay_seconds = figures["first_read_live_s"] - figures["first_read_local_s"]
    figures["live_to_full_restore"] = delay_seconds / figures["restore_novacron_s"]
    figures["node_growth_mib"] = peak_memory_mib(node.pid) - before_mib
    return figures


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.runs < 0 or min(args.disk, args.data) < 1:
        raise BenchError("--disk and --data must be at least 1, and --runs at least 0")
    version = first_line([find_program("restic", "restic"), "version"])
    try:
        with (
            tempfile.TemporaryDirectory(prefix="novacron-backup-") as folder,
            Lab() as lab,
            start_nodes(Path(folder), NodeSpec(lab.namespace("a"), "127.0.0.1")) as (node,),
        ):
            figures = _run_contest(Path(folder), node, args) if args.runs else {}
            read_bytes = measure_file_read(Path(folder), node, args.disk, args.data)
    except LabError as exc:
        raise BenchError(str(exc)) from exc
    return {name: round(one, 3) for name, one in figures.items()} | {
        "file_read_bytes": read_bytes,
        "file_read_to_data": round(read_bytes / (args.data * MIB), 4),
        "runs": args.runs,
        "restic": version,
    }


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{name:<22} {result[name]:6.3f} (goal {reach}{'' if result[name] <= reach else ', MISSED'})"
        for name, reach in REACHES.items()
        if name in result
    ]
    if result["runs"]:
        lines.append(f"the node's peak memory grew by {result['node_growth_mib']:.0f} MiB")
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axis = subplots(1, 1, width=7.0, height=2.6)
    names = [name for name in REACHES if name in result]
    axis.barh(names, [result[name] for name in names], height=0.6)
    save(figure, path, result["environment"])
