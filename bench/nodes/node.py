"""Start a node process and measure it from outside."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import select
import signal
import socket
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bench.harness import ROOT, BenchError, child_environment, python_command
from novacron.boot.report import BootReport
from novacron.boot.report_store import ReportStore
from novacron.data_directory import DataDirectory
from novacron.system.system_calls import pidfd_open

_TIMEOUT_SECONDS = 300.0


class BootedNode:
    """A node process that has reached READY; as a context manager, kills the node on exit.

    READY comes from the sd_notify datagram: on two cores, polling would distort the boot time.
    """

    def __init__(
        self,
        data_dir: Path,
        *arguments: str,
        module: Sequence[str] = ("novacron.boot",),
        checkout: Path = ROOT,
    ) -> None:
        """Run *module* (a name and leading arguments) from *checkout*, and wait for READY."""
        self.data_dir = data_dir
        ready_file = data_dir.parent / f"ready-{secrets.token_hex(4)}.json"
        address = f"novacron-bench-{secrets.token_hex(8)}"
        manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
        manager.bind("\0" + address)
        environment = child_environment(
            NOTIFY_SOCKET="@" + address,
            NOVACRON_API__PORT="0",
            NOVACRON_NETWORK__PORT="0",
            NOVACRON_DWCP__AMST__PORT="0",
            NOVACRON_MONITORING__PORT="0",
        )
        command = python_command("-m", *module, "--data-dir", str(data_dir))
        command += ["--ready-file", str(ready_file), *arguments]
        self.log = (data_dir.parent / "node.log").open("wb")
        self.wall_before = time.time()
        self.began = time.monotonic()
        """The monotonic time just before the fork."""
        self.process = subprocess.Popen(
            command,
            cwd=checkout,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=self.log,
            stderr=subprocess.STDOUT,
        )
        self._pidfd = pidfd_open(self.process.pid)
        try:
            self._await_ready(manager)
            self.cpu_seconds = cpu_seconds(self.process.pid)
            self.ready: dict[str, Any] = json.loads(ready_file.read_bytes())
            self.ready_mtime = ready_file.stat().st_mtime
        except BaseException:
            self.process.kill()
            self._close()
            raise
        finally:
            manager.close()

    def _await_ready(self, manager: socket.socket) -> None:
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while (left := deadline - time.monotonic()) > 0:
            readable, _, _ = select.select([manager.fileno(), self._pidfd], [], [], left)
            if manager.fileno() in readable and b"READY=1" in manager.recv(65536).split(b"\n"):
                return
            if self._pidfd in readable:
                break
        raise BenchError(f"the node did not become READY:\n{self._log_tail()}")

    def _log_tail(self) -> str:
        return Path(self.log.name).read_text(errors="replace")[-4000:]

    @property
    def seconds(self) -> float:
        """Seconds from process start to READY, as reported by the node."""
        return float(self.ready["seconds"])

    @property
    def outside_seconds(self) -> float:
        """Seconds from just before the fork to the ready file's mtime, measured outside the node.

        The mtime has the resolution of a kernel tick (1 to 10 ms).
        """
        return self.ready_mtime - self.wall_before

    def address(self, kind: str) -> str:
        """Return the ``host:port`` of the node's *kind* listener: ``rest``, ``peer``, …"""
        return str(self.ready["addresses"][kind])

    def report(self) -> BootReport:
        """Wait for the report of this boot and return it; raise BenchError on timeout."""
        store = ReportStore(DataDirectory(self.data_dir))
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            for path in store.paths()[:1]:
                if str(self.ready["boot_id"]) in path.name:
                    return store.read(path)
            time.sleep(0.005)
        raise BenchError("timed out waiting for the node's boot report")

    def wait_all_loaded(self) -> float:
        """Return the seconds from process start until every feature had loaded, by the report."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while (seconds := self.report().all_loaded) is None:
            if time.monotonic() > deadline or self.process.poll() is not None:
                raise BenchError(f"the node did not load all its features:\n{self._log_tail()}")
            time.sleep(0.2)  # The node takes the time, so rare polls cost no precision.
        return seconds

    def resident_mib(self) -> float:
        for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) / 1024
        raise BenchError("cannot read the node's resident memory (VmRSS)")

    def stop(self) -> float:
        """Stop the node with SIGTERM and return the seconds taken; raise BenchError if unclean."""
        began = time.monotonic()
        self.process.send_signal(signal.SIGTERM)
        readable, _, _ = select.select([self._pidfd], [], [], _TIMEOUT_SECONDS)
        took = time.monotonic() - began
        if not readable:
            raise BenchError(f"the node did not stop:\n{self._log_tail()}")
        code = self.process.wait()
        if code != 0:
            raise BenchError(f"the node stopped with exit code {code}:\n{self._log_tail()}")
        return took

    def _close(self) -> None:
        self.process.wait()
        self.log.close()
        with contextlib.suppress(OSError):
            os.close(self._pidfd)

    def __enter__(self) -> BootedNode:
        return self

    def __exit__(self, *exc_info: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self._close()


def cpu_seconds(pid: int) -> float:
    """Return the user and system CPU time of process *pid*, including exited threads.

    The clock id is encoded as by clock_getcpuclockid(3); the resolution is a nanosecond.
    """
    return time.clock_gettime((~pid << 3) | 2)
