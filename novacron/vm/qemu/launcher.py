"""The client of the launcher, the small program that starts QEMU and outlives the node.

Each request has a connection of its own: a program that takes long to start, because its disk does
not answer, delays nobody else.
"""

from __future__ import annotations

import array
import contextlib
import errno
import os
import signal
import socket
import uuid
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.durable import make_directory
from novacron.record import Record
from novacron.system_calls import memfd_create
from novacron.unix_sockets import connect_socket
from novacron.vm.errors import (
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.qemu.access import Group, user_for
from novacron.vm.qemu.processes import Process, is_visible, wait_ended

PROGRAM = Path(__file__).parents[1] / "novacron-launcher"
UNIT = "novacron-launcher.service"

DEADLINE = 30.0
"""Seconds for one request; a program on a slow disk takes the longest."""
KILL_SECONDS = 1.0
"""How long a cancelled caller waits for the launcher to kill its program."""
LINGER = 10
"""Seconds that a launcher of a node's own stays without clients and processes."""
LONGEST_REQUEST = 131072
LONGEST_ANSWER = 262144
WATCHED_AT_ONCE = 1000
LOG_BYTES = 2 * 1024**2
"""The size limit of a growing log; a longer one is put aside, in the place of the one before."""


class Launch(Record):
    """A program to be started."""

    id: str
    """Letters, digits and dashes."""
    argv: tuple[str, ...]
    directory: str
    """Where it runs; it may write there."""
    memory_bytes: int = 0
    """The size of the shared memory that it finds as descriptor 3; 0: none."""
    log: str | None = None
    """File that takes what it says."""
    read_write: tuple[str, ...] = ()
    """Files and directories that it may use, besides what every QEMU needs of the system."""
    read_only: tuple[str, ...] = ()
    descriptors: tuple[int, ...] = ()
    """Descriptors of the caller that it finds as 4, 5, …"""
    memory_max: int | None = None
    """Most memory it may take in all, in bytes, where this host lets the launcher limit it."""
    cpu_max: float | None = None
    """Most processors, likewise."""
    bound: bool = False
    """Whether it dies with the launcher, so that it never runs without its watchdog."""
    deadline: float | None = None
    """See :meth:`Launcher.watch`."""


class Child(Record):
    """A process that the launcher started."""

    id: str
    pid: int
    started: int
    """Clock ticks after the boot; with the pid this names a process for good."""
    ended: bool
    status: str
    """``exit 1`` or ``signal 9``; empty while it runs."""
    limited: bool
    """Whether the limits asked for hold."""

    def is_before_exec(self) -> bool:
        """Whether it is still a copy of the launcher, and not yet its program."""
        try:
            name = Path(f"/proc/{self.pid}/comm").read_bytes().strip()
        except OSError:
            return False
        # The kernel keeps 15 bytes of a name.
        return not self.ended and name == PROGRAM.name.encode()[:15]


class Launcher:
    """Asks the launcher of this host, and starts one where none is run by a service manager."""

    def __init__(self, settings: VmSettings, data: DataDirectory) -> None:
        self._settings = settings
        self._data = data
        self._own = settings.launcher is None
        self.socket = Path(settings.launcher or data.root / "vm" / "launcher.sock")
        self._turn = trio.Lock()

    async def ensure(self) -> None:
        """Have a launcher that answers, no older than the program installed with this node.

        Raises VmUnavailableError: there is none, and none can be started.
        """
        version, _ = await self.hello()
        if version < await self.installed_version():
            # One that a service manager runs knows its own program, and may refuse another.
            await self._ask("upgrade", *([str(PROGRAM)] if self._own else []))

    async def hello(self) -> tuple[int, int]:
        """The version of the launcher that runs, and the uid that it runs QEMU as."""
        answer, _ = await self._ask("hello")
        return int(answer[0]), int(answer[2])

    async def installed_version(self) -> int:
        return int(await self._run("version"))

    async def check_visible(self) -> None:
        """Raises VmUnavailableError: /proc hides the launcher's processes, so that a running VM would
        count as stopped."""
        answer, _ = await self._ask("hello")
        if not is_visible(int(answer[1])):
            raise VmUnavailableError(
                "the node cannot see the processes of its VMs",
                why=f"/proc hides the launcher, process {answer[1]}, from the node's user",
                remedy="remove ProtectProc= from novacron.service; if /proc is mounted with hidepid=, "
                "add the node's user to the group in its gid= option",
            )

    async def start(self, launch: Launch) -> Child:
        """Start a program; returns when it runs.

        Where the caller is cancelled it may have been started all the same: see :meth:`children`.

        Raises:
          VmConflictError: one of this id runs.
          VmUnavailableError: it cannot be run; says why.
        """
        await self.admit(*launch.read_write, launch.directory)
        await self.admit(*launch.read_only, write=False)
        log = await trio.to_thread.run_sync(_open_log, launch.log or os.devnull)
        try:
            return await self.start_with_output(launch, log)
        finally:
            os.close(log)

    async def admit(self, *paths: str, write: bool = True) -> None:
        """Let the user that QEMU runs as use what lies at *paths*, as new files of one that runs.

        Raises VmUnavailableError: a directory above keeps it out, and is not the node's.
        """
        answer, _ = await self._ask("hello")
        user, group = int(answer[2]), Group(int(answer[3]), self._data.root)
        if user != os.geteuid():
            for path in paths:
                await trio.to_thread.run_sync(partial(group.admit, path, write=write))

    async def output(self, *argv: str, descriptors: tuple[int, ...] = ()) -> str:
        """The output of a short program, run with QEMU's rights. It finds *descriptors* as 4, 5, …, and
        is killed if the caller is cancelled.

        Raises VmUnavailableError: it cannot be run.
        """
        said = memfd_create("output")
        try:
            # The launcher forgets what is named so by itself.
            id = f"output-{uuid.uuid4()}"
            child = await self.start_with_output(
                Launch(id, argv, "/", descriptors=descriptors), said
            )
            try:
                await wait_ended(child.pid, child.started)
            except trio.Cancelled:
                with trio.move_on_after(KILL_SECONDS, shield=True), contextlib.suppress(VmError):
                    await self.kill(id, signal.SIGKILL)
                raise
            return os.pread(said, LONGEST_ANSWER, 0).decode(errors="replace")
        finally:
            os.close(said)

    async def start_with_output(self, launch: Launch, log: int) -> Child:
        """As :meth:`start`, with the descriptor *log* for its output, and admitting it nowhere."""
        fields = [launch.id, f"directory={launch.directory}"]
        if launch.memory_bytes:
            fields.append(f"ram={launch.memory_bytes}")
        if launch.memory_max is not None:
            fields.append(f"memory_max={launch.memory_max}")
        if launch.cpu_max is not None:
            fields.append(f"cpu_max={round(launch.cpu_max * 100_000)} 100000")
        if launch.bound:
            fields.append("bound=1")
        if launch.deadline is not None:
            fields.append(f"deadline={_milliseconds(launch.deadline)}")
        fields += [f"rw={path}" for path in launch.read_write]
        fields += [f"ro={path}" for path in launch.read_only]
        answer, _ = await self._ask(
            "start", *fields, "--", *launch.argv, descriptors=(log, *launch.descriptors)
        )
        return _children(answer)[0]

    async def children(self) -> list[Child]:
        """Every process that it started and that was not forgotten, in the order of their starts."""
        found: list[Child] = []
        last = "0"
        while True:
            answer, _ = await self._ask("list", last)
            if not answer:
                return found
            found += _children(answer)
            last = answer[-7]

    async def forget(self, id: str) -> None:
        """Drop what is known of a process that ended.

        Raises:
          VmNotFoundError: there is none.
          VmConflictError: it runs.
        """
        await self._ask("forget", id)

    async def kill(self, id: str, number: int, process: Process | None = None) -> None:
        """Send a signal to a process, which this node's user may not be allowed to. With *process* it also
        reaches one that an earlier launcher started.

        Raises VmNotFoundError: there is no such process, or it ended.
        """
        known = () if process is None else (str(process.pid), str(process.started))
        await self._ask("kill", id, str(int(number)), *known)

    async def watch(self, ids: Sequence[str], deadline: float | None) -> set[str]:
        """Have those processes stopped at *deadline*, in seconds of CLOCK_BOOTTIME, unless it is set anew by
        then; one that was stopped so goes on. None: at no time.

        Returns those that it holds for: not one that ended, or was not started as ``bound``.
        """
        found: set[str] = set()
        for first in range(0, len(ids), WATCHED_AT_ONCE):
            some = ids[first : first + WATCHED_AT_ONCE]
            answer, _ = await self._ask("watch", str(_milliseconds(deadline)), *some)
            found.update(answer)
        return found

    async def memory(self, id: str) -> int:
        """A descriptor of the guest's memory, which the caller closes.

        Raises VmNotFoundError: there is no such process, or it ended.
        """
        _, descriptors = await self._ask("memory", id)
        return descriptors[0]

    async def upgrade(self) -> None:
        """Have it replace itself by the program it was started from, as that is now."""
        await self._ask("upgrade")

    async def _ask(
        self, request: str, *fields: str, descriptors: Sequence[int] = ()
    ) -> tuple[list[str], list[int]]:
        packet = "\0".join((request, *fields)).encode("utf-8", "surrogateescape")
        if len(packet) > LONGEST_REQUEST:
            raise VmInvalidError(
                f"cannot ask the launcher to {request}",
                why=f"the request has {len(packet)} bytes, and {LONGEST_REQUEST} are the most",
                remedy="shorten the kernel's arguments",
            )
        try:
            with trio.fail_after(DEADLINE):
                while True:
                    try:
                        answer, received = await self._exchange(packet, descriptors)
                        break
                    except (FileNotFoundError, ConnectionRefusedError, ConnectionResetError) as exc:
                        # Reset: it ended before it read the request, so nothing is done twice.
                        await self._revive(exc)
        except trio.TooSlowError:
            raise VmUnresponsiveError(
                f"the launcher did not {request}", why=f"it said nothing for {DEADLINE:g} s"
            ) from None
        except OSError as exc:
            raise VmUnavailableError(
                "cannot reach the launcher of virtual machines",
                why=f"{self.socket}: {exc.strerror or exc}",
                remedy="let this node's user connect (the launcher's --allow)"
                if exc.errno in (errno.EACCES, errno.EPERM)
                else "",
                key="" if self._own else "vm.launcher",
            ) from exc
        if answer[0] != "ok":
            _refused(request, fields, answer)
        return answer[1:], received

    async def _exchange(
        self, packet: bytes, descriptors: Sequence[int]
    ) -> tuple[list[str], list[int]]:
        connection = await connect_socket(self.socket, socket.SOCK_SEQPACKET)
        with connection:
            rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))]
            read = True
            try:
                await connection.sendmsg([packet], rights if descriptors else [])
                answer, control = await _receive(connection)
            except (BrokenPipeError, ConnectionResetError):
                # Closed before the request was read. What it said before, as to a stranger, is
                # still there.
                read = False
                answer, control = await _receive(connection)
        if not answer:
            if read:
                raise BrokenPipeError(errno.EPIPE, "it ended while it was asked")
            raise ConnectionResetError(errno.ECONNRESET, "it ended before it was asked")
        received = array.array("i")
        for _, _, data in control:
            received.frombytes(data)
        return answer.decode("utf-8", "surrogateescape").split("\0"), list(received)

    async def _revive(self, cause: OSError) -> None:
        """Start a launcher, or wait for the one that a service manager restarts."""
        if not self._own:
            if isinstance(cause, FileNotFoundError) and not self.socket.parent.is_dir():
                raise VmUnavailableError(
                    "the launcher of virtual machines does not run",
                    why=f"there is no {self.socket}",
                    remedy=f"start it: systemctl enable --now {UNIT}",
                    key="vm.launcher",
                )
            await trio.sleep(0.1)
            return
        async with self._turn:
            directory = self.socket.parent
            make_directory(directory, 0o711)
            user = await trio.to_thread.run_sync(user_for, self._settings, self._data.root)
            log = await trio.to_thread.run_sync(_open_log, str(directory / "launcher.log"))
            try:
                options = ["--detach", "--linger", str(LINGER), *(["--user", user] if user else [])]
                await self._run("serve", *options, self.socket.name, log=log)
            finally:
                os.close(log)

    async def _run(self, *arguments: str, log: int | None = None) -> str:
        """Run the launcher's program and return its output. It keeps *log* as its output when it stays."""
        output: dict[str, Any] = {"capture_stdout": True} if log is None else {"stdout": log}
        try:
            done = await trio.run_process(
                [str(PROGRAM), *arguments],
                cwd=self.socket.parent,
                # It may hold secrets, and would be the guests' too.
                env={"PATH": os.defpath},
                **output,
                capture_stderr=True,
                check=False,
            )
        except OSError as exc:
            raise VmUnavailableError(
                "cannot start the launcher of virtual machines",
                why=f"{exc.filename or PROGRAM}: {exc.strerror}",
                remedy="install NovaCron again",
            ) from exc
        # 3: another one was faster.
        if done.returncode not in (0, 3):
            raise VmUnavailableError(
                "cannot start the launcher of virtual machines",
                why=done.stderr.decode(errors="replace").strip()
                or f"it ended with {done.returncode}",
            )
        return (done.stdout or b"").decode()


