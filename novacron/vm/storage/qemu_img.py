"""The only module that runs qemu-img.

Untrusted files are read under memory and CPU limits. The format is always explicit: with probing, a
guest could write a header that makes its disk read other files of the host.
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
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal

import trio

from novacron.files.hung_mounts import run_or_abandon
from novacron.pacing import stalls
from novacron.parsing.text import format_count, format_size
from novacron.record import Record
from novacron.system.system_calls import pidfd_open, pidfd_send_signal
from novacron.units import GIB, MIB
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.storage import killed_writers, whole_tables
from novacron.vm.storage.pool import Pool

PROGRAM = "qemu-img"
NBD_SERVER = "qemu-nbd"
PACKAGE = "qemu-utils"
LAUNCHER = Path(__file__).parents[1] / "novacron-launcher"
EXIT_NO_SANDBOX = 125
METADATA_STALL_SECONDS = 60.0
COPY_STALL_SECONDS = 24 * 3600.0  # long, because a copy's final flush does not show as I/O
MAX_OUTPUT_BYTES = 4 * MIB
SIGNALS_OF_BAD_IMAGES = (signal.SIGXCPU, signal.SIGABRT, signal.SIGSEGV, signal.SIGFPE)
"""Any other signal says nothing about the image."""

STARTED_BY = "NOVACRON_STARTED_BY"
"""The environment variable that identifies the process that started each call."""

Progress = Callable[[float], None]
"""Called with the fraction done, from 0 to 1."""


class ResourceLimits(Record):
    memory_bytes: int
    cpu_seconds: int
    file_bytes: int | None = None


class Sandbox(Record):
    """The only files that qemu-img or qemu-nbd may open besides the system's. It creates no sockets.

    A compromised QEMU can change a header after the node has checked it, and name any file or socket
    as the backing file or the data file. So every call that opens a disk takes a sandbox.
    """

    readable: Sequence[Path]
    writable: Sequence[Path]
    needs_landlock: bool = False
    """Not for a VM's files: without Landlock, its QEMU can open the others itself."""

    @classmethod
    def of_volume(cls, pool: Pool, name: str, *written: Path) -> Sandbox:
        """Return the sandbox for reading a volume with its backing chain, and writing *written*."""
        return cls((pool.images, pool.path_of(name).parent), written)

    @classmethod
    def around(cls, pool: Pool, path: Path) -> Sandbox:
        """Return the sandbox for changing the file *path* in *pool*, and those beside it."""
        return cls((pool.images,), (path.parent,))

    def wrap(self, command: Sequence[str], *, listens: bool = False) -> list[str]:
        """With *listens*, the program gets the listening socket on stdin by socket activation."""
        rules = [] if self.needs_landlock else ["landlock=optional"]
        rules += ["listen=stdin"] if listens else []
        rules += [f"ro={path}" for path in self.readable] + [f"rw={path}" for path in self.writable]
        return [str(LAUNCHER), "sandbox", *rules, os.path.abspath(command[0]), *command[1:]]


UNTRUSTED_LIMITS = ResourceLimits(GIB, 300)  # enough to check a full image of 8 TiB


async def _limits_to_walk(path: Path) -> ResourceLimits:
    """Return the limits for reading all tables of an untrusted file, even with clusters of 4 KiB.

    They grow with the space that the file takes, because any file can claim a size.
    """
    used_gib = 0
    with contextlib.suppress(OSError):  # qemu-img says why
        used_gib = (await run_or_abandon(path.stat)).st_blocks * 512 // GIB
    return ResourceLimits(
        UNTRUSTED_LIMITS.memory_bytes + used_gib * MIB, UNTRUSTED_LIMITS.cpu_seconds + used_gib
    )


