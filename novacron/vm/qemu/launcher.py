"""The client of the launcher, the small program that starts QEMU and outlives the node.

Each request has its own connection, so a start that waits for a slow disk delays no other.
"""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import uuid
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, Literal, NoReturn

import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.durable import make_directory
from novacron.files.hung_mounts import run_or_abandon
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.system import descriptor_bundles, presence
from novacron.system.system_calls import memfd_create
from novacron.vm.errors import (
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.qemu.access import QemuGroup, choose_qemu_user
from novacron.vm.qemu.guards import DeviceState, Guard, GuardState
from novacron.vm.qemu.processes import Process, Processes

PROGRAM = Path(__file__).parents[1] / "novacron-launcher"
UNIT = "novacron-launcher.service"

FIRST_CONFINING_VERSION = 7
"""From this version on, the launcher filters system calls and takes a directory as a descriptor."""
FIRST_RAISING_VERSION = 8
"""From this version on, it raises memory limits, and takes descriptors in a bundle."""
FIRST_GROWING_VERSION = 10
"""From this version on, it raises CPU limits."""
FIRST_GUARDING_VERSION = 11
"""From this version on, it takes a :class:`Guard`."""
FIRST_FEEDING_VERSION = 12
"""From this version on, it feeds the host's watchdog."""
FIRST_SCHEDULING_VERSION = 14
"""From this version on, it sets CPU shares and CPUs."""
CPU_PERIOD_MICROSECONDS = 100_000
REQUEST_TIMEOUT_SECONDS = hang_timeout(30.0)
KILL_TIMEOUT_SECONDS = 1.0
"""How long a cancelled caller waits for the launcher to kill its program."""
LINGER_SECONDS = 10
"""How long a launcher started by the node stays up without clients or processes."""
MAX_REQUEST_BYTES = 131072
MAX_OUTPUT_BYTES = 262144
MAX_IDS_PER_REQUEST = 1000
MAX_LOG_BYTES = 2 * 1024**2  # a larger log is rotated, replacing the previous one


class Launch(Record):
    """A request to the launcher to start a program."""

    id: str  # letters, digits and dashes
    argv: tuple[str, ...]
    directory: str  # the working directory, which is writable
    memory_bytes: int = 0
    """The size of the shared memory passed as descriptor 3; 0 for none."""
    log: str | None = None  # the file for stdout and stderr
    read_write: tuple[str, ...] = ()
    """Files and directories that it may use, besides what every QEMU needs of the system."""
    read_only: tuple[str, ...] = ()
    descriptors: tuple[int, ...] = ()  # the caller's, passed as 4, 5, …
    memory_max: int | None = None
    """The total memory limit in bytes, where the launcher can set cgroup limits."""
    cpu_max: float | None = None
    """The limit in CPUs, likewise."""
    bound: bool = False
    """Whether it dies with the launcher, so that it never runs without its watchdog."""
    deadline: float | None = None  # see Launcher.set_watchdog
    preload: int | None = None
    """The caller's descriptor of a library to load into the program."""
    guard: Guard | None = None  # only if bound; see Launcher.set_guard
    cover: bool = False  # see Launcher.cover


class Child(Record):
    """A process that the launcher started."""

    id: str
    pid: int
    started: int
    """Clock ticks since boot; with the pid it identifies a process uniquely."""
    ended: bool
    status: str  # "exit 1" or "signal 9"; empty while it runs
    limited: bool  # whether the requested limits are enforced


class Launcher:
    """The launcher's client. Starts a launcher unless a service manager runs one."""

    def __init__(self, settings: VmSettings, data: DataDirectory, processes: Processes) -> None:
        self.processes = processes
        self._settings = settings
        self._data = data
        self._self_managed = settings.launcher is None
        self.socket = Path(settings.launcher or data.root / "vm" / "launcher.sock")
        self.run_root = data.root / "vm" / "run"
        """Has each VM's run directory, and is closed to QEMU's user."""
        self._start_lock = trio.Lock()
        self._upgrade_lock = trio.Lock()

    @property
    def is_service(self) -> bool:
        """Whether a service manager runs the launcher."""
        return not self._self_managed

    async def ensure(self) -> None:
        """Make sure that an up-to-date launcher is running. Raises VmUnavailableError."""
        version, _ = await self.hello()
        if version < await self.installed_version():
            # A launcher under a service manager knows its own binary, and may reject another.
            await self._request("upgrade", *([str(PROGRAM)] if self._self_managed else []))

    async def ensure_confining(self) -> bool:
        """Replace a launcher that lets VMs reach each other; return whether the running one does not."""
        if (await self.hello())[0] >= FIRST_CONFINING_VERSION:
            return True
        with contextlib.suppress(VmError):
            await self.ensure()
        return (await self.hello())[0] >= FIRST_CONFINING_VERSION

    async def hello(self) -> tuple[int, int]:
        """Return the running launcher's version and the uid that it runs QEMU as."""
        response, _ = await self._request("hello")
        return int(response[0]), int(response[2])

    async def installed_version(self) -> int:
        """Return the version of the launcher binary on disk."""
        return int(await self._run("version"))

    async def pid(self) -> int:
        response, _ = await self._request("hello")
        return int(response[1])

    async def check_visible(self) -> None:
        """Raise VmUnavailableError if /proc hides the launcher's processes: VMs would seem stopped."""
        if not self.processes.is_visible(pid := await self.pid()):
            raise VmUnavailableError(
                "the node cannot see the processes of its VMs",
                why=f"/proc hides the launcher, process {pid}, from the node's user",
                remedy="remove ProtectProc= from novacron.service; if /proc is mounted with hidepid=, "
                "add the node's user to the group in its gid= option",
            )

    async def start(self, launch: Launch) -> Child:
        """Start a program through the launcher and return once it runs.

        If the caller is cancelled, it may still have started: see :meth:`children`. Raises
        VmConflictError if the id is in use, and VmUnavailableError if the start fails.
        """
        await self.grant_access(*launch.read_write, launch.directory)
        await self.grant_access(*launch.read_only, write=False)
        log = await trio.to_thread.run_sync(_open_log, launch.log or os.devnull)
        try:
            return await self.start_with_output(launch, log)
        finally:
            os.close(log)

    async def grant_access(self, *paths: str, write: bool = True) -> None:
        """Give QEMU's user access to *paths*. Raises VmUnavailableError if a parent denies it."""
        response, _ = await self._request("hello")
        closed = self.run_root if int(response[0]) >= FIRST_CONFINING_VERSION else None
        user, group = int(response[2]), QemuGroup(int(response[3]), self._data.root, closed)
        if user != os.geteuid():
            for path in paths:
                # Harmless after a fail-over too: hosts that share a pool have the same group.
                await run_or_abandon(partial(group.grant_access, path, write=write))

    async def close_run_root(self) -> None:
        """Close what an earlier release has left open, if the launcher can do without it."""
        with contextlib.suppress(FileNotFoundError):
            if (await trio.Path(self.run_root).stat()).st_mode & 0o077:
                await self.grant_access(str(self.run_root / "any"), write=False)

    async def run_and_capture(self, *argv: str, descriptors: tuple[int, ...] = ()) -> str:
        """Run a short program with QEMU's privileges and return its output.

        It gets *descriptors* as 4, 5, …, and is killed on cancellation. Raises VmUnavailableError.
        """
        capture = memfd_create("output")
        try:
            # The launcher automatically forgets ids with this prefix.
            id = f"output-{uuid.uuid4()}"
            child = await self.start_with_output(
                Launch(id, argv, "/", descriptors=descriptors), capture
            )
            try:
                await self.processes.wait_for_exit(child.pid, child.started)
            except trio.Cancelled:
                with (
                    stalls.move_on_after(KILL_TIMEOUT_SECONDS, shield=True),
                    contextlib.suppress(VmError),
                ):
                    await self.kill(id, signal.SIGKILL)
                raise
            return os.pread(capture, MAX_OUTPUT_BYTES, 0).decode(errors="replace")
        finally:
            os.close(capture)

    async def start_with_output(self, launch: Launch, log: int) -> Child:
        """Start a program with its output on descriptor *log*, without granting file access."""
        fields = [launch.id, f"directory={launch.directory}"]
        if launch.memory_bytes:
            fields.append(f"ram={launch.memory_bytes}")
        if launch.memory_max is not None:
            fields.append(f"memory_max={launch.memory_max}")
        if launch.cpu_max is not None:
            fields.append(f"cpu_max={_format_cpu_max(launch.cpu_max)}")
        if launch.bound:
            fields.append("bound=1")
        if launch.deadline is not None:
            fields.append(f"deadline={_deadline_ms(launch.deadline)}")
        if launch.guard is not None:
            fields += launch.guard.launcher_fields() + ["cover=1"] * launch.cover
        descriptors = [log, *launch.descriptors]
        if launch.preload is not None:
            fields.append("preload=1")
            descriptors.append(launch.preload)
        fields += [f"rw={path}" for path in launch.read_write]
        fields += [f"ro={path}" for path in launch.read_only]
        with contextlib.ExitStack() as opened:
            if (directory := await self._open_run_directory(Path(launch.directory))) is not None:
                opened.callback(os.close, directory)
                fields.append("directory_fd=1")
                descriptors.append(directory)
            if len(descriptors) > descriptor_bundles.DESCRIPTORS_PER_MESSAGE:
                descriptors = [descriptor_bundles.pack(descriptors)]
                opened.callback(os.close, descriptors[0])
                fields.append("bundle=1")
            response, _ = await self._request(
                "start", *fields, "--", *launch.argv, descriptors=descriptors
            )
        return _parse_child_processes(response)[0]

    async def _open_run_directory(self, directory: Path) -> int | None:
        """Open *directory* for the launcher, unless that is to find it by its path."""
        if directory.parent != self.run_root or (await self.hello())[0] < FIRST_CONFINING_VERSION:
            return None
        _, (root,) = await self._request("root")
        try:
            return await trio.to_thread.run_sync(_open_below, root, directory)
        except OSError as exc:
            raise VmUnavailableError(
                f"the VM launcher cannot enter {directory}",
                why=str(exc.strerror),
                remedy=f"check that {UNIT} does not hide the data directory",
            ) from exc
        finally:
            os.close(root)

    async def children(self) -> list[Child]:
        """Return the launcher's processes, including exited ones not yet forgotten, oldest first."""
        found: list[Child] = []
        last = "0"
        while True:
            response, _ = await self._request("list", last)
            if not response:
                return found
            found += _parse_child_processes(response)
            last = response[-7]

    def is_before_exec(self, child: Child) -> bool:
        """Return whether *child* is still a fork of the launcher, before exec."""
        return not child.ended and self.processes.program_name(child.pid) == PROGRAM.name[:15]

    async def forget(self, id: str) -> None:
        """Drop an exited process's record. Raises VmNotFoundError; VmConflictError if alive."""
        await self._request("forget", id)

    async def kill(self, id: str, number: int, process: Process | None = None) -> None:
        """Signal a process through the launcher. Raises VmNotFoundError if it is not running.

        With *process*, this also reaches a process that an earlier launcher started.
        A guarded process gets SIGKILL only once its requests have ended, which may take hours.
        """
        known = () if process is None else (str(process.pid), str(process.started))
        await self._request("kill", id, str(int(number)), *known)

    async def raise_memory_limit(self, id: str, limit_bytes: int, *, swap: bool) -> None:
        """Raise a process's memory limit, if it has a lower one, and allow or forbid it to *swap*.

        This also reaches a process that an earlier launcher started. Raises VmUnavailableError if the
        launcher is from an earlier release and cannot be replaced.
        """
        await self.require_version(FIRST_RAISING_VERSION)
        await self._request("limit", id, str(limit_bytes), "max" if swap else "0")

    async def raise_cpu_limit(self, id: str, cpus: float) -> None:
        """Raise a process's CPU limit, if it has a lower one. Otherwise as for the memory limit."""
        await self.require_version(FIRST_GROWING_VERSION)
        await self._request("cpu_limit", id, _format_cpu_max(cpus))

    async def schedule(self, id: str, weight: int, cpus: str) -> None:
        """Set a process's ``cpu.weight`` unless 0, and its ``cpuset.cpus`` unless empty.

        Raises VmUnavailableError as for the limits, and also if the host lacks the controller.
        """
        await self.require_version(FIRST_SCHEDULING_VERSION)
        await self._request("schedule", id, str(weight or ""), cpus)

    async def require_version(self, version: int) -> None:
        """Replace a launcher below *version*. Raises VmUnavailableError if that fails."""
        async with self._upgrade_lock:
            if (await self.hello())[0] < version:
                await self.ensure()
            if (await self.hello())[0] < version:
                raise VmUnavailableError(
                    "the VM launcher is from an earlier release",
                    remedy=f"install this release's units, and run: systemctl reload {UNIT}",
                )

    async def set_watchdog(self, ids: Sequence[str], deadline: float | None) -> set[str]:
        """Arm the watchdog to freeze these processes at *deadline* (CLOCK_BOOTTIME seconds).

        Renewing it resumes a frozen process; None disarms it. Returns the ids that it applies to,
        which are running and were started as ``bound``.
        """
        found: set[str] = set()
        for first in range(0, len(ids), MAX_IDS_PER_REQUEST):
            some = ids[first : first + MAX_IDS_PER_REQUEST]
            response, _ = await self._request("watch", str(_deadline_ms(deadline)), *some)
            found.update(response)
        return found

    async def can_guard(self) -> bool:
        """Replace a launcher that takes no guards; return whether the running one does."""
        if (await self.hello())[0] >= FIRST_GUARDING_VERSION:
            return True
        with contextlib.suppress(VmError):
            await self.require_version(FIRST_GUARDING_VERSION)
            return True
        return False

    async def set_guard(self, id: str, guard: Guard | None) -> bool:
        """Guard a process, or end that; return False unless it is a running, ``bound`` child."""
        with contextlib.suppress(VmNotFoundError):
            if await self.can_guard():
                await self._request("guard", id, *(guard.launcher_fields() if guard else ()))
                return True
        return False

    async def guard_state(self, id: str) -> GuardState:
        # An earlier launcher calls the request invalid.
        with contextlib.suppress(VmNotFoundError, VmInvalidError):
            return GuardState.parse((await self._request("guard_state", id))[0])
        return GuardState()

    async def is_ending(self, id: str) -> bool:
        """Return whether the kill of a guarded process waits for its requests to end."""
        return (await self.guard_state(id)).is_ending

    async def cover(self, id: str) -> GuardState:
        """Promise the host's watchdog, if it is armed, to a guarded process with synchronous I/O."""
        with contextlib.suppress(VmNotFoundError):
            return GuardState.parse((await self._request("cover", id))[0])
        return GuardState()

    async def device(self, action: Literal["take", "keep", "release"], *passed: int) -> DeviceState:
        """Pass the open watchdog device, keep it armed, or release it once nothing relies on it."""
        return DeviceState.parse((await self._request("device", action, descriptors=passed))[0])

    async def open_memory(self, id: str) -> int:
        """Return a descriptor for a VM's shared RAM, which the caller closes. Raises VmNotFoundError."""
        _, descriptors = await self._request("memory", id)
        return descriptors[0]

    async def open_proc_file(self, process: Process, name: str) -> int:
        """Return a descriptor for a VM's ``mem``, ``pagemap`` or ``smaps``, which the caller closes.

        Raises VmError if the process is not the launcher's child, or the host forbids it.
        """
        known = process.vm_id, str(process.pid), str(process.started)
        _, descriptors = await self._request("proc", *known, name)
        return descriptors[0]

    async def upgrade(self) -> None:
        """Make the launcher re-execute its binary, to pick up a new version."""
        await self._request("upgrade")

    async def _request(
        self, request: str, *fields: str, descriptors: Sequence[int] = ()
    ) -> tuple[list[str], list[int]]:
        """Send a request to the launcher, retrying until it is up; return fields and descriptors."""
        packet = "\0".join((request, *fields)).encode("utf-8", "surrogateescape")
        if len(packet) > MAX_REQUEST_BYTES:
            raise VmInvalidError(
                f"cannot send the {request} request to the VM launcher",
                why=f"the request is {len(packet)} bytes; the limit is {MAX_REQUEST_BYTES}",
                remedy="shorten the kernel command line; a VM with hundreds of snapshots needs fewer",
            )
        try:
            with stalls.fail_after(REQUEST_TIMEOUT_SECONDS):
                while True:
                    try:
                        raw, received = await self.processes.ask_launcher(
                            self.socket, packet, descriptors
                        )
                        break
                    except (FileNotFoundError, ConnectionRefusedError, ConnectionResetError) as exc:
                        # A reset means that the request was never read, so retrying is safe.
                        await self._start_or_wait(exc)
        except trio.TooSlowError:
            raise VmUnresponsiveError(
                f"the VM launcher did not respond to {request}",
                why=f"timed out after {REQUEST_TIMEOUT_SECONDS:g} s",
            ) from None
        except OSError as exc:
            raise VmUnavailableError(
                "cannot reach the VM launcher",
                why=f"{self.socket}: {exc.strerror or exc}",
                remedy="pass the node's user to the launcher's --allow"
                if exc.errno in (errno.EACCES, errno.EPERM)
                else "",
                key="" if self._self_managed else "vm.launcher",
            ) from exc
        response = raw.decode("utf-8", "surrogateescape").split("\0")
        if response[0] != "ok":
            _raise_launcher_error(request, fields, response)
        return response[1:], received

    async def _start_or_wait(self, cause: OSError) -> None:
        """Start a launcher, or wait for the one that a service manager restarts."""
        if not self._self_managed:
            if isinstance(cause, FileNotFoundError) and not presence.is_dir(self.socket.parent):
                raise VmUnavailableError(
                    "the VM launcher is not running",
                    why=f"{self.socket} does not exist",
                    remedy=f"start it: systemctl enable --now {UNIT}",
                    key="vm.launcher",
                )
            await trio.sleep(0.1)
            return
        async with self._start_lock:
            directory = self.socket.parent
            make_directory(directory, 0o711)
            user = await trio.to_thread.run_sync(choose_qemu_user, self._settings, self._data.root)
            log = await trio.to_thread.run_sync(_open_log, str(directory / "launcher.log"))
            try:
                options = [
                    "--detach",
                    "--linger",
                    str(LINGER_SECONDS),
                    *(["--user", user] if user else []),
                ]
                await self._run("serve", *options, self.socket.name, log=log)
            finally:
                os.close(log)

    async def _run(self, *arguments: str, log: int | None = None) -> str:
        """Run the launcher binary and return its output. A detached launcher writes to *log*."""
        output: dict[str, Any] = {"capture_stdout": True} if log is None else {"stdout": log}
        try:
            done = await self.processes.run(
                [str(PROGRAM), *arguments],
                cwd=self.socket.parent,
                # The node's environment may hold secrets, and QEMU would inherit it.
                env={"PATH": os.defpath},
                **output,
                capture_stderr=True,
                check=False,
            )
        except OSError as exc:
            raise VmUnavailableError(
                "cannot start the VM launcher",
                why=f"{exc.filename or PROGRAM}: {exc.strerror}",
                remedy="reinstall NovaCron",
            ) from exc
        # 3: another launcher started first.
        if done.returncode not in (0, 3):
            raise VmUnavailableError(
                "cannot start the VM launcher",
                why=done.stderr.decode(errors="replace").strip()
                or f"exit status {done.returncode}",
            )
        return (done.stdout or b"").decode()


def _parse_child_processes(fields: Sequence[str]) -> list[Child]:
    return [
        Child(id, int(pid), int(started), ended == "1", status, limited == "1")
        for _, id, pid, started, ended, status, limited in zip(*[iter(fields)] * 7, strict=True)
    ]


def _format_cpu_max(cpus: float) -> str:
    return f"{round(cpus * CPU_PERIOD_MICROSECONDS)} {CPU_PERIOD_MICROSECONDS}"


def _deadline_ms(deadline: float | None) -> int:
    """Convert a deadline to milliseconds, rounding down; 0 means none."""
    return 0 if deadline is None else max(1, int(deadline * 1000))


def _open_below(root: int, directory: Path) -> int:
    # Resolved first: an absolute link would lead back into the node's own mount namespace.
    return os.open(directory.resolve().relative_to("/"), os.O_PATH | os.O_DIRECTORY, dir_fd=root)


def _open_log(path: str) -> int:
    """Open a log for appending, rotating it first if it is too large. Blocks."""
    log = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    if os.fstat(log).st_size <= MAX_LOG_BYTES:
        return log
    os.close(log)
    os.replace(path, f"{path}.1")
    return _open_log(path)


ERROR_TYPES: dict[str, type[VmError]] = {
    "exists": VmConflictError,
    "unknown": VmNotFoundError,
    "invalid": VmInvalidError,
}


def _raise_launcher_error(request: str, fields: Sequence[str], response: Sequence[str]) -> NoReturn:
    kind, why = response[1], response[2]
    subject = f" {fields[0]}" if fields and request != "list" else ""
    raise ERROR_TYPES.get(kind, VmUnavailableError)(
        f"the VM launcher refused to {request}{subject}",
        why=why,
        remedy="pass the node's user to the launcher's --allow" if kind == "denied" else "",
        missing="process",
    )
