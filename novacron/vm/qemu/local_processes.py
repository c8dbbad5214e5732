"""Reaches the launcher and QEMU on this host, through Unix sockets, /proc and pidfds.

The module implements :class:`novacron.vm.qemu.processes.Processes`, which documents its functions.
"""

from __future__ import annotations

import array
import contextlib
import errno
import os
import re
import socket
from collections.abc import Iterable, Sequence
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import trio

from novacron.system import unix_sockets
from novacron.system.system_calls import pidfd_open, pidfd_send_signal
from novacron.units import KIB
from novacron.vm.qemu import scheduling_facts
from novacron.vm.qemu.processes import Activity, Process

MAX_RESPONSE_BYTES = 262144
_UNRELATED_THREADS = (b"CPU ", b"ALL CPUs", b"kvm-")
"""vCPUs and KVM's workers keep running while the rest of QEMU hangs."""


connect = unix_sockets.connect
listener_pid = unix_sockets.listener_pid
memory_by_node = scheduling_facts.memory_by_node
numa_nodes = scheduling_facts.numa_nodes
scheduling = scheduling_facts.scheduling


async def ask_launcher(
    path: Path, packet: bytes, descriptors: Sequence[int]
) -> tuple[bytes, list[int]]:
    connection = await unix_sockets.connect_socket(path, socket.SOCK_SEQPACKET)
    with connection:
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))]
        read = True
        try:
            await connection.sendmsg([packet], rights if descriptors else [])
            response, control = await _receive(connection)
        except (BrokenPipeError, ConnectionResetError):
            # Closed before the request was read. An earlier response, such as a denial, is
            # still queued.
            read = False
            response, control = await _receive(connection)
    if not response:
        if read:
            raise BrokenPipeError(errno.EPIPE, "the launcher exited during the request")
        raise ConnectionResetError(errno.ECONNRESET, "the launcher exited before the request")
    received = array.array("i")
    for _, _, data in control:
        received.frombytes(data)
    return response, list(received)


async def _receive(connection: trio.socket.SocketType) -> tuple[bytes, list[Any]]:
    """Receive a response and its ancillary data; empty at EOF."""
    response, control, _, _ = await connection.recvmsg(
        MAX_RESPONSE_BYTES, socket.CMSG_SPACE(4), socket.MSG_CMSG_CLOEXEC
    )
    return response, control


async def run(argv: Sequence[str], **options: Any) -> CompletedProcess[bytes]:
    return await trio.run_process(argv, **options)


async def list_running() -> list[Process]:
    return await trio.to_thread.run_sync(_scan_proc)


def start_time(pid: int) -> int | None:
    """Return a process's start time in clock ticks since boot; None if exited or a zombie."""
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The name, in parentheses, may hold anything.
    fields = text[text.rindex(b")") + 2 :].split()
    return None if fields[0] in (b"Z", b"X") else int(fields[19])


def is_visible(pid: int) -> bool:
    try:
        return start_time(pid) is not None
    except PermissionError:
        return False


def is_frozen(pid: int) -> bool:
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return text.rpartition(b")")[2].split()[0] == b"T"


def is_realtime(pid: int) -> bool:
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return int(text.rpartition(b")")[2].split()[38]) in (os.SCHED_FIFO, os.SCHED_RR)


def is_running(pid: int, started: int) -> bool:
    return start_time(pid) == started


async def wait_for_exit(pid: int, started: int) -> None:
    try:
        descriptor = pidfd_open(pid)
    except ProcessLookupError:
        await trio.lowlevel.checkpoint()
        return
    try:
        # Checked after opening the pidfd, so that pid reuse cannot mislead.
        if is_running(pid, started):
            await trio.lowlevel.wait_readable(descriptor)
        else:
            await trio.lowlevel.checkpoint()
    finally:
        os.close(descriptor)


def send_signal(process: Process, number: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        descriptor = pidfd_open(process.pid)
        try:
            # Checked while the pidfd is open, so that a reused pid is never signalled.
            if is_running(process.pid, process.started):
                pidfd_send_signal(descriptor, number)
        finally:
            os.close(descriptor)


def program_name(pid: int) -> str:
    try:
        return os.fsdecode(Path(f"/proc/{pid}/comm").read_bytes().strip())
    except OSError:
        return ""


def command_line(pid: int) -> str:
    try:
        return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return ""


def working_directory(pid: int) -> str:
    return os.readlink(f"/proc/{pid}/cwd")


def sample_threads(pid: int) -> Activity:
    counter, waiting = 0, False
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:
        threads = []
    for thread in threads:
        with contextlib.suppress(OSError, ValueError):  # it has just ended
            directory = Path(f"/proc/{pid}/task/{thread}")
            name, rest = (directory / "stat").read_bytes().partition(b"(")[2].rsplit(b")", 1)
            if name.startswith(_UNRELATED_THREADS):
                continue
            fields = rest.split()
            state, user_ticks, system_ticks = fields[0], fields[11], fields[12]
            switches = re.findall(rb"ctxt_switches:\s*(\d+)", (directory / "status").read_bytes())
            counter += sum(map(int, (user_ticks, system_ticks, *switches)))
            waiting |= state in (b"R", b"D")
    return Activity(counter, waiting)


def resident_bytes(pid: int) -> int:
    try:
        status = Path(f"/proc/{pid}/status").read_text(errors="replace")
    except OSError:
        return 0
    figures = re.findall(r"^(?:RssAnon|RssShmem|VmSwap):\s+(\d+)", status, re.MULTILINE)
    return sum(map(int, figures)) * KIB


def usage(pids: Iterable[int]) -> dict[int, tuple[float, int]]:
    ticks, page_bytes = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")
    found = {}
    for pid in pids:
        with contextlib.suppress(OSError), open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            fields = file.read().rpartition(b")")[2].split()
            found[pid] = (int(fields[11]) + int(fields[12])) / ticks, int(fields[21]) * page_bytes
    return found


def boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def _scan_proc() -> list[Process]:
    """Scan /proc for QEMU processes. Blocks: a host may have thousands of processes."""
    found = []
    for entry in os.listdir("/proc"):
        if not entry.isdecimal():
            continue
        try:
            with open(f"/proc/{entry}/cmdline", "rb", buffering=0) as file:
                arguments = file.readall().split(b"\0")
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
        program = os.path.basename(arguments[0])
        # RHEL and old Debian name it qemu-kvm or kvm.
        if not (program.startswith(b"qemu") or program == b"kvm") or b"-uuid" not in arguments:
            continue
        vm = arguments[arguments.index(b"-uuid") + 1].decode(errors="replace")
        started = start_time(int(entry))
        if started is not None:
            found.append(Process(vm, int(entry), started))
    return found
