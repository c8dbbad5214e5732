"""The node's one way to the launcher and to QEMU's processes.

:mod:`novacron.vm.qemu.local_processes` is that of a real host. A process is identified by its pid
and start time, because pid files can be stale.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from novacron.record import Record

if TYPE_CHECKING:
    from pathlib import Path
    from subprocess import CompletedProcess

    from novacron.vm.qemu.numa import NumaNode


class Process(Record):
    """A running QEMU."""

    vm_id: str  # its -uuid, whichever UUID the guest sees
    pid: int
    started: int  # clock ticks since boot


class Activity(Record):
    """A sample of QEMU's threads, excluding vCPUs."""

    counter: int  # changes whenever one of them runs
    waiting: bool
    """Whether one of them waits for a disk or a CPU, rather than sleeping or being stopped."""


class Scheduling(Record):
    """What the kernel gives the launcher or a QEMU; nothing once that has exited."""

    cpus: frozenset[int] = frozenset()
    memory_nodes: frozenset[int] = frozenset()
    weight: int = 0
    """The ``cpu.weight`` of a cgroup that the launcher has made for it; 0 without one."""
    has_cpuset: bool = False
    """Whether the launcher can confine that cgroup to some CPUs."""


class MonitorSocket(Protocol):
    async def sendmsg(
        self, buffers: Iterable[bytes], ancillary: Iterable[tuple[int, int, Any]], /
    ) -> int: ...

    def close(self) -> None: ...


class MonitorStream(Protocol):
    """The part of :class:`trio.SocketStream` that a QMP connection needs."""

    @property
    def socket(self) -> MonitorSocket: ...

    async def send_all(self, data: bytes, /) -> None: ...

    async def receive_some(self, max_bytes: int, /) -> bytes | bytearray: ...


class Processes(Protocol):
    """The processes of one host."""

    async def ask_launcher(
        self, path: Path, packet: bytes, descriptors: Sequence[int]
    ) -> tuple[bytes, list[int]]:
        """Send one request to the launcher at *path*; return its response and descriptors.

        Raises OSError; a ConnectionResetError means that the request was never read.
        """

    async def run(self, argv: Sequence[str], **options: Any) -> CompletedProcess[bytes]:
        """Run QEMU or the launcher as the node's own child, like :func:`trio.run_process`."""

    async def connect(self, path: Path) -> MonitorStream:
        """Connect to the monitor socket *path*. Raises OSError."""

    async def listener_pid(self, path: Path) -> int | None:
        """Return the pid that listens on the socket *path*; None if nothing accepts."""

    async def list_running(self) -> list[Process]:
        """Return every running QEMU with a UUID on its command line, whoever started it."""

    async def wait_for_exit(self, pid: int, started: int) -> None:
        """Wait for a process to exit, even if it is not the node's child."""

    def send_signal(self, process: Process, number: int) -> None:
        """Signal a process without the launcher, if it still runs and the node's user may."""

    def is_running(self, pid: int, started: int) -> bool:
        """Return whether the process with this pid and start time is still running."""

    def is_visible(self, pid: int) -> bool:
        """Return whether /proc shows a process; with hidepid= it hides those of other users."""

    def is_frozen(self, pid: int) -> bool:
        """Return whether a signal has stopped a process, as the launcher's watchdog does."""

    def is_realtime(self, pid: int) -> bool:
        """Return whether a process has a real-time priority."""

    def program_name(self, pid: int) -> str:
        """Return the first 15 bytes of the name of a process's program; empty if it has exited."""

    def command_line(self, pid: int) -> str:
        """Return a process's arguments, separated by NUL; empty if they cannot be read. Blocks."""

    def working_directory(self, pid: int) -> str:
        """Return a process's working directory. Raises OSError, as for another user's process."""

    def sample_threads(self, pid: int) -> Activity:
        """Sample the activity of a QEMU's threads. Blocks: there may be hundreds."""

    def resident_bytes(self, pid: int) -> int:
        """Return a process's anonymous, shared and swapped memory; 0 if it has exited. Blocks."""

    def usage(self, pids: Iterable[int]) -> dict[int, tuple[float, int]]:
        """Return the CPU seconds and resident bytes of those processes that still exist. Blocks."""

    def scheduling(self, pid: int) -> Scheduling:
        """Return a process's CPUs and CPU shares. Blocks."""

    def memory_by_node(self, pid: int) -> dict[int, int]:
        """Return the bytes that a QEMU has on each NUMA node; empty without a cgroup. Blocks."""

    def numa_nodes(self) -> list[NumaNode]:
        """Return the host's NUMA nodes; none if its kernel has no NUMA."""

    def boot_id(self) -> str:
        """Return what identifies this boot of the host, which no process outlives. Blocks."""
