"""Guarded processes under a real launcher, with calls and pools that hang as those of NFS do."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import trio

from novacron.pacing import clock
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.guards import Guard
from novacron.vm.qemu.launcher import Child, Launch, Launcher
from novacron.vm.storage.directory.takeover_notices import notice_path
from tests.waiting import DEADLINE, until

GENERATION = 1_800_000_000_000
# vfork waits for its child as a write to NFS waits for the server: only SIGKILL ends the wait.
_HANG_IN_A_THREAD = """
import ctypes, threading, time
libc, actions = ctypes.CDLL(None), ctypes.create_string_buffer(256)
libc.posix_spawn_file_actions_init(actions)
libc.posix_spawn_file_actions_addopen(actions, 9, b"request", 0, 0)
argv = (ctypes.c_char_p * 2)(b"true", None)
threading.Thread(target=libc.posix_spawn, args=(None, b"/bin/true", actions, None, argv, None)).start()
time.sleep(1000)
"""


class Guarded:
    """Starts bound processes that are guarded in one pool."""

    def __init__(self, launcher: Launcher) -> None:
        self.launcher = launcher
        self.pool = launcher.run_root.parent / "shared pool\n"
        self.pool.mkdir(parents=True, exist_ok=True)
        self.guard = Guard((self.pool,), GENERATION)

    def launch(self, id: str, *argv: str) -> Launch:
        directory = self.launcher.run_root / id
        directory.mkdir(parents=True, exist_ok=True)
        argv = argv or ("/bin/sleep", "1000")
        log = str(directory / "log")
        return Launch(id, argv, str(directory), log=log, bound=True, guard=self.guard)

    async def start(self, id: str = "vm", **changes: object) -> Child:
        await self.launcher.grant_access(str(self.pool / "any"), write=False)
        return await self.launcher.start(self.launch(id)._replace(**changes))

    async def start_hanging(self, id: str = "vm", first: str = "", **changes: object) -> Child:
        """Start a process of which one thread is in a call until :meth:`end_request`.

        It runs the Python code *first* before that.
        """
        launch = self.launch(
            id, os.path.realpath(sys.executable), "-ISc", first + _HANG_IN_A_THREAD
        )
        os.mkfifo(fifo := Path(launch.directory, "request"))
        fifo.chmod(0o666)
        child = await self.start(id, argv=launch.argv, **changes)
        await until(lambda: sorted(thread_states(child)) == ["D", "S"])
        return child

    def end_request(self, child: Child) -> None:
        os.close(os.open(self.launcher.run_root / child.id / "request", os.O_WRONLY))

    async def freeze(self, *children: Child) -> None:
        await self.launcher.set_watchdog([child.id for child in children], clock.boot() - 1)
        await until(lambda: all(local_processes.is_frozen(child.pid) for child in children))

    def notify(self, id: str, generation: int = GENERATION + 1) -> None:
        path = notice_path(self.pool, id, generation)
        path.parent.mkdir(exist_ok=True)
        path.parent.chmod(0o755)
        path.touch()


def thread_states(child: Child) -> list[str]:
    tasks = Path(f"/proc/{child.pid}/task").iterdir()
    return [(task / "stat").read_text().rpartition(")")[2].split()[0] for task in tasks]


async def wait_ended(child: Child) -> None:
    with trio.fail_after(DEADLINE):
        await local_processes.wait_for_exit(child.pid, child.started)


async def until_true(condition: Callable[[], Awaitable[object]]) -> None:
    with trio.fail_after(DEADLINE):
        while not await condition():
            await trio.sleep(0.01)


def helpers_of(launcher_pid: int, name: str) -> list[int]:
    found = []
    for entry in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            comm, _, rest = (
                Path(f"/proc/{entry}/stat").read_text().partition("(")[2].rpartition(")")
            )
            if comm == name and int(rest.split()[1]) == launcher_pid:
                found.append(int(entry))
    return found


def holders_of_disk(launcher_pid: int) -> list[int]:
    def has_disk(pid: int) -> bool:
        with contextlib.suppress(OSError):
            return any(
                os.readlink(one).endswith("/disk") for one in Path(f"/proc/{pid}/fd").iterdir()
            )
        return False

    return list(filter(has_disk, helpers_of(launcher_pid, "novacron-locks")))


@contextlib.contextmanager
def hung(directory: Path) -> Iterator[None]:
    """Cover *directory* with a FUSE mount whose server never responds. Needs root."""
    server = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={server},rootmode=40000,user_id=0,group_id=0,allow_other"
    try:
        command = ["mount", "-i", "-c", "-t", "fuse", "-o", options, "hung", directory]
        subprocess.run(command, check=True, pass_fds=[server])
        yield
    finally:
        os.close(server)
        subprocess.run(["umount", "-i", "-c", "--lazy", directory], check=False)
