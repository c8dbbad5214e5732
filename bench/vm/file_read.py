"""How much of a backup target is read to fetch one small file.

strace counts every byte that the node, restic and the disk's server read from the target's files,
with restic's cache removed. The data is noise, so compression makes nothing look smaller.
"""

from __future__ import annotations

import random
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

from bench.harness import BenchError, print_progress
from bench.lab.netns import run
from bench.nodes.lab_nodes import LabNode
from bench.processes import find_program
from bench.vm.migration.node_vm import run_task
from novacron.units import GIB, MIB

TIMEOUT_SECONDS = 3600
FILES_PER_FOLDER = 64
SMALL_FILE, CONTENT = "home/ada/notes.txt", b"the file that was deleted\n" * 100
_READ = re.compile(r"^p?readv?(?:64|2)?\(\d+<(?P<path>[^>]*)>.* = (?P<count>\d+)$", re.MULTILINE)


def read_bytes(trace: str, target: Path) -> int:
    """Return what the calls in the output of ``strace -y`` have read below *target*."""
    calls = _READ.finditer(trace)
    return sum(int(one["count"]) for one in calls if Path(one["path"]).is_relative_to(target))


@contextmanager
def _tracing(pid: int, folder: Path) -> Iterator[None]:
    """Trace the reads of a process and its new children, into a file for each thread."""
    folder.mkdir()
    command = [str(find_program("strace", "strace")), "-ff", "-y", "-s", "0", "-p", str(pid)]
    command += ["-e", "trace=read,readv,pread64,preadv,preadv2", "-o", str(folder / "thread")]
    with (folder.parent / "strace.log").open("w+") as log:
        tracer = subprocess.Popen(command, stderr=log)
        try:
            while "attached" not in (said := Path(log.name).read_text()):
                if tracer.poll() is not None:
                    raise BenchError(f"strace cannot trace the node: {said}")
                time.sleep(0.05)
            yield
        finally:
            tracer.terminate()
            tracer.wait()


def _create_vm(folder: Path, node: LabNode, disk_gib: int, data_mib: int) -> None:
    tree, raw, noise = folder / "tree", folder / "files.raw", random.Random(2)
    for number in range(data_mib):
        path = tree / f"srv/{number // FILES_PER_FOLDER}/{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(noise.randbytes(MIB))
    (tree / SMALL_FILE).parent.mkdir(parents=True)
    (tree / SMALL_FILE).write_bytes(CONTENT)
    make = [str(find_program("mke2fs", "e2fsprogs")), "-q", "-t", "ext4", "-d", str(tree)]
    run([*make, str(raw), f"{disk_gib}G"], timeout=TIMEOUT_SECONDS)
    shutil.rmtree(tree)
    spec = {"name": "files", "memory_bytes": 64 * MIB, "disk_bytes": disk_gib * GIB, "start": False}
    id = run_task(node, "vms", spec)["vm"]["id"]
    [disk] = node.data.glob(f"vm/pool/machines/{id}/*.qcow2")
    convert = "qemu-img convert -n --target-is-zero -f raw -O qcow2"
    run([*convert.split(), str(raw), str(disk)], timeout=TIMEOUT_SECONDS)
    raw.unlink()


def _download(node: LabNode, query: dict[str, str]) -> bytes:
    client, headers = node.connect()
    try:
        client.request("GET", f"/api/v1/saved-files/download?{urlencode(query)}", None, headers)
        return client.getresponse().read()
    finally:
        client.close()


def measure_file_read(folder: Path, node: LabNode, disk_gib: int, data_mib: int) -> int:
    """Return the bytes read from the target, from the first request until the file has arrived."""
    target = folder.resolve() / "files-target"
    _create_vm(folder, node, disk_gib, data_mib)
    node.request("backup-targets", {"name": "files", "location": str(target), "password": "bench"})
    run_task(node, "vms/files/backups", {"target": "files"})
    shutil.rmtree(node.data / "vm/restic-cache", ignore_errors=True)
    with _tracing(node.pid, folder / "trace"):
        disks = {"target": "files", "source": "files"}
        while (found := node.request("saved-files/volumes", disks | {"wait": 5}))["step"]:
            disks["source"] = found["disks"]["source"]
        query = disks | {"volume": found["volumes"][0]["name"], "path": SMALL_FILE}
        if (content := _download(node, query)) != CONTENT:
            raise BenchError(f"the file from the backup differs: {content[:500]!r}")
    traces = (one.read_text(errors="replace") for one in (folder / "trace").iterdir())
    total = sum(read_bytes(trace, target) for trace in traces)
    if total < len(CONTENT):
        raise BenchError("strace has not seen the reads of the backup target")
    print_progress(f"one file: {total / MIB:.1f} MiB read from the target\n")
    return total
