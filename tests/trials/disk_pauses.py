"""Pauses a bare QEMU whose guest reads a disk, and counts the interrupts that get lost."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shlex
import socket
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from guest.virtio_load import MEMORY_BYTES, READY, TIMEOUT_SECONDS, LoadGuest, build_kernel
from tests.ceph import Ceph
from tests.trials.kvm_lab import OUTSIDE, KvmLab

DISK_MIB = 4


class Setup(NamedTuple):
    lab: KvmLab | None  # None for an emulated guest on this machine
    program: str
    io_thread: bool


def file_node(folder: Path, aio: str) -> dict[str, Any]:
    """Create a qcow2 file that is full of data, and return its block node."""
    data, disk = folder / "data", folder / "disk.qcow2"
    data.write_bytes(os.urandom(DISK_MIB * 1024**2))
    subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", data, disk], check=True)
    file = {"driver": "file", "filename": str(disk), "aio": aio}
    return {"driver": "qcow2", "file": file, "cache": {"direct": aio == "native"}}


def rbd_node(ceph: Ceph) -> dict[str, Any]:
    """Create an image in the current pool, and return its block node."""
    image = secrets.token_hex(8)
    # Without an object map, every read goes to the OSD.
    ceph.rbd("create", "--image-feature=layering", f"--size={DISK_MIB}", image)
    file = {"driver": "rbd", "pool": ceph.pool, "image": image, "conf": str(ceph.config)}
    return {"driver": "raw", "file": file}


class BusyQemu:
    def __init__(self, folder: Path, guest: LoadGuest, monitor: TextIO) -> None:
        self.folder = folder
        self.guest = guest
        self._monitor = monitor
        self._monitor.readline()
        self.execute("qmp_capabilities")
        # With one request at a time, the guest depends on every interrupt.
        self.guest.ask(f"r 4096 1 1 {DISK_MIB}")

    def execute(self, command: str, arguments: Mapping[str, Any] | None = None) -> Any:
        """Raise EOFError if QEMU has ended."""
        request = {"execute": command, "arguments": arguments or {}}
        print(json.dumps(request), file=self._monitor, flush=True)
        for response in map(json.loads, self._monitor):
            if "event" not in response:
                assert "return" in response, response
                return response["return"]
        raise EOFError("QEMU has ended")

    def count_losses(self, pauses: int) -> tuple[int, int]:
        """Return the lost interrupts and the pauses, of which only those of a busy guest count.

        A pause delivers every interrupt that QEMU still has, so no time tells late from lost.
        """
        lost, done, before = 0, 0, self.guest.ask()
        while done < pauses or before.unannounced:
            self.execute("stop")
            self.execute("cont")
            now = self.guest.ask()
            done += now.completed != before.completed
            # The guest may have had its interrupts disabled since before the pause, but not for two responses.
            if now.unannounced and now == before == self.guest.ask():
                lost += 1
                now = self.guest.ask("i")
            before = now
        return lost, done


@contextlib.contextmanager
def busy_qemu(folder: Path, setup: Setup, node: Mapping[str, Any]) -> Iterator[BusyQemu]:
    """Run a QEMU whose guest reads *node*, which gets the name ``disk``."""
    lab, kernel = setup.lab, build_kernel(folder)
    host = OUTSIDE if lab else "127.0.0.1"
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server((host, 0))) for _ in range(2)]
        console, monitor = (f"tcp:{host}:{one.getsockname()[1]},nodelay=on" for one in servers)
        command = [
            # On one CPU, a thread that wakes another often makes way for it, as on a busy host.
            *("taskset", "--cpu-list", "1" if lab else str(max(os.sched_getaffinity(0)))),
            *(setup.program, "-nodefaults", "-display", "none", "-accel", "kvm" if lab else "tcg"),
            *("-m", f"{MEMORY_BYTES}B", "-kernel", str(kernel), "-serial", console),
            *("-qmp", monitor, "-object", "iothread,id=io"),
            *("-blockdev", json.dumps({**node, "node-name": "disk"})),
            *("-device", "virtio-blk-pci,drive=disk" + (",iothread=io" if setup.io_thread else "")),
        ]
        if lab:
            lab.copy(folder, kernel, *folder.glob("*.qcow2"))
            lab.run(f"{shlex.join(command)} </dev/null &")
            stack.callback(lab.run, "kill -KILL $!; wait")
        else:
            log = stack.enter_context((folder / "qemu.log").open("w"))
            qemu = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stderr=log)
            stack.callback(qemu.wait)
            stack.callback(qemu.kill)
        serial, control = (stack.enter_context(_accept(one)) for one in servers)
        with serial.makefile("rb", 0) as lines:
            while (line := lines.readline()) != READY:
                assert line, "QEMU has ended"
        guest = stack.enter_context(LoadGuest(serial))
        yield BusyQemu(folder, guest, stack.enter_context(control.makefile("rw")))


def _accept(server: socket.socket) -> socket.socket:
    server.settimeout(TIMEOUT_SECONDS)
    connection, _ = server.accept()
    connection.settimeout(TIMEOUT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection
