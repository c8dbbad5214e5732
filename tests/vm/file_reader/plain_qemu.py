"""The reader in a QEMU of the test's own, on throw-away overlays and without a network."""

from __future__ import annotations

import json
import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass

import trio

from guest.file_reader.build import build
from novacron.vm.file_reader import guest_files
from novacron.vm.file_reader.client import FileReader
from novacron.vm.file_reader.entries import Hole
from tests.vm.file_reader.written_disks import QEMU


@dataclass
class RunningReader:
    client: FileReader
    qemu: subprocess.Popen
    stream: trio.SocketStream

    def bytes_read(self) -> int:
        """Return how much the guest has read from all its disks."""
        self.qemu.stdin.write(b'{"execute": "query-blockstats", "id": 1}\n')
        self.qemu.stdin.flush()
        reply = next(reply for reply in map(json.loads, self.qemu.stdout) if "id" in reply)
        return sum(disk["stats"]["rd_bytes"] for disk in reply["return"])


@contextmanager
def running_reader(disks, folder):
    """Boot the reader on raw images by name. Its console is the file ``console`` in *folder*."""
    kernel, initrd = build(print)
    ours, theirs = socket.socketpair()
    command = [*QEMU, "-m", str(guest_files.MEMORY_MIB), "-kernel", kernel, "-initrd", initrd]
    command += ["-append", guest_files.APPEND, "-serial", f"file:{folder}/console", "-qmp", "stdio"]
    command += ["-chardev", f"socket,id=port,fd={theirs.fileno()}", "-device", "virtio-serial-pci"]
    command += ["-device", f"virtserialport,chardev=port,name={guest_files.PORT_NAME}"]
    for index, (name, image) in enumerate(disks.items()):
        overlay = folder / f"{name}.qcow2"
        create = ["qemu-img", "create", "-qf", "qcow2", "-F", "raw", "-b", image, overlay]
        subprocess.run(create, check=True)
        command += ["-drive", f"file={overlay},if=none,id={name},format=qcow2,cache=unsafe"]
        device = f"virtio-blk-pci,drive={name},serial={guest_files.disk_serial(index)}"
        command += ["-device", device]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with ours, subprocess.Popen(command, pass_fds=[theirs.fileno()], **pipes) as qemu:
        theirs.close()
        qemu.stdin.write(b'{"execute": "qmp_capabilities"}\n')
        qemu.stdin.flush()
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        try:
            yield RunningReader(FileReader(stream, list(disks)), qemu, stream)
        finally:
            qemu.kill()


async def content_of(client: FileReader, volume: str, *path: bytes) -> bytes:
    async with client.download(volume, path) as download:
        pieces = [piece async for piece in download]
    return b"".join(bytes(one.size_bytes) if isinstance(one, Hole) else one for one in pieces)
