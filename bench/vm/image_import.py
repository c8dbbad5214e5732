"""`novacron image import` of a local file, against unpacking and `qemu-img convert` by hand.

An import also uploads, hashes and flushes the image. The goal is against a peer that does none of
that; the second ratio is against one that then runs `openssl sha256` and `sync` on its result.

It takes six kinds of file, and needs root. The command's start counts, so use `--data 1024` for
images of a realistic size.

The case `live` imports a running VM from libvirt over a link of 1 Gbit/s, with its data spread over
a sparse disk. `live_downtime_to_reboot` is the time from the guest's last answer at the source to
its first here, over the same for a reboot in place. `live_copy_to_convert` is the time from the
start of QEMU here to the end of the copy, while the guest boots, over that of `qemu-img convert`
from `qemu-nbd` through ssh. Both copies are flushed, and compared with the original. Release
290191266 makes the same imports in turns with this checkout; it is built from git once.

The case `sparse` imports three mostly empty disks: a lazy-zeroed one from the stand-in for ESXi, and
a block device and a Ceph clone from libvirt. `sparse_bytes_to_data` is the worst ratio of the bytes
that the kernel counts on the link to the disk's data. It does not depend on the machine's load.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness import BenchError, print_progress, python_command
from bench.lab.netns import Lab, LabError
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from bench.vm import live_import, sparse_import
from bench.vm.backup import peak_memory_mib
from bench.vm.migration.scale import library_blocks, write_sparse_disk
from novacron.units import MIB

REACH = 1.2
LIVE, SPARSE = "live", "sparse"
TIMEOUT_SECONDS = 3600
_TO = "qemu-img convert -f raw disk.raw -O"
CASES = {
    # How to make the file `shipped`, and how to unpack it into hand/disk.
    "qcow2.xz": (f"{_TO} qcow2 disk; xz -0 -T0 <disk >shipped", "xz -d <shipped >hand/disk"),
    "raw.gz": ("gzip -1 <disk.raw >shipped", "gzip -d <shipped >hand/disk"),
    "vhdx.zip": (f"{_TO} vhdx disk; zip -q1 - disk >shipped", "unzip -q shipped -d hand"),
    "stream.vmdk": (f"{_TO} vmdk -o subformat=streamOptimized shipped", "ln shipped hand/disk"),
    "qcow2.zst": (f"{_TO} qcow2 disk; zstd <disk >shipped", "zstd -qd shipped -o hand/disk"),
    "vdi": (f"{_TO} vdi shipped", "ln shipped hand/disk"),
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--runs", type=int, default=3, help="per side (default: %(default)s)")
    parser.add_argument(
        "--data", type=int, default=128, help="MiB on a half-full disk (default: %(default)s)"
    )
    parser.add_argument(
        "--case", action="append", choices=[*CASES, LIVE, SPARSE], help="repeatable (default: all)"
    )
    parser.add_argument(
        "--live-disk", type=int, default=1024, help="GiB of that case's disk (default: %(default)s)"
    )
    parser.add_argument(
        "--live-data", type=int, default=2048, help="MiB of data on it (default: %(default)s)"
    )
    parser.add_argument(
        "--sparse-data",
        type=int,
        default=512,
        help="MiB of data on each disk of the case sparse, which is 16 times as large (default: %(default)s)",
    )


def _measure_case(folder: Path, node: LabNode, case: str, runs: int) -> dict[str, float]:
    def timed(*command: str) -> float:
        began = time.monotonic()
        prefix = ["env", "-C", str(folder), f"NOVACRON_DATA_DIR={node.data}"]
        node.namespace.run([*prefix, *command], timeout=TIMEOUT_SECONDS)
        return time.monotonic() - began

    def by_novacron() -> None:
        image = python_command("-m", "novacron", "image")
        ours.append(timed(*image, "import", "shipped"))
        [stored] = [one for one in node.data.glob("vm/pool/images/*") if one.suffix != ".index"]
        timed("qemu-img", "compare", "disk.raw", str(stored))
        timed(*image, "delete", "shipped")

    def by_hand() -> None:
        (folder / "hand").mkdir()
        theirs.append(timed("sh", "-ec", f"{unpack}; qemu-img convert -O qcow2 hand/disk hand/out"))
        durable.append(theirs[-1] + timed("sh", "-ec", "openssl sha256 hand/out; sync hand/out"))
        shutil.rmtree(folder / "hand")

    ours: list[float] = []
    theirs: list[float] = []
    durable: list[float] = []
    pack, unpack = CASES[case]
    timed("sh", "-ec", f"{pack}; rm -f disk; sync shipped disk.raw")
    for number in range(runs):
        for side in (by_novacron, by_hand) if number % 2 else (by_hand, by_novacron):
            side()
        print_progress(f"{case}: {ours[-1]:.2f} s, by hand {theirs[-1]:.2f} s\n")
    return {
        "novacron_s": median(ours),
        "by_hand_s": median(theirs),
        "ratio": median(ours) / median(theirs),
        "ratio_to_durable": median(ours) / median(durable),
    }


def _measure_files(args: argparse.Namespace, names: list[str]) -> dict[str, Any]:
    with (
        tempfile.TemporaryDirectory(prefix="novacron-import-") as name,
        Lab() as lab,
        start_nodes(folder := Path(name), NodeSpec(lab.namespace("a"), "127.0.0.1")) as (node,),
    ):
        write_sparse_disk(folder / "disk.raw", 2 * args.data * MIB, args.data, library_blocks())
        with open(folder / "disk.raw", "r+b") as disk:
            disk.write(b"LABELONE".ljust(4096, b"\0"))  # Otherwise it is taken for a program.
        before_mib = peak_memory_mib(node.pid)
        cases = {one: _measure_case(folder, node, one, args.runs) for one in names}
        growth_mib = peak_memory_mib(node.pid) - before_mib
    return {"cases": cases, "data_mib": args.data, "node_growth_mib": growth_mib}


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.runs < 1 or min(args.data, args.live_data, args.sparse_data) < 32:
        raise BenchError(
            "--runs must be at least 1, and --data, --live-data and --sparse-data at least 32"
        )
    chosen = args.case or [*CASES, LIVE, SPARSE]
    result: dict[str, Any] = {"cases": {}, "runs": args.runs}
    try:
        if files := [one for one in chosen if one in CASES]:
            result |= _measure_files(args, files)
        if LIVE in chosen:
            result |= live_import.measure(args.runs, args.live_disk, args.live_data)
        if SPARSE in chosen:
            result |= sparse_import.measure(args.sparse_data)
    except LabError as exc:
        raise BenchError(str(exc)) from exc
    return result


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{case:<12} {one['novacron_s']:6.2f} s, by hand {one['by_hand_s']:6.2f} s: "
        f"{one['ratio']:.2f} (goal {REACH}{'' if one['ratio'] <= REACH else ', MISSED'}); "
        f"with hash and sync {one['ratio_to_durable']:.2f}"
        for case, one in result["cases"].items()
    ]
    if lines:
        lines.append(f"the node's peak memory grew by {result['node_growth_mib']:.0f} MiB")
    if LIVE in result:
        lines += live_import.as_lines(result)
    if SPARSE in result:
        lines += sparse_import.as_lines(result)
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axis = subplots(1, 1, width=7.0, height=2.6)
    axis.barh(list(result["cases"]), [one["ratio"] for one in result["cases"].values()], height=0.6)
    axis.axvline(REACH)
    save(figure, path, result["environment"])