async def run(
    *arguments: str | Path,
    what: str,
    stall_seconds: float = METADATA_STALL_SECONDS,
    limits: ResourceLimits | None = None,
    progress: Progress | None = None,
    accept: tuple[int, ...] = (0,),
    descriptors: Sequence[int] = (),
    sandbox: Sandbox | None,
) -> str:
    """Run qemu-img and return its output. *what* names the action, as in "clone debian-12".

    *sandbox* is None only if it opens no disk, or needs the network to reach one.
    On cancellation the process is killed and reaped. Raises VmUnavailableError (not installed, or
    killed), VmCapacityError (disk full), VmConflictError (a running VM uses the file),
    VmUnresponsiveError (no I/O for *stall_seconds*) or VmError.
    """
    program = shutil.which(PROGRAM)
    if program is None:
        raise VmUnavailableError(
            f"cannot {what}",
            why=f"{PROGRAM} is not installed",
            remedy=f"on Debian and Ubuntu: apt install {PACKAGE}",
        )
    command = [program, str(arguments[0])]
    if progress is not None:
        command.append("-p")
    command += [str(argument) for argument in arguments[1:]]
    variables = environment(confined=sandbox is not None)
    if sandbox is not None:
        command = sandbox.wrap(command)
    try:
        with stalls.fail_after(stall_seconds) as scope, killed_writers.noting(arguments):
            code, output, stderr = await _run_qemu_img_process(
                command, variables, descriptors, limits, progress, scope, stall_seconds
            )
    except trio.TooSlowError:
        raise VmUnresponsiveError(
            f"cannot {what}",
            why=f"{PROGRAM} did no I/O for {stall_seconds:g} s",
            remedy="check the load of this host and its disks, then try again",
        ) from None
    except OSError as exc:
        raise VmUnavailableError(f"cannot {what}", why=f"{command[0]}: {exc.strerror}") from exc
    if sandbox is not None and (code == EXIT_NO_SANDBOX or stderr.lower().startswith("usage:")):
        raise VmUnavailableError(
            f"cannot {what}",
            why=f"cannot confine {PROGRAM}: "
            + (stderr.strip() if code == EXIT_NO_SANDBOX else f"{LAUNCHER} needs to be rebuilt"),
            remedy="use Linux 5.13 or later with Landlock, and this release's novacron.service; "
            "or convert the disk yourself: qemu-img convert -O qcow2 OLD NEW",
        )
    if limits and limits.file_bytes and (code == -signal.SIGXFSZ or "File too large" in stderr):
        raise VmInvalidError(
            f"cannot {what}",
            why=f"the disk expands past the limit of {format_size(limits.file_bytes)}",
            remedy="if you trust the file, convert it yourself: qemu-img convert -O qcow2 OLD NEW",
        )
    # It writes the last tables when it closes a file, and exits with 0 even if that fails.
    if code not in accept or f"{PROGRAM}: Failed to flush the L2 table cache" in stderr:
        raise error_from_exit(what, code, stderr)
    return output


def error_from_exit(what: str, code: int, stderr: str) -> VmError:
    """Translate qemu-img's exit status and stderr into an error with a remedy. Pure."""
    lines = [line.strip() for line in stderr.splitlines() if line.strip()]
    why = re.sub(r"^qemu-img: ", "", lines[-1] if lines else f"{PROGRAM} exited with {code}")[:400]
    if "No space left on device" in stderr or "Disk quota exceeded" in stderr:
        return VmCapacityError(
            f"cannot {what}", why="the disk is full", remedy="free disk space and try again"
        )
    if "lock" in stderr and "Is another process using the image" in stderr:
        return VmConflictError(
            f"cannot {what}", why="the disk is in use by a running VM", remedy="stop the VM first"
        )
    if code < 0 and -code not in SIGNALS_OF_BAD_IMAGES:
        return VmUnavailableError(
            f"cannot {what}",
            why=f"{PROGRAM} was killed by {_signal_name(-code)}",
            remedy="check `journalctl -k` for the out-of-memory killer, then try again",
        )
    if code < 0 or "Cannot allocate memory" in stderr:
        return VmInvalidError(
            f"cannot {what}",
            why="reading the file takes more memory or CPU time than a valid image would"
            if -code in (signal.SIGXCPU, signal.SIGABRT) or code >= 0
            else f"{PROGRAM} crashed with signal {-code}",
            remedy="rewrite the image: qemu-img convert -O qcow2 OLD NEW",
        )
    return VmError(f"cannot {what}", why=why)


