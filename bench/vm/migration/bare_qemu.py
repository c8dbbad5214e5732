"""The test guest on a QEMU process started without a node, as a baseline."""

from __future__ import annotations

import json
import socket
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bench.harness import BenchError
from bench.lab.netns import Namespace
from guest.build import APPEND
from novacron.units import KIB
from novacron.vm.qemu.command_line import TCG_OPTIONS

TIMEOUT_SECONDS = 300.0
MEMORY_PADDING_BYTES = 8 * KIB
"""QEMU before 9.0 loses writes of an emulated guest whose memory is a multiple of 256 KiB."""


class BareQemu:
    """A QEMU process started directly and controlled over QMP."""

    def __init__(
        self,
        namespace: Namespace,
        folder: Path,
        files: tuple[Path, Path],
        memory_bytes: int,
        disk: Path | None,
        *,
        incoming: bool,
    ) -> None:
        self.console = folder / "console"
        kernel, initrd = files
        size = (memory_bytes + MEMORY_PADDING_BYTES) // KIB
        command = ["qemu-system-x86_64", "-M", "pc-i440fx-7.2", "-accel", TCG_OPTIONS]
        command += ["-cpu", "Westmere", "-m", f"{size}K", "-nodefaults", "-display", "none"]
        command += ["-name", "bare,debug-threads=on"]
        command += ["-kernel", str(kernel), "-initrd", str(initrd)]
        command += ["-append", f"{APPEND} no_timer_check", "-serial", f"file:{self.console}"]
        command += ["-qmp", "unix:qmp,server=on,wait=off", "-device", "virtio-serial-pci"]
        command += ["-chardev", "socket,id=m,path=memory,server=on,wait=off"]
        command += ["-device", "virtserialport,chardev=m,name=novacron.memory"]
        command += ["-chardev", "socket,id=a,path=agent,server=on,wait=off"]
        command += ["-device", "virtserialport,chardev=a,name=org.qemu.guest_agent.0"]
        if disk is not None:
            command += ["-drive", f"file={disk},format=qcow2,if=virtio,readonly=on"]
        command += ["-device", "virtio-balloon-pci,free-page-reporting=on"]
        if incoming:
            command += ["-incoming", "defer"]
        # A cancelled migration makes both ends complain; QMP reports the errors that matter.
        with (folder / "errors").open("wb") as errors:
            self.process = namespace.spawn(command, cwd=folder, stderr=errors)
        self._monitor = _connect_with_retry(folder / "qmp", self.process)
        self._lines = self._monitor.makefile("rb")
        self._lines.readline()
        self._folder = folder
        self._memory: socket.socket | None = None
        self._credentials: set[str] = set()
        self.events: dict[str, float] = {}
        """Latest timestamp of each QMP event."""
        self.execute("qmp_capabilities")

    def execute(self, command: str, arguments: Mapping[str, Any] | None = None) -> Any:
        message = {"execute": command, "arguments": dict(arguments or {})}
        self._monitor.sendall(json.dumps(message).encode() + b"\n")
        while line := self._lines.readline():
            answer = json.loads(line)
            if at := answer.get("timestamp"):
                self.events[answer["event"]] = at["seconds"] + at["microseconds"] / 1e6
            if "error" in answer:
                raise BenchError(f"QMP command {command} failed: {answer['error']['desc']}")
            if "return" in answer:
                return answer["return"]
        raise BenchError(f"QEMU exited during {command}")

    def ensure_tls_credentials(self, folder: Path, end: str) -> str:
        """Add TLS-PSK credentials for *end* (client or server) if needed, and return their id."""
        named = f"as-{end}"
        if named not in self._credentials:
            keys = {"dir": str(folder), "endpoint": end}
            keys |= {"username": "qemu"} if end == "client" else {}
            self.execute("object-add", {"qom-type": "tls-creds-psk", "id": named, **keys})
            self._credentials.add(named)
        return named

    def query_guest(self, request: str) -> str:
        if self._memory is None:
            self._memory = _connect_with_retry(self._folder / "memory", self.process)
        self._memory.sendall(request.encode() + b"\n")
        response = b""
        while not response.endswith(b"\n"):
            if not (more := self._memory.recv(4096)):
                raise BenchError(f"QEMU exited during the guest's {request}")
            response += more
        return response.decode()

    def run_in_guest(self, text: str) -> None:
        with _connect_with_retry(self._folder / "agent", self.process) as agent:
            lines = agent.makefile("rb")

            def call_agent(command: str, **arguments: Any) -> Any:
                message = {"execute": f"guest-{command}", "arguments": arguments}
                agent.sendall(json.dumps(message).encode() + b"\n")
                return json.loads(lines.readline())["return"]

            started = call_agent("exec", path="/bin/sh", arg=["-c", text])
            while not (found := call_agent("exec-status", pid=started["pid"]))["exited"]:
                time.sleep(0.1)
            if found["exitcode"] != 0:
                raise BenchError(f"{text} failed in the guest")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        for connection in (self._lines, self._monitor, self._memory):
            if connection is not None:
                connection.close()


def _connect_with_retry(path: Path, process: subprocess.Popen[Any]) -> socket.socket:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.connect(str(path))
        except OSError:
            sock.close()
            if process.poll() is not None or time.monotonic() > deadline:
                raise BenchError(f"cannot connect to QEMU at {path}") from None
            time.sleep(0.02)
        else:
            sock.settimeout(TIMEOUT_SECONDS)
            return sock
