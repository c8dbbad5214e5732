"""A live import from libvirt, against a reboot in place and `qemu-img convert` over the same link.

The guest boots Linux from its only disk through the BIOS, takes an address by DHCP, and then answers
the messages of an observer. Both hosts emulate its CPU, and share this machine's. A node
of this checkout and one of an earlier release take turns.
"""

from __future__ import annotations

import contextlib
import importlib
import shlex
import socket
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.harness import ROOT, BenchError, print_progress
from bench.lab.libvirt_host import LibvirtHost
from bench.lab.netns import Lab, Namespace, run
from bench.network.cluster import wait_until
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from bench.processes import find_program
from bench.vm.migration.node_vm import run_task, wait_task
from bench.vm.migration.scale import library_blocks, write_sparse_disk
from guest.archive import Archive
from guest.build import APPEND, build
from novacron.units import GIB
from novacron.vm.sources.libvirt_domains import Domain
from novacron.vm.sources.model import Address

REACHES: Final = {"live_downtime_to_reboot": 1.5, "live_copy_to_convert": 1.2}
_FIGURES: Final = {
    "live_downtime_to_reboot": ("live_downtime_s", "reboot_s"),
    "live_copy_to_convert": ("live_copy_s", "convert_s"),
}
RELEASE: Final = "290191266374bb4fa9251587ea69d55b07b9757f"
_OF_RELEASE: Final = "release_"  # begins the names of its samples
LINK_BITS_PER_SECOND: Final = 1e9
BOOT_MIB: Final = 32  # the first extent of the disk's data
OBSERVER_PORT: Final = 7000
ASK_SECONDS: Final = 0.05
POLL_SECONDS: Final = 0.2
TIMEOUT_SECONDS: Final = 3600


class _Observer:
    """Asks whichever guest has connected, and notes when each boot of it answers first and last."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self.boots: list[list[float]] = []

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                guest, _ = self._listener.accept()
                threading.Thread(target=self._ask, args=[guest], daemon=True).start()

    def _ask(self, guest: socket.socket) -> None:
        answers: list[float] = []
        with guest, contextlib.suppress(OSError):
            while guest.send(b"?") and guest.recv(1):
                if not answers:
                    answers += [time.time()] * 2
                    self.boots.append(answers)
                answers[1] = time.time()
                time.sleep(ASK_SECONDS)

    def wait_for_boot(self, cause: Callable[[], object]) -> None:
        count = len(self.boots)
        cause()
        wait_until(lambda: len(self.boots) > count, "the guest's answer", POLL_SECONDS)

    def last_downtime(self) -> float:
        return self.boots[-1][0] - self.boots[-2][1]


@contextlib.contextmanager
def _observing(namespace: Namespace, address: str) -> Iterator[_Observer]:
    with namespace.entered():
        listener = socket.create_server((address, OBSERVER_PORT))
    with listener:
        observer = _Observer(listener)
        threading.Thread(target=observer.accept, daemon=True).start()
        yield observer
        listener.shutdown(socket.SHUT_RDWR)


def _write_disk(path: Path, size_bytes: int, data_mib: int, observer: str) -> None:
    """Write a sparse raw disk whose data is spread over all of it, and begins with the guest."""
    kernel, initrd = build(print_progress)
    answering, boot = Archive(), path.with_name("boot")
    loop = f"while :; do nc -w 1 {observer} {OBSERVER_PORT} -e cat; usleep 50000; done"
    answering.add_file("etc/profile", f"{loop} 2>/dev/null\n".encode())
    boot.mkdir()
    (boot / "answer").write_bytes(answering.finish())
    (boot / "syslinux.cfg").write_text(f"default /kernel initrd=/initrd,/answer {APPEND}\n")
    image = str(boot / "image")
    geometry = ("-t", str(BOOT_MIB), "-h", "64", "-s", "32")
    run([find_program("mformat", "mtools"), "-C", *geometry, "-i", image, "::"])
    files = (kernel, initrd, boot / "answer", boot / "syslinux.cfg")
    run([find_program("mcopy", "mtools"), "-i", image, *map(str, files), "::"])
    run([find_program("syslinux", "syslinux"), "--install", image])
    write_sparse_disk(path, size_bytes, data_mib, library_blocks())
    with path.open("r+b") as disk:
        disk.write(Path(image).read_bytes())


def add_source(node: LabNode, name: str, address: Address) -> None:
    login = {"address": f"root@{address.host}:{address.port}", "host_key": address.host_key}
    node.request(
        "sources", {"name": name, "kind": address.kind, "private_key": address.private_key, **login}
    )


def compare(original: Path, node: LabNode, vm_id: str) -> Path:
    """Return the file of a stopped VM's only disk. Raises LabError unless it equals *original*."""
    [file] = node.data.glob(f"vm/pool/machines/{vm_id}/*.qcow2")
    _compare(original, file)
    return file


