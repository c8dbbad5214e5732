"""Finds and observes the QEMU processes of this host; ``launcher`` starts them.

A process is named by its pid and its start time together: pids are used again. No pid file is read
or written, because one can lie.
"""

from __future__ import annotations

import os
from pathlib import Path

import trio

from novacron.record import Record
from novacron.system_calls import pidfd_open


class Process(Record):
    """A running QEMU."""

    machine: str
    """The UUID on its command line."""
    pid: int
    started: int
    """Clock ticks after the boot."""


async def running() -> list[Process]:
    """Every QEMU that runs with a UUID on its command line, whoever started it."""
    return await trio.to_thread.run_sync(_running)


def start_time(pid: int) -> int | None:
    """When process *pid* was started, in clock ticks after the boot; None: it ended.

    One that ended and was not yet waited for by its parent counts as ended.
    """
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The name, in parentheses, may hold anything.
    fields = text[text.rindex(b")") + 2 :].split()
    return None if fields[0] in (b"Z", b"X") else int(fields[19])


def is_visible(pid: int) -> bool:
    """Whether /proc shows process *pid*: mounted with hidepid=, it hides those of other users."""
    try:
        return start_time(pid) is not None
    except PermissionError:
        return False


def is_frozen(pid: int) -> bool:
    """Whether a signal has stopped process *pid*, as the launcher's watchdog does."""
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return text.rpartition(b")")[2].split()[0] == b"T"


def is_running(pid: int, started: int) -> bool:
    """Whether the process that had *pid* then is still there."""
    return start_time(pid) == started


async def wait_ended(pid: int, started: int) -> None:
    """Return when that process has ended, whoever its parent is."""
    try:
        descriptor = pidfd_open(pid)
    except ProcessLookupError:
        await trio.lowlevel.checkpoint()
        return
    try:
        # Asked after the descriptor is there: from now on the pid cannot mean another one.
        if is_running(pid, started):
            await trio.lowlevel.wait_readable(descriptor)
        else:
            await trio.lowlevel.checkpoint()
    finally:
        os.close(descriptor)


def _running() -> list[Process]:
    """Runs in a worker thread: a host may have thousands of processes."""
    found = []
    for entry in os.listdir("/proc"):
        if not entry.isdecimal():
            continue
        try:
            arguments = Path(f"/proc/{entry}/cmdline").read_bytes().split(b"\0")
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
        program = os.path.basename(arguments[0])
        # RHEL and old Debian name it qemu-kvm or kvm.
        if not (program.startswith(b"qemu") or program == b"kvm") or b"-uuid" not in arguments:
            continue
        machine = arguments[arguments.index(b"-uuid") + 1].decode(errors="replace")
        started = start_time(int(entry))
        if started is not None:
            found.append(Process(machine, int(entry), started))
    return found