def _signal_name(number: int) -> str:
    return next((one.name for one in signal.Signals if one == number), f"signal {number}")


async def _run_qemu_img_process(
    command: list[str],
    variables: dict[str, str],
    descriptors: Sequence[int],
    limits: ResourceLimits | None,
    progress: Progress | None,
    scope: stalls.Timeout,
    stall_seconds: float,
) -> tuple[int, str, str]:
    process = await trio.lowlevel.open_process(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        umask=0o077,
        env=variables,
        pass_fds=descriptors,
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        if limits is not None:
            _limit_process_memory_and_cpu(process.pid, limits)
        output, stderr = bytearray(), bytearray()
        async with trio.open_nursery() as watching:
            watching.start_soon(_extend_during_io, process.pid, scope, stall_seconds)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_collect_output_or_progress, process.stderr, stderr, None)
                nursery.start_soon(_collect_output_or_progress, process.stdout, output, progress)
            code = await process.wait()
            watching.cancel_scope.cancel()
    finally:
        if process.returncode is None:
            process.kill()
            # A process blocked on a dead file server cannot exit until the server is back.
            with stalls.move_on_after(5, shield=True):
                await process.wait()
        with trio.CancelScope(shield=True):
            await process.stdout.aclose()
            await process.stderr.aclose()
    return code, output.decode(errors="replace"), stderr.decode(errors="replace")


async def _extend_during_io(pid: int, scope: stalls.Timeout, stall_seconds: float) -> None:
    """Extend the deadline of *scope* while the process does I/O: a huge disk takes days."""
    before = b""
    while True:
        await trio.sleep(stall_seconds / 4)
        with contextlib.suppress(OSError):
            counters = await trio.to_thread.run_sync(_read_proc_file, str(pid), "io")
            if counters != before:
                before = counters
                scope.restart(stall_seconds)


def environment(*, confined: bool) -> dict[str, str]:
    """Return a child's environment, tagged so that :func:`kill_orphans` can find it."""
    inherited = dict(os.environ)
    if confined:
        # The node's environment may hold secrets. Each malloc arena takes 64 MiB of address space.
        kept = inherited.keys() & {"LD_LIBRARY_PATH"}
        inherited = {name: inherited[name] for name in kept} | {"MALLOC_ARENA_MAX": "2"}
    return inherited | {"LC_ALL": "C", STARTED_BY: f"{os.getpid()} {_start_ticks('self').decode()}"}


def kill_orphans() -> None:
    """Kill the qemu-img and qemu-nbd processes of dead nodes, which still lock disks. Blocks."""
    for name in os.listdir("/proc"):
        # Skip processes that exit meanwhile or belong to another user.
        with contextlib.suppress(OSError):
            if name.isdigit() and _read_proc_file(name, "comm").strip().decode() in (
                PROGRAM,
                NBD_SERVER,
            ):
                # The pidfd guards against pid reuse.
                handle = pidfd_open(int(name))
                try:
                    if _is_orphan(name):
                        pidfd_send_signal(handle, signal.SIGKILL)
                finally:
                    os.close(handle)


def _is_orphan(pid: str) -> bool:
    """Return whether a qemu-img or qemu-nbd process was started by a node that has exited."""
    found = re.search(
        rb"(?:^|\0)%s=(\d+) (\d+)\0" % STARTED_BY.encode(), _read_proc_file(pid, "environ")
    )
    if found is None or not _shares_our_pids(pid):
        return False
    try:
        return _start_ticks(found[1].decode()) != found[2] and _has_our_clock(pid)
    except FileNotFoundError:
        return True