def _compare(original: Path, copy: Path) -> None:
    run(["qemu-img", "compare", "-f", "raw", str(original), str(copy)], timeout=TIMEOUT_SECONDS)


class _Contest:
    """*nodes* has each node by the prefix of its samples."""

    def __init__(
        self, nodes: dict[str, LabNode], source: LibvirtHost, disk: Path, observer: _Observer
    ) -> None:
        self._nodes, self._source, self._disk, self._observer = nodes, source, disk, observer
        self.samples: dict[str, list[float]] = defaultdict(list)
        self._there = source.define("shop", [disk], mac="52:54:00:12:34:56", memory_mib=256)
        for node in nodes.values():
            add_source(node, "old", source.address())

    def _note(self, name: str, seconds: float) -> None:
        self.samples[name].append(seconds)
        print_progress(f"{name}: {seconds:.2f}\n")

    def run_round(self, number: int) -> None:
        first, second = sorted(self._nodes, reverse=bool(number % 2))
        self._observer.wait_for_boot(lambda: self._source.virsh("start", self._there))
        self._observer.wait_for_boot(lambda: self._source.virsh("reboot", self._there))
        self._note("reboot_s", self._observer.last_downtime())
        self._import_live(first)
        self._convert()
        self._observer.wait_for_boot(lambda: self._source.virsh("start", self._there))
        self._import_live(second)

    def _import_live(self, side: str) -> None:
        node, boots = self._nodes[side], len(self._observer.boots)
        run(["sync"], timeout=TIMEOUT_SECONDS)
        networks = [{"source": "NIC 1", "network": "user"}]
        request = {"vms": ["shop"], "live": True, "network_map": networks}
        task = node.request("sources/old/imports", request)["task"]

        while not (began := _started_at(node)):
            if (task := node.request(f"tasks/{task['id']}"))["state"] in ("failed", "cancelled"):
                raise BenchError(f"the import did not start the VM: {task['error']}")
            time.sleep(POLL_SECONDS)
        while copy := (vm := node.request("vms/shop"))["live_import"]:
            if copy["problem"] or copy["halted"] or time.time() > began + TIMEOUT_SECONDS:
                raise BenchError(f"the live import did not end: {copy}")
            time.sleep(POLL_SECONDS)
        self._note(f"{side}live_copy_s", time.time() - began)
        wait_until(lambda: len(self._observer.boots) > boots, "the guest's answer", POLL_SECONDS)
        self._note(f"{side}live_downtime_s", self._observer.last_downtime())
        wait_task(node, task)
        run_task(node, "vms/shop/stop", {"force": True})
        compare(self._disk, node, vm["id"])
        run_task(node, "vms/shop", None, method="DELETE")
        wait_until(self._is_unguarded, "the removal of the guard", POLL_SECONDS)

    def _is_unguarded(self) -> bool:
        xml = self._source.virsh("dumpxml", "--inactive", self._there)
        return not Domain(xml).holder

    def _convert(self) -> None:
        """Copy the disk from qemu-nbd through ssh, with the cipher and the durability of an import."""
        address, folder = self._source.address(), self._disk.parent
        key, hosts, out = folder / "key", folder / "known_hosts", folder / "converted.qcow2"
        key.touch(0o600)
        key.write_text(address.private_key)
        hosts.write_text(f"source {address.host_key}\n")
        with tempfile.TemporaryDirectory() as name:
            here, there = Path(name, "nbd"), "/run/bench-nbd"
            server = ["qemu-nbd", "--read-only", "--format=raw", "-k", there, str(self._disk)]
            ssh = [
                "ssh",
                "-F/dev/null",
                f"-i{key}",
                "-caes128-gcm@openssh.com",
                f"-p{address.port}",
            ]
            ssh += [f"-oUserKnownHostsFile={hosts}", "-oHostKeyAlias=source", f"-L{here}:{there}"]
            ssh += [f"root@{address.host}", shlex.join(server)]
            tunnel = self._nodes[""].namespace.spawn(ssh, stdin=subprocess.DEVNULL)
            wait_until(lambda: self._source.path(there).exists() and here.exists(), "qemu-nbd")
            run(["sync"], timeout=TIMEOUT_SECONDS)
            began = time.monotonic()
            convert = ["qemu-img", "convert", "-W", "-t", "none", "-f", "raw", "-O", "qcow2"]
            run([*convert, f"nbd+unix:///?socket={here}", str(out)], timeout=TIMEOUT_SECONDS)
            self._note("convert_s", time.monotonic() - began)
            tunnel.wait(TIMEOUT_SECONDS)
        _compare(self._disk, out)
        out.unlink()


