"""The bytes that cross the link when a mostly empty disk moves in, against the data that it has.

The data is random, so it does not compress. It lies in runs at random multiples of 4 KiB, whose lengths
are log-uniform between a block and the longest extent of ext4. A loop device is the thin volume:
like LVM-thin and ZFS volumes, it reports no holes. Each copy is compared with the expected content.
"""

from __future__ import annotations

import contextlib
import importlib
import itertools
import os
import random
import re
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from bench.harness import BenchError, print_progress
from bench.lab.libvirt_host import LibvirtHost
from bench.lab.netns import Lab, run
from bench.lab.source_host import SourceHost
from bench.lab.source_links import Cable
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from bench.vm.live_import import POLL_SECONDS, TIMEOUT_SECONDS, add_source, compare
from bench.vm.migration.node_vm import run_task
from novacron.units import KIB, MIB
from novacron.vm.storage.disk_ranges import Range

REACH: Final = 1.2
SIZE_TO_DATA: Final = 16
BLOCK_BYTES: Final = 4 * KIB
MAX_RUN_BYTES: Final = 128 * MIB
SEED: Final = 1


def scatter(size_bytes: int, data_bytes: int) -> list[Range]:
    """Return ascending runs of *data_bytes* in all, none longer than a quarter of that."""
    chance, lengths = random.Random(SEED), list[int]()
    most_blocks = min(MAX_RUN_BYTES, data_bytes // 4) // BLOCK_BYTES
    while left_bytes := data_bytes - sum(lengths):
        lengths.append(min(left_bytes, int(most_blocks ** chance.random()) * BLOCK_BYTES))
    free_blocks = sorted(
        chance.sample(range((size_bytes - data_bytes) // BLOCK_BYTES), len(lengths))
    )
    starts = [free * BLOCK_BYTES + sum(lengths[:number]) for number, free in enumerate(free_blocks)]
    return [(start, start + length) for start, length in zip(starts, lengths, strict=True)]


def _write(path: Path, size_bytes: int, runs: Sequence[Range]) -> Path:
    with path.open("wb") as disk:
        disk.truncate(size_bytes)
        for start, end in runs:
            os.pwrite(disk.fileno(), os.urandom(end - start), start)
    return path


@contextlib.contextmanager
def _block_device(file: Path) -> Iterator[Path]:
    device = run(["losetup", "--find", "--show", "--read-only", str(file)]).strip()
    try:
        yield Path(device)
    finally:
        run(["losetup", "--detach", device])


@contextlib.contextmanager
def _ceph_clone(host: LibvirtHost, disk: Path, runs: Sequence[Range]) -> Iterator[str]:
    """Yield the XML of a clone that equals *disk*.

    A third of the runs are its own, and the rest its parent's. The parent also has data in some of
    the gaps, over which the clone has written zeros.
    """
    size_bytes, lab = disk.stat().st_size, importlib.import_module("tests.ceph")
    gaps = [(one[1], min(two[0], one[1] + MIB)) for one, two in itertools.pairwise(runs)]
    parent = _write(disk.with_name("parent"), size_bytes, gaps[::3])
    own = _write(disk.with_name("own"), size_bytes, ())
    with disk.open("rb") as whole, parent.open("r+b") as old, own.open("r+b") as new:
        for number, (start, end) in enumerate(runs):
            content = os.pread(whole.fileno(), end - start, start)
            os.pwrite((old if number % 3 else new).fileno(), content, start)
    with contextlib.ExitStack() as stack:
        with host.namespace.entered():
            ceph = stack.enter_context(lab.ceph_cluster())
            image = f"rbd:{ceph.pool}/{{}}:conf={ceph.config}".format
            fill = ["qemu-img", "convert", "-nW", "--target-is-zero", "-fraw", "-Oraw"]
            ceph.rbd("create", f"--size={size_bytes // MIB}", "base")
            run([*fill, str(parent), image("base")], timeout=TIMEOUT_SECONDS)
            ceph.rbd("snap", "create", "base@template")
            ceph.rbd("snap", "protect", "base@template")
            ceph.rbd("clone", "base@template", f"{ceph.pool}/clone")
            run([*fill, str(own), image("clone")], timeout=TIMEOUT_SECONDS)
            zeros = [
                f"-cwrite -q {'-z' if number % 2 else '-P0'} {start} {end - start}"
                for number, (start, end) in enumerate(gaps[::3])
            ]
            run(["qemu-io", "-fraw", *zeros, image("clone")], timeout=TIMEOUT_SECONDS)
            key = ceph.ceph("auth", "get-key", f"client.{lab.USER}")["key"]
        parent.unlink()
        own.unlink()
        id, usage = str(uuid.uuid4()), "<usage type='ceph'><name>vms</name></usage>"
        host.virsh("secret-define", "/dev/stdin", text=f"<secret><uuid>{id}</uuid>{usage}</secret>")
        host.virsh("secret-set-value", id, key)
        [port] = re.findall(r"127\.0\.0\.1:(\d+)", ceph.config.read_text())
        yield f"""<disk type='network'><driver name='qemu' type='raw'/><target dev='vda' bus='virtio'/>
            <auth username='{lab.USER}'><secret type='ceph' usage='vms'/></auth>
            <source protocol='rbd' name='{ceph.pool}/clone'><host name='127.0.0.1' port='{port}'/></source></disk>"""


def _import(node: LabNode, source: str, host: SourceHost, vm: str, disk: Path) -> dict[str, int]:
    assert isinstance(host.link, Cable)
    before_bytes, deadline = host.link.carried_bytes(), time.monotonic() + TIMEOUT_SECONDS
    run_task(node, f"sources/{source}/imports", {"vms": [vm]})
    while copy := (found := node.request(f"vms/{vm}"))["live_import"]:
        if copy["problem"] or copy["halted"] or time.monotonic() > deadline:
            raise BenchError(f"the import of {vm} did not end: {copy}")
        time.sleep(POLL_SECONDS)
    link_bytes = host.link.carried_bytes() - before_bytes
    stored_bytes = compare(disk, node, found["id"]).stat().st_blocks * 512
    run_task(node, f"vms/{vm}", None, method="DELETE")
    print_progress(f"{vm}: {link_bytes / MIB:.1f} MiB crossed the link\n")
    return {"link_bytes": link_bytes, "stored_bytes": stored_bytes}


def measure(data_mib: int) -> dict[str, Any]:
    """Return the worst ratio, and the bytes of each kind of disk. Raises LabError."""
    data_bytes, disks = data_mib * MIB, dict[str, dict[str, int]]()
    runs = scatter(SIZE_TO_DATA * data_bytes, data_bytes)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-import-")))
        folder.chmod(0o711)
        lab = stack.enter_context(Lab())
        here = lab.namespace("a")
        disk = _write(folder / "disk.raw", SIZE_TO_DATA * data_bytes, runs)
        spec = NodeSpec(here, "127.0.0.1", settings={"vm.accelerator": "tcg"})
        [node] = stack.enter_context(start_nodes(folder, spec))

        stand_ins = importlib.import_module("tests.vm.sources.stand_in_lab")
        esxi = stack.enter_context(stand_ins.EsxiHost(folder / "esxi", lab, here))
        esxi.make_lazy_zeroed(esxi.define("lazy", [disk]))
        add_source(node, "esxi", esxi.address("esxi"))
        disks["lazy_zeroed"] = _import(node, "esxi", esxi, "lazy", disk)

        libvirt = stack.enter_context(LibvirtHost(folder / "libvirt", lab, here))
        add_source(node, "libvirt", libvirt.address())
        with _block_device(disk) as device:
            libvirt.define("thin", [device])
            disks["thin_volume"] = _import(node, "libvirt", libvirt, "thin", disk)
        with _ceph_clone(libvirt, disk, runs) as xml:
            libvirt.define("clone", [xml])
            disks["ceph_clone"] = _import(node, "libvirt", libvirt, "clone", disk)
    figures = {name: one | {"ratio": one["link_bytes"] / data_bytes} for name, one in disks.items()}
    return {
        "sparse_bytes_to_data": max(one["ratio"] for one in figures.values()),
        "sparse": {"data_mib": data_mib, "runs_of_data": len(runs), "disks": figures},
    }


def as_lines(result: dict[str, Any]) -> list[str]:
    worst, sparse = result["sparse_bytes_to_data"], result["sparse"]
    return [
        f"sparse_bytes_to_data {worst:.2f} (goal {REACH}{'' if worst <= REACH else ', MISSED'}): "
        f"{sparse['data_mib']} MiB in {sparse['runs_of_data']} runs, on {SIZE_TO_DATA * sparse['data_mib']} MiB",
        *(
            f"  {name:<12} {one['ratio']:.3f}: {one['link_bytes'] / MIB:.1f} MiB on the link, "
            f"{one['stored_bytes'] / MIB:.1f} MiB stored"
            for name, one in sparse["disks"].items()
        ),
    ]
