"""The one place that calls qemu-img.

It reads what strangers wrote, so it gets little memory and processor time where it looks at a file
that nobody checked before, and is always told the format: a guessed one lets a guest write a header
that makes its disk read other files of the host.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import resource
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import trio

from novacron.record import Record
from novacron.system_calls import pidfd_open, pidfd_send_signal
from novacron.units import GIB, MIB
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmUnavailableError,
    VmUnresponsiveError,
)

PROGRAM = "qemu-img"
SERVER = "qemu-nbd"
PACKAGE = "qemu-utils"
SHORT = 60.0
"""Seconds without any I/O for what touches no data."""
LONG = 24 * 3600.0
"""The same for what copies a disk: its last flush shows as no I/O."""
MOST_OUTPUT = 4 * MIB
SIGNALS_OF_BAD_IMAGES = (signal.SIGXCPU, signal.SIGABRT, signal.SIGSEGV, signal.SIGFPE)
"""An end by any other signal says nothing about the image."""

STARTED_BY = "NOVACRON_STARTED_BY"
"""In the environment of each call: which process waits for it."""

Progress = Callable[[float], None]
"""Told which part is done, from 0 to 1."""


class Bounds(Record):
    """The resource limits of one call."""

    memory_bytes: int
    processor_seconds: int


STRANGERS = Bounds(GIB, 300)
"""For files that were not checked. A whole image of 8 TiB is checked within them."""


async def run(
    *arguments: str | Path,
    what: str,
    deadline: float = SHORT,
    bounds: Bounds | None = None,
    progress: Progress | None = None,
    accept: tuple[int, ...] = (0,),
) -> str:
    """Run qemu-img and return what it said. *what* is done with it, as in "clone debian-12".

    When the caller is cancelled it is killed, and has ended when this returns.

    Raises:
      VmUnavailableError: it is not installed, or was killed.
      VmCapacityError: the disk is full.
      VmConflictError: a running machine uses the file.
      VmUnresponsiveError: it read and wrote nothing for *deadline* seconds.
      VmError: anything else, in its own words.
    """
    program = shutil.which(PROGRAM)
    if program is None:
        raise VmUnavailableError(
            f"cannot {what}",
            why=f"there is no {PROGRAM} on this host",
            remedy=f"on Debian and Ubuntu: apt install {PACKAGE}",
        )
    command = [program, str(arguments[0])]
    if progress is not None:
        command.append("-p")
    command += [str(argument) for argument in arguments[1:]]
    try:
        with trio.fail_after(deadline) as scope:
            code, output, complaint = await _run(command, bounds, progress, scope, deadline)
    except trio.TooSlowError:
        raise VmUnresponsiveError(
            f"cannot {what}",
            why=f"{PROGRAM} read and wrote nothing for {deadline:g} s",
            remedy="look at the load of this host and its disks, then try again",
        ) from None
    except OSError as exc:
        raise VmUnavailableError(f"cannot {what}", why=f"{program}: {exc.strerror}") from exc
    if code not in accept:
        raise failure(what, code, complaint)
    return output


def failure(what: str, code: int, complaint: str) -> VmError:
    """qemu-img's end with *code* and *complaint* as an error that says what to do. Pure."""
    lines = [line.strip() for line in complaint.splitlines() if line.strip()]
    why = re.sub(r"^qemu-img: ", "", lines[-1] if lines else f"{PROGRAM} ended with {code}")[:400]
    if "No space left on device" in complaint or "Disk quota exceeded" in complaint:
        return VmCapacityError(
            f"cannot {what}", why="the disk is full", remedy="free space on it, then try again"
        )
    if "lock" in complaint and "Is another process using the image" in complaint:
        return VmConflictError(
            f"cannot {what}",
            why="a running machine uses the disk",
            remedy="stop it first",
        )
    if code < 0 and -code not in SIGNALS_OF_BAD_IMAGES:
        return VmUnavailableError(
            f"cannot {what}",
            why=f"{PROGRAM} was killed by {_signal_name(-code)}",
            remedy="look for the kernel's out-of-memory killer in `journalctl -k`, then try again",
        )
    if code < 0 or "Cannot allocate memory" in complaint:
        return VmInvalidError(
            f"cannot {what}",
            why="the file takes more memory or time to read than a sound image does"
            if -code in (signal.SIGXCPU, signal.SIGABRT) or code >= 0
            else f"{PROGRAM} crashed with signal {-code}",
            remedy="make it again: qemu-img convert -O qcow2 OLD NEW",
        )
    return VmError(f"cannot {what}", why=why)


