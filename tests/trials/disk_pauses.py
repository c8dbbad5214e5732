"""Pauses a bare QEMU whose guest reads a disk, and counts the interrupts that get lost."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from guest.virtio_load import MEMORY_BYTES, LoadGuest, build_kernel, connect
from tests.ceph import Ceph

DISK_MIB = 4


class Setup(NamedTuple):
    accelerator: str
    environment: Mapping[str, str]
    """Its ``PATH`` leads to the QEMU."""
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
    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder = folder
        self.guest = stack.enter_context(LoadGuest(folder / "console", folder / "console.log"))
        connection = stack.enter_context(connect(folder / "qmp"))
        self._monitor = stack.enter_context(connection.makefile("rw"))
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
        raise EOFError((self.folder / "qemu.log").read_text())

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
    command = [
        # On one CPU, a thread that wakes another often has to make way for it, as on a busy host.
        *("taskset", "--cpu-list", str(max(os.sched_getaffinity(0)))),
        *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-accel", setup.accelerator),
        *("-m", f"{MEMORY_BYTES}B", "-kernel", str(build_kernel(folder))),
        *("-qmp", "unix:qmp,server=on,wait=off", "-device", "isa-serial,chardev=console"),
        *("-chardev", "socket,id=console,path=console,server=on,wait=off,logfile=console.log"),
        *("-blockdev", json.dumps({**node, "node-name": "disk"})),
        *("-object", "iothread,id=io"),
        *("-device", "virtio-blk-pci,drive=disk" + (",iothread=io" if setup.io_thread else "")),
    ]
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((folder / "qemu.log").open("w"))
        qemu = subprocess.Popen(
            command, cwd=folder, env=setup.environment, stdin=subprocess.DEVNULL, stderr=log
        )
        stack.callback(qemu.wait)
        stack.callback(qemu.kill)
        yield BusyQemu(folder, stack)