async def _receive(connection: trio.socket.SocketType) -> tuple[bytes, list[Any]]:
    """An answer and what came with it; empty: none will come."""
    answer, control, _, _ = await connection.recvmsg(
        LONGEST_ANSWER, socket.CMSG_SPACE(4), socket.MSG_CMSG_CLOEXEC
    )
    return answer, control


def _children(fields: Sequence[str]) -> list[Child]:
    return [
        Child(id, int(pid), int(started), ended == "1", status, limited == "1")
        for _, id, pid, started, ended, status, limited in zip(*[iter(fields)] * 7, strict=True)
    ]


def _milliseconds(deadline: float | None) -> int:
    """Rather early than late; 0: none."""
    return 0 if deadline is None else max(1, int(deadline * 1000))


def _open_log(path: str) -> int:
    """Runs in a worker thread."""
    log = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    if os.fstat(log).st_size <= LOG_BYTES:
        return log
    os.close(log)
    os.replace(path, f"{path}.1")
    return _open_log(path)


ANSWERS: dict[str, type[VmError]] = {
    "exists": VmConflictError,
    "unknown": VmNotFoundError,
    "invalid": VmInvalidError,
}


def _refused(request: str, fields: Sequence[str], answer: Sequence[str]) -> NoReturn:
    kind, why = answer[1], answer[2]
    subject = f" {fields[0]}" if fields and request != "list" else ""
    raise ANSWERS.get(kind, VmUnavailableError)(
        f"the launcher refused to {request}{subject}",
        why=why,
        remedy="let this node's user ask (the launcher's --allow)" if kind == "denied" else "",
    )
