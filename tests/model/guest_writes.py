"""Writes to a running VM's disks through their devices, as its guest would: between tasks, and during one."""

from __future__ import annotations

import os
import re
import signal
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import cycle
from random import Random

from tests.integration.node_process import DEADLINE
from tests.model.disk_bytes import write_command
from tests.model.model import Disk, Limits, Moment
from tests.model.sizes import racing_blocks

_PROMPT, _END_OF_ECHO = b"(qemu) ", b"\x1b[K"
FROZEN_SECONDS = 0.2
"""How long a frozen node waits for QEMU, which may itself be waiting for that node."""


class Monitor:
    """QEMU's human monitor. Raises ConnectionError once QEMU has ended."""

    def __init__(self, path: str) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._said = b""
        self._socket.connect(path)
        self.read_until(_PROMPT)

    def close(self) -> None:
        self._socket.close()

    def type(self, keys: str) -> None:
        self._socket.sendall(keys.encode())

    def read_until(self, end: bytes, seconds: float = DEADLINE) -> bytes:
        """Raises TimeoutError, and can then be repeated."""
        self._socket.settimeout(seconds)
        while not self._said.endswith(end):
            self._receive()
        said, self._said = self._said, b""
        return said.removesuffix(end)

    def answer(self, seconds: float = DEADLINE) -> bytes:
        return self.read_until(_PROMPT, seconds).partition(b"\r\n")[2]

    def wait_for_two_answers(self, seconds: float) -> None:
        self._socket.settimeout(seconds)
        while self._said.count(_PROMPT) < 2:
            self._receive()

    def two_answers(self) -> list[bytes]:
        """The second one is empty if QEMU has ended before it."""
        try:
            self.wait_for_two_answers(DEADLINE)
        except ConnectionError:
            if _PROMPT not in self._said:
                raise
            self._said += _PROMPT
        return [one.partition(b"\r\n")[2] for one in self.read_until(_PROMPT).split(_PROMPT)]

    def _receive(self) -> None:
        if not (more := self._socket.recv(65536)):
            raise ConnectionError("QEMU closed its monitor")
        self._said += more


def _write_line(
    disk: str, index: int, value: int, blocks: int = 1, *, blocking: bool = True
) -> str:
    command = ("" if blocking else "aio_") + write_command(index, value, blocks, flushed=True)
    device = f"/machine/peripheral/device-{disk}/virtio-backend"
    return f'qemu-io -d {device} "{command}"'


def _completed_writes(monitor: Monitor) -> int:
    monitor.type("info blockstats\n")
    return sum(map(int, re.findall(rb" wr_operations=(\d+)", monitor.answer())))


def write_device(monitor_path: str, disk: str, index: int, value: int, blocks: int = 1) -> None:
    """Fill blocks with one write, and flush it."""
    with closing(Monitor(monitor_path)) as monitor:
        monitor.type(_write_line(disk, index, value, blocks) + "\n")
        said = monitor.answer()
        assert not said, f"cannot write to {disk}: {said!r}"


def enforced_limits(monitor_path: str) -> dict[str, Limits]:
    """By disk, those that QEMU applies. A disk without any is left out."""
    with closing(Monitor(monitor_path)) as monitor:
        monitor.type("info block\n")
        listing = monitor.answer().decode()
    # The limits of an unplugged disk would be taken for those of the disk before it.
    unplugged = [one for one in listing.split("\r\n\r\n") if one and "Attached to:" not in one]
    assert not any("I/O throttling" in one for one in unplugged), f"still open: {unplugged}"
    devices = listing.split("/machine/peripheral/device-")[1:]
    return {
        device.partition("/")[0]: Limits(int(found[2]), int(found[1]))
        for device in devices
        if (found := re.search(r" bps=(\d+).* iops=(\d+)", device))
    }


class RacingWriter:
    """Fills block after block while a task runs, and enters each acknowledged write in *disks*.

    Unlike a guest, the monitor could go on writing when a migration has stopped the VM and handed its disks
    over. QEMU leaves that hand-over to the node, so the node with *source_pid* is frozen from the moment
    at which the VM is seen running until the write is on its way.

    The writes are asynchronous, as a guest's are. A blocking one holds up QEMU's main loop, and so
    deadlocks with a commit job that keeps the disk drained until the node finalizes it.
    """

    def __init__(
        self, monitor_path: str, disks: dict[str, Disk], random: Random, source_pid: int | None
    ) -> None:
        self._monitor = Monitor(monitor_path)
        self._disks = disks
        self._random = random
        self._source_pid = source_pid
        self._ended = threading.Event()
        self.on_acked = 0
        self.met_pause = False
        """Whether a write may have begun in a pause: the node can freeze with its `stop` under way."""
        self.moments: list[Moment] = [dict(disks)]
        """Before the first write, and after each."""

    @contextmanager
    def writing(self, task_seconds: float) -> Iterator[None]:
        with closing(self._monitor), ThreadPoolExecutor(1) as thread:
            writes = thread.submit(self._write_until_ended, task_seconds)
            try:
                yield
            finally:
                self._ended.set()
            writes.result()

    def _write_until_ended(self, task_seconds: float) -> None:
        # A block is written again as late as possible: that would hide the loss of its earlier write.
        blocks = [
            (name, index)
            for name, disk in sorted(self._disks.items())
            for index in racing_blocks(self._random, disk.content.size_bytes)
        ]
        self._random.shuffle(blocks)
        for name, index in cycle(blocks):
            if self._ended.wait(task_seconds / 30):
                return
            value = self._random.randint(1, 255)
            try:
                completed = _completed_writes(self._monitor)
                if not self._begin(_write_line(name, index, value, blocking=False)):
                    continue
            except ConnectionError:
                return  # The VM has migrated; if not, the check finds that QEMU is gone.
            said, status = self._monitor.two_answers()
            assert not said, f"cannot write to {name}: {said!r}"
            self.met_pause |= b"running" not in status
            # QEMU completes every request before it hands the VM over.
            with suppress(ConnectionError):
                give_up = time.monotonic() + DEADLINE
                while _completed_writes(self._monitor) == completed:
                    assert time.monotonic() < give_up, f"a write to {name} does not complete"
                    time.sleep(0.005)
            self._disks[name] = self._disks[name].written(index, value)
            self.on_acked += 1
            self.moments.append(dict(self._disks))

    def _begin(self, line: str) -> bool:
        """Return whether the write is on its way, with a question for the VM's status behind it."""
        monitor, ending = self._monitor, "\ninfo status\n"
        if self._source_pid is None:
            monitor.type(line + ending)
            return True
        keys_to_prompt = ""
        with _frozen(self._source_pid), suppress(TimeoutError):
            monitor.type("info status\n")
            if b"running" not in monitor.answer(FROZEN_SECONDS):
                return False
            # QEMU reads one key at a time. Only the last one may be left when the node goes on.
            keys_to_prompt = "\b" * len(line) + "\n"
            monitor.type(line)
            monitor.read_until(line.encode() + _END_OF_ECHO, FROZEN_SECONDS)
            monitor.type(ending)
            try:
                monitor.wait_for_two_answers(FROZEN_SECONDS)
            except TimeoutError:
                self.met_pause = True  # The node may resume the VM before QEMU answers.
            return True
        monitor.type(keys_to_prompt)
        monitor.answer()
        return False


@contextmanager
def _frozen(child_pid: int) -> Iterator[None]:
    os.kill(child_pid, signal.SIGSTOP)
    try:
        os.waitid(os.P_PID, child_pid, os.WSTOPPED)
        yield
    finally:
        os.kill(child_pid, signal.SIGCONT)
