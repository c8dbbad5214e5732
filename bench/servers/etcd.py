"""A private cluster of etcd (Debian: etcd-server) on the loopback, for a measurement or a test.

with EtcdCluster(3) as etcd:
    connect_to(etcd.members[0].client)   # unix:PATH
    etcd.members[0].pause()
    etcd.members[0].resume()
    etcd.members[1].kill()
    etcd.members[1].start()
"""

from __future__ import annotations

import contextlib
import http.client
import json
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from bench.harness import BenchError, child_environment
from bench.processes import find_program, free_port

_TIMEOUT_SECONDS = 120.0
_POLL_SECONDS = 0.005


class EtcdMember:
    def __init__(self, directory: Path, name: str, options: Sequence[str] = ()) -> None:
        self.name = name
        self.directory = directory / name
        self.directory.mkdir()
        self.peer = f"http://127.0.0.1:{free_port()}"
        self.client = f"unix:{self.directory}/client:1"
        self.url = f"http://127.0.0.1:{free_port()}"
        """A second client endpoint, over TCP."""
        self.arguments: list[str] = list(options)
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the etcd member without waiting for it to be ready."""
        # A killed member leaves its socket behind and cannot bind it again.
        Path(self.client.removeprefix("unix:")).unlink(missing_ok=True)
        with (self.directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    find_program("etcd", "etcd-server"),
                    f"--name={self.name}",
                    "--data-dir=data",
                    # etcd 3.4 takes no path: it creates this file in its working directory.
                    f"--listen-client-urls=unix://client:1,{self.url}",
                    "--advertise-client-urls=unix://client:1",
                    f"--listen-peer-urls={self.peer}",
                    f"--initial-advertise-peer-urls={self.peer}",
                    *self.arguments,
                ],
                cwd=self.directory,
                env=child_environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )

    def pause(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kill the member with SIGKILL; :meth:`start` restarts it with its data."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.wait()

    def request(self, path: str, body: Any) -> Any:
        """POST to the member's JSON gateway; raises OSError or HTTPException on failure."""
        connection = http.client.HTTPConnection("etcd", timeout=10)
        connection.sock = socket.socket(socket.AF_UNIX)
        with contextlib.closing(connection):
            connection.sock.settimeout(10)
            connection.sock.connect(self.client.removeprefix("unix:"))
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            with connection.getresponse() as response:
                return json.loads(response.read())

    def wait_leader(self) -> None:
        """Wait until the member knows a leader; raise BenchError on timeout or exit."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError, http.client.HTTPException):
                if int(self.request("maintenance/status", {}).get("leader", 0)):
                    return
            if self._process is None or self._process.poll() is not None:
                break
            time.sleep(_POLL_SECONDS)
        log = (self.directory / "log").read_text()
        raise BenchError(f"etcd has no leader:\n{log[-2000:]}")


class EtcdCluster:
    """A temporary etcd cluster of *count* members, as a context manager.

    Raises BenchError if etcd is not installed or does not start.
    """

    def __init__(self, count: int = 3, *options: str) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="etcd-"))
        self.members = [EtcdMember(self.directory, f"m{n}", options) for n in range(count)]
        whole = ",".join(f"{member.name}={member.peer}" for member in self.members)
        for member in self.members:
            member.arguments.append(f"--initial-cluster={whole}")

    def __enter__(self) -> Self:
        try:
            for member in self.members:
                member.start()
            for member in self.members:
                member.wait_leader()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        exc: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        for member in self.members:
            member.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def leader(self) -> EtcdMember:
        """Return the current leader; raise BenchError if none is elected in time."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            for member in self.members:
                with contextlib.suppress(OSError, http.client.HTTPException):
                    status = member.request("maintenance/status", {})
                    if status.get("leader", "0") == status["header"]["member_id"]:
                        return member
            time.sleep(_POLL_SECONDS)
        raise BenchError("timed out waiting for an etcd leader")
