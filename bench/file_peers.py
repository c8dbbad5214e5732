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
from bench.processes import GIB, Measured, first_line, free_port, program

_START_SECONDS = 120.0
_POLL_SECONDS = 0.005


@dataclass(frozen=True, slots=True)
class Move:
    gbps: float
    """Throughput in 10^9 bits per second, counting holes as data."""
    seconds: float
    cpu_s_per_gib: float
    """User and system time of all processes that took part."""

    @classmethod
    def of(cls, source: Path, seconds: float, cpu_seconds: float) -> Self:
        size = source.stat().st_size
        if size == 0:
            raise BenchError(f"cannot measure throughput: {source} is empty")
        return cls(size * 8 / 1e9 / seconds, seconds, cpu_seconds / (size / GIB))


def same_bytes(source: Path, target: Path, who: str) -> None:
    """Raise BenchError if *target* is missing or differs from *source*."""
    try:
        same = filecmp.cmp(source, target, shallow=False)
    except OSError as exc:
        raise BenchError(f"cannot verify the copy by {who}: {exc}") from exc
    if not same:
        raise BenchError(f"{who} corrupted the copy: {source} and {target} differ")


def cp_version() -> str:
    return first_line([program("cp", "coreutils"), "--version"])


def rsync_version() -> str:
    return first_line([program("rsync", "rsync"), "--version"])


def cp(source: Path, target: Path, *, timeout: float = 300.0) -> Move:
    """Time a ``cp`` of every byte (no reflinks or holes), or raise BenchError."""
    copy = [program("cp", "coreutils"), "--reflink=never", "--sparse=never"]
    return _alone([*copy, str(source), str(target)], source, target, timeout)


def rsync(source: Path, target: Path, *, timeout: float = 300.0) -> Move:
    """Time a local whole-file ``rsync``, including its own checksum, or raise BenchError."""
    copy = [program("rsync", "rsync"), "--whole-file", "--ignore-times"]
    return _alone([*copy, str(source), str(target)], source, target, timeout)


def _alone(argv: list[str], source: Path, target: Path, timeout: float) -> Move:
    with Measured(argv) as process:
        finished = process.wait(timeout)
    same_bytes(source, target, argv[0])
    return Move.of(source, finished.seconds, finished.cpu_seconds)


def rsync_daemon(source: Path, target: Path, *, timeout: float = 300.0) -> Move:
    """Time a whole-file ``rsync`` from a loopback daemon over TCP, or raise BenchError."""
    rsync_program = program("rsync", "rsync")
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
        with Measured([*served, "--address=127.0.0.1", f"--port={port}"]) as server:
            _wait_listening(port, server)
            url = f"rsync://127.0.0.1:{port}/files/{source.name}"
            copied = [rsync_program, "--whole-file", "--ignore-times", url, str(target)]
            with Measured(copied) as client:
                received = client.wait(timeout)
            server.wait_childless(_START_SECONDS)
            sent = server.stop(_START_SECONDS)
    same_bytes(source, target, "rsync")
    return Move.of(source, received.seconds, received.cpu_seconds + sent.cpu_seconds)


def _wait_listening(port: int, server: Measured) -> None:
    give_up = time.monotonic() + _START_SECONDS
    while True:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=1).close()
        except OSError as exc:
            if server.ended() or time.monotonic() > give_up:
                raise BenchError(f"the rsync daemon is not listening:\n{server.output()}") from exc
            time.sleep(_POLL_SECONDS)
        else:
            return