def _signal_name(number: int) -> str:
    return next((one.name for one in signal.Signals if one == number), f"signal {number}")


async def _run(
    command: list[str],
    bounds: Bounds | None,
    progress: Progress | None,
    scope: trio.CancelScope,
    stall_seconds: float,
) -> tuple[int, str, str]:
    process = await trio.lowlevel.open_process(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        umask=0o077,
        env=environment(),
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        if bounds is not None:
            _limit(process.pid, bounds)
        output, complaint = bytearray(), bytearray()
        async with trio.open_nursery() as watching:
            watching.start_soon(_extend_during_io, process.pid, scope, stall_seconds)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_read, process.stderr, complaint, None)
                nursery.start_soon(_read, process.stdout, output, progress)
            code = await process.wait()
            watching.cancel_scope.cancel()
    finally:
        if process.returncode is None:
            process.kill()
            # A process that waits for a dead file server ends when that is back, not before.
            with trio.move_on_after(5, shield=True):
                await process.wait()
        with trio.CancelScope(shield=True):
            await process.stdout.aclose()
            await process.stderr.aclose()
    return code, output.decode(errors="replace"), complaint.decode(errors="replace")


async def _extend_during_io(pid: int, scope: trio.CancelScope, stall_seconds: float) -> None:
    """Move the deadline of *scope* while the process reads or writes: a disk of terabytes takes days."""
    before = b""
    while True:
        await trio.sleep(stall_seconds / 4)
        with contextlib.suppress(OSError):
            counters = await trio.to_thread.run_sync(_read_process, str(pid), "io")
            if counters != before:
                before, scope.deadline = counters, trio.current_time() + stall_seconds


def environment() -> dict[str, str]:
    """For a program that :func:`end_orphans` is to know."""
    return {**os.environ, "LC_ALL": "C", STARTED_BY: f"{os.getpid()} {_begin('self').decode()}"}


def end_orphans() -> None:
    """End the calls of nodes that were killed: nobody waits for them, and they hold on to disks that
    machines are to be started with. Blocks."""
    for name in os.listdir("/proc"):
        # Whatever ends meanwhile, or is not this user's, is no such call.
        with contextlib.suppress(OSError):
            if name.isdigit() and _read_process(name, "comm").strip().decode() in (PROGRAM, SERVER):
                # A pid may be reused while it is looked at.
                handle = pidfd_open(int(name))
                try:
                    if _is_orphan(name):
                        pidfd_send_signal(handle, signal.SIGKILL)
                finally:
                    os.close(handle)


def _is_orphan(pid: str) -> bool:
    found = re.search(
        rb"(?:^|\0)%s=(\d+) (\d+)\0" % STARTED_BY.encode(), _read_process(pid, "environ")
    )
    if found is None or not _shares_our_pids(pid):
        return False
    try:
        return _begin(found[1].decode()) != found[2] and _has_our_clock(pid)
    except FileNotFoundError:
        return True


def _shares_our_pids(pid: str) -> bool:
    """A node in a container names itself by a pid that means another process here."""
    return os.readlink(f"/proc/{pid}/ns/pid") == os.readlink("/proc/self/ns/pid")


def _has_our_clock(pid: str) -> bool:
    """From another time namespace, as containers may have, every process seems to have begun at another time."""
    try:
        return _read_process(pid, "timens_offsets") == _read_process("self", "timens_offsets")
    except FileNotFoundError:
        return True  # the kernel has none


def _begin(pid: str) -> bytes:
    """When the process began, in clock ticks after the boot: with its number this names it for good."""
    return _read_process(pid, "stat").rpartition(b")")[2].split()[19]


def _read_process(pid: str, name: str) -> bytes:
    with open(f"/proc/{pid}/{name}", "rb") as file:
        return file.read()