def _started_at(node: LabNode) -> float:
    """Return when the imported VM's QEMU was started, or 0."""
    return next((float(vm["started_at"] or 0) for vm in node.request("vms")["vms"]), 0.0)


def measure(runs: int, disk_gib: int, data_mib: int) -> dict[str, Any]:
    """Return the two ratios, and the medians and samples behind them. Raises LabError."""
    print_progress(f"building release {RELEASE[:9]}, unless that has been done\n")
    release = importlib.import_module("tests.trials.releases").runnable_release(RELEASE)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-import-")))
        folder.chmod(0o711)
        lab = stack.enter_context(Lab())
        here = lab.namespace("a")
        source = stack.enter_context(LibvirtHost(folder / "source", lab, here))
        source.link.limit(LINK_BITS_PER_SECOND)
        observer = stack.enter_context(_observing(source.namespace, source.link.host))
        _write_disk(folder / "disk.raw", disk_gib * GIB, data_mib, source.link.host)
        specs = (
            NodeSpec(here, "127.0.0.1", number, {"vm.accelerator": "tcg"}, checkout=checkout)
            for number, checkout in enumerate((ROOT, release))
        )
        ours, theirs = stack.enter_context(start_nodes(folder, *specs))
        contest = _Contest({"": ours, _OF_RELEASE: theirs}, source, folder / "disk.raw", observer)
        for number in range(runs):
            contest.run_round(number)
    result = summarize(contest.samples)
    result["live"] |= {"disk_gib": disk_gib, "data_mib": data_mib}
    return result


def summarize(samples: dict[str, list[float]]) -> dict[str, Any]:
    """Return the ratios, and how they compare with the release's.

    The noise is half the range of the runs, over their median, on the side that varies more.
    """
    medians = {name: median(values) for name, values in samples.items()}
    result: dict[str, Any] = {"live": medians | {"samples": samples}, "live_release": {}}
    for name, (ours, peer) in _FIGURES.items():
        theirs = _OF_RELEASE + ours
        result[name] = medians[ours] / medians[peer]
        result["live_release"][name] = {
            "ratio": medians[theirs] / medians[peer],
            "change": medians[ours] / medians[theirs] - 1,
            "noise": max(
                (max(samples[side]) - min(samples[side])) / 2 / medians[side]
                for side in (ours, theirs)
            ),
        }
    return result


def as_lines(result: dict[str, Any]) -> list[str]:
    live, lines = result["live"], []

    def seconds(name: str) -> str:
        samples = live["samples"][name]
        return f"{live[name]:.2f} s ({min(samples):.2f} to {max(samples):.2f})"

    for name, (ours, peer) in _FIGURES.items():
        reach, release = REACHES[name], result["live_release"][name]
        verdict = "WORSE" if release["change"] > release["noise"] else "no worse"
        if len(live["samples"][ours]) == 1:
            verdict = "one run shows no noise"
        lines += [
            f"{name} {result[name]:.2f} (goal {reach}{'' if result[name] <= reach else ', MISSED'}): "
            f"{seconds(ours)} over {seconds(peer)}",
            f"  release {RELEASE[:9]} {release['ratio']:.2f}: {seconds(_OF_RELEASE + ours)}; "
            f"change {release['change']:+.1%}, noise {release['noise']:.1%}: {verdict}",
        ]
    return lines