def _shares_our_pids(pid: str) -> bool:
    """Return whether a process is in our pid namespace, so that its pids are comparable."""
    return os.readlink(f"/proc/{pid}/ns/pid") == os.readlink("/proc/self/ns/pid")


def _has_our_clock(pid: str) -> bool:
    """Return whether a process is in our time namespace, so that start times are comparable."""
    try:
        return _read_proc_file(pid, "timens_offsets") == _read_proc_file("self", "timens_offsets")
    except FileNotFoundError:
        return True  # no time namespaces


def _start_ticks(pid: str) -> bytes:
    """Return a process's start time in clock ticks since boot."""
    return _read_proc_file(pid, "stat").rpartition(b")")[2].split()[19]


def _read_proc_file(pid: str, name: str) -> bytes:
    with open(f"/proc/{pid}/{name}", "rb") as file:
        return file.read()


def _limit_process_memory_and_cpu(pid: int, limits: ResourceLimits) -> None:
    try:
        resource.prlimit(pid, resource.RLIMIT_AS, (limits.memory_bytes, limits.memory_bytes))
        # The soft limit sends SIGXCPU. The hard limit's SIGKILL would be ambiguous.
        seconds = limits.cpu_seconds
        resource.prlimit(pid, resource.RLIMIT_CPU, (seconds, seconds + 5))
        resource.prlimit(pid, resource.RLIMIT_CORE, (0, 0))
        if limits.file_bytes is not None:
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (limits.file_bytes, limits.file_bytes))
    except ProcessLookupError:
        pass  # already exited


async def _collect_output_or_progress(
    stream: trio.abc.ReceiveStream, output: bytearray, progress: Progress | None
) -> None:
    """Read qemu-img's output into a buffer, or parse its percentages for *progress*."""
    async for chunk in stream:
        if progress is not None:
            for part in re.findall(rb"\(([\d.]+)/100%\)", chunk):
                progress(min(1.0, float(part) / 100))
        elif len(output) < MAX_OUTPUT_BYTES:
            output += chunk


async def find_corruption(path: Path, *, what: str, stall_seconds: float = 3600.0) -> str:
    """Describe any corruption in a qcow2 file, or return "". Leaked clusters are ignored."""
    try:
        text = await run(
            "check",
            "--output=json",
            "-f",
            "qcow2",
            path,
            what=what,
            stall_seconds=stall_seconds,
            limits=await _limits_to_walk(path),
            accept=(0, 2, 3),
            sandbox=Sandbox([path], []),
        )
    except VmError as exc:
        if type(exc) in (VmError, VmInvalidError):
            return exc.why
        raise
    found = json.loads(text)
    errors = found.get("corruptions", 0) + found.get("check-errors", 0)
    return f"{format_count(errors, 'error')} in the qcow2 tables" if errors else ""


async def data_extents(path: Path, format: str, *, what: str) -> list[tuple[int, int]]:
    """Return the offset and size of each range of the image that is not a hole."""
    text = await run(
        "map", "--output=json", "-f", format, path,
        what=what, limits=await _limits_to_walk(path), sandbox=Sandbox([path], []),
    )  # fmt: skip
    if len(text) >= MAX_OUTPUT_BYTES:
        return [(0, 1 << 62)]  # too fragmented to list
    return [(one["start"], one["length"]) for one in json.loads(text) if not one["zero"]]


async def create(path: Path, size: int, *, backing: str = "", format: str = "", what: str) -> None:
    """Create a qcow2 file. *backing* is relative to its directory and has *format*."""
    options = ["-q", "-f", "qcow2"]
    if backing:
        # -u: do not open the backing file, which a running VM may have locked.
        options += ["-u", "-b", backing, "-F", format]
    await run("create", *options, path, str(size), what=what, sandbox=None)