def _limit(pid: int, bounds: Bounds) -> None:
    try:
        resource.prlimit(pid, resource.RLIMIT_AS, (bounds.memory_bytes, bounds.memory_bytes))
        # The soft limit sends SIGXCPU. The hard one sends SIGKILL, which anybody may have sent.
        seconds = bounds.processor_seconds
        resource.prlimit(pid, resource.RLIMIT_CPU, (seconds, seconds + 5))
        resource.prlimit(pid, resource.RLIMIT_CORE, (0, 0))
    except ProcessLookupError:
        pass  # it has ended


async def _read(stream: trio.abc.ReceiveStream, kept: bytearray, progress: Progress | None) -> None:
    async for chunk in stream:
        if progress is not None:
            for part in re.findall(rb"\(([\d.]+)/100%\)", chunk):
                progress(min(1.0, float(part) / 100))
        elif len(kept) < MOST_OUTPUT:
            kept += chunk


# --- What is done with it -------------------------------------------------------------------------


async def damage(path: Path, *, what: str, deadline: float = 3600.0) -> str:
    """A description of the qcow2 file's damage, or an empty text. Clusters that are merely lost do no
    harm."""
    try:
        text = await run(
            "check",
            "--output=json",
            "-f",
            "qcow2",
            path,
            what=what,
            deadline=deadline,
            bounds=STRANGERS,
            accept=(0, 2, 3),
        )
    except VmError as exc:
        if type(exc) in (VmError, VmInvalidError):
            return exc.why
        raise
    found = json.loads(text)
    errors = found.get("corruptions", 0) + found.get("check-errors", 0)
    return f"{errors} errors in its tables" if errors else ""


async def data(path: Path, format: str, *, what: str) -> list[tuple[int, int]]:
    """Offsets and sizes of all but the holes in what the image shows."""
    text = await run("map", "--output=json", "-f", format, path, what=what, bounds=STRANGERS)
    if len(text) >= MOST_OUTPUT:
        return [(0, 1 << 62)]  # so many pieces that nobody lists them
    return [(one["start"], one["length"]) for one in json.loads(text) if not one["zero"]]


async def create(path: Path, size: int, *, backing: str = "", format: str = "", what: str) -> None:
    """Make a qcow2 file. *backing* is relative to its directory, *format* that of the file named."""
    options = ["-q", "-f", "qcow2"]
    if backing:
        # -u: not opened, since a running machine may hold it.
        options += ["-u", "-b", backing, "-F", format]
    await run("create", *options, path, str(size), what=what)


async def resize(path: Path, size: int, *, format: str, what: str) -> None:
    await run("resize", "-q", "-f", format, path, str(size), what=what)


async def convert(
    source: Path,
    target: Path,
    *,
    format: str,
    compressed: bool = False,
    what: str,
    progress: Progress | None = None,
) -> None:
    """Copy all that *source* shows, with what it stands on, into one qcow2 file."""
    options = ["-c"] if compressed else []
    await run(
        "convert", *options, "-f", format, "-O", "qcow2", source, target,
        what=what, deadline=LONG, progress=progress,
    )  # fmt: skip


async def rebase(
    path: Path,
    backing: str,
    *,
    format: str,
    what: str,
    progress: Progress | None = None,
    checked: bool = True,
    in_use: bool = False,
) -> None:
    """Give the qcow2 file the backing file *backing*, or none, and keep its content. Not *checked*: only the
    name in its header is changed.

    *in_use*: it must survive an interruption. qemu-img writes the header before its cached tables, so every
    write is flushed then.
    """
    options = ["-F", format] if backing else []
    if not checked:
        options.append("-u")
    if in_use:
        options += ["-t", "writethrough"]
    await run(
        "rebase", "-f", "qcow2", "-b", backing, *options, path,
        what=what, deadline=LONG, progress=progress,
    )  # fmt: skip


async def commit(path: Path, *, what: str, progress: Progress | None = None) -> None:
    """Write all that the qcow2 file holds into the one below it, and leave it as it is."""
    await run("commit", "-d", "-f", "qcow2", path, what=what, deadline=LONG, progress=progress)
