"""Baselines for local file transfers: rsync (direct or through its daemon) and cp."""

from __future__ import annotations

import filecmp
import os
import socket
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from bench.harness import BenchError
from bench.processes import GIB, MeasuredProcess, find_program, first_line, free_port

_START_SECONDS = 120.0
_POLL_SECONDS = 0.005


@dataclass(frozen=True, slots=True)
class CopyResult:
    gbps: float
    """Throughput in 10^9 bits per second, counting holes as data."""
    seconds: float
    cpu_s_per_gib: float
    """User and system time of all processes that took part."""

    @classmethod
    def from_timing(cls, source: Path, seconds: float, cpu_seconds: float) -> Self:
        size = source.stat().st_size
        if size == 0:
            raise BenchError(f"cannot measure throughput: {source} is empty")
        return cls(size * 8 / 1e9 / seconds, seconds, cpu_seconds / (size / GIB))


def verify_copy(source: Path, target: Path, who: str) -> None:
    """Raise BenchError if *target* is missing or differs from *source*."""
    try:
        same = filecmp.cmp(source, target, shallow=False)
    except OSError as exc:
        raise BenchError(f"cannot verify the copy by {who}: {exc}") from exc
    if not same:
        raise BenchError(f"{who} corrupted the copy: {source} and {target} differ")


def cp_version() -> str:
    return first_line([find_program("cp", "coreutils"), "--version"])


def rsync_version() -> str:
    return first_line([find_program("rsync", "rsync"), "--version"])


def cp(source: Path, target: Path, *, timeout: float = 300.0) -> CopyResult:
    """Time a ``cp`` of every byte (no reflinks or holes), or raise BenchError."""
    copy = [find_program("cp", "coreutils"), "--reflink=never", "--sparse=never"]
    return _time_copy_command([*copy, str(source), str(target)], source, target, timeout)


def rsync(source: Path, target: Path, *, timeout: float = 300.0) -> CopyResult:
    """Time a local whole-file ``rsync``, including its own checksum, or raise BenchError."""
    copy = [find_program("rsync", "rsync"), "--whole-file", "--ignore-times"]
    return _time_copy_command([*copy, str(source), str(target)], source, target, timeout)


def _time_copy_command(argv: list[str], source: Path, target: Path, timeout: float) -> CopyResult:
    with MeasuredProcess(argv) as process:
        finished = process.wait(timeout)
    verify_copy(source, target, argv[0])
    return CopyResult.from_timing(source, finished.seconds, finished.cpu_seconds)


def rsync_daemon(source: Path, target: Path, *, timeout: float = 300.0) -> CopyResult:
    """Time a whole-file ``rsync`` from a loopback daemon over TCP, or raise BenchError."""
    rsync_program = find_program("rsync", "rsync")
    with tempfile.TemporaryDirectory() as folder:
        port = free_port()
        settings = Path(folder, "rsyncd.conf")
        # A daemon started by root would run as user nobody, which may not read the file.
        owner = "uid = 0\ngid = 0\n" if os.geteuid() == 0 else ""
        settings.write_text(
            f"use chroot = no\nlog file = {folder}/log\n{owner}"
            f"[files]\npath = {source.resolve().parent}\nread only = yes\n"
        )
        served = [rsync_program, "--daemon", "--no-detach", f"--config={settings}"]
        with MeasuredProcess([*served, "--address=127.0.0.1", f"--port={port}"]) as server:
            _wait_listening(port, server)
            url = f"rsync://127.0.0.1:{port}/files/{source.name}"
            copied = [rsync_program, "--whole-file", "--ignore-times", url, str(target)]
            with MeasuredProcess(copied) as client:
                received = client.wait(timeout)
            server.wait_children_reaped(_START_SECONDS)
            sent = server.stop(_START_SECONDS)
    verify_copy(source, target, "rsync")
    return CopyResult.from_timing(source, received.seconds, received.cpu_seconds + sent.cpu_seconds)


def _wait_listening(port: int, server: MeasuredProcess) -> None:
    deadline = time.monotonic() + _START_SECONDS
    while True:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=1).close()
        except OSError as exc:
            if server.wait_exited() or time.monotonic() > deadline:
                raise BenchError(f"the rsync daemon is not listening:\n{server.output()}") from exc
            time.sleep(_POLL_SECONDS)
        else:
            return