async def resize_disk_file(
    path: Path | str, size: int, *, format: str, what: str, sandbox: Sandbox
) -> None:
    await run("resize", "-q", "-f", format, path, str(size), what=what, sandbox=sandbox)


async def convert(
    source: Path | str,
    target: Path,
    *,
    format: str,
    compressed: bool = False,
    what: str,
    progress: Progress | None = None,
    sandbox: Sandbox | None,
) -> None:
    """Flatten *source* and its backing chain into one qcow2 file, *compressed* with zstd."""
    if format == "qcow2" and isinstance(source, Path):
        source = await whole_tables.name_of(source)

    async def convert_with(*options: str) -> None:
        await run(
            "convert", *options, "-f", format, "-O", "qcow2", source, target,
            what=what, stall_seconds=COPY_STALL_SECONDS, progress=progress, sandbox=sandbox,
        )  # fmt: skip

    if not compressed:
        await convert_with()
        return
    try:
        # Only with writes out of order (-W) does qemu-img compress in several threads.
        await convert_with("-c", "-W", "-o", "compression_type=zstd")
    except VmError as exc:
        if not re.search(r"compression.type|parameter.*zstd", exc.why):
            raise
        await convert_with("-c", "-W")  # This QEMU was built without zstd.


async def copy_into(
    source: str,
    source_format: str,
    target: str,
    format: str,
    progress: Progress | None = None,
    cache: Literal["writeback", "unsafe"] = "writeback",
    *,
    sandbox: Sandbox | None,
) -> None:
    """Copy a disk into the new, empty *target*, and flush it unless *cache* is ``unsafe``."""
    order = ["-W"] if format == "raw" else []  # Writes out of order would fragment a qcow2 file.
    await run(
        "convert", "-n", "--target-is-zero", "-t", cache, *order,
        "-f", source_format, "-O", format, source, target,
        what="copy a disk", stall_seconds=COPY_STALL_SECONDS, progress=progress, sandbox=sandbox,
    )  # fmt: skip


async def copy_export(
    source: tuple[int, str], target: tuple[int, str], progress: Progress, *, in_order: bool
) -> None:
    """Copy an NBD export's data into an empty one. Each is a connected socket and a name."""
    nodes = (
        {"driver": "nbd", "server": {"type": "fd", "str": str(descriptor)}, "export": name}
        for descriptor, name in (source, target)
    )
    await run(
        "convert", "-n", "--target-is-zero", "-t", "writeback", *([] if in_order else ["-W"]),
        "-f", "raw", "-O", "raw", *("json:" + json.dumps({"file": node}) for node in nodes),
        what="copy a disk", stall_seconds=COPY_STALL_SECONDS, progress=progress,
        descriptors=(source[0], target[0]), sandbox=Sandbox([], []),
    )  # fmt: skip


async def rebase(
    path: Path | str, backing: str, *, format: str, what: str, sandbox: Sandbox
) -> None:
    """Write the name of another backing file, or of none, into a qcow2 header. No data is copied."""
    options = ["-F", format] if backing else []
    await run(
        "rebase", "-u", "-f", "qcow2", "-b", backing, *options, path,
        what=what, stall_seconds=COPY_STALL_SECONDS, sandbox=sandbox,
    )  # fmt: skip


async def commit(
    path: Path | str,
    *,
    what: str,
    progress: Progress | None = None,
    stall_seconds: float = COPY_STALL_SECONDS,
    sandbox: Sandbox,
) -> None:
    """Commit a qcow2 overlay into its backing file, leaving the overlay unchanged."""
    await run(
        "commit",
        "-d",
        "-f",
        "qcow2",
        await whole_tables.name_of(path) if isinstance(path, Path) else path,
        what=what,
        stall_seconds=stall_seconds,
        progress=progress,
        sandbox=sandbox,
    )
