"""What every kind of source can do. ``connection.connect`` gives the driver for an address.

An import calls: ``inspect``, ``probe``, then (with ``vm.startup`` and ``vm.state`` recorded as its
undo) ``guard``, ``shut_down``, ``mark``, ``read_firmware`` and ``serve``. It calls ``changes``
before every later ``serve`` and while it serves, and ``unguard`` at the end. To go back, it calls
``unguard``, ``restore_startup`` and ``start``.

A driver keeps no state, so a restarted node continues with a new one. Every method may be repeated
and may run beside the others. None writes to a disk. All have deadlines, and raise
SourceUnreachableError, SourceError, or VmNotFoundError for an unknown VM. After a
SourceUnreachableError, connect again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

from novacron.vm.sources.model import (
    Firmware,
    Guard,
    Inspection,
    Mark,
    SourceDisk,
    SourceVm,
    Startup,
)


class Driver(Protocol):
    async def check(self) -> str:
        """Check that the source is of this kind and has the programs; return its name and version."""

    async def list_vms(self) -> list[SourceVm]:
        """Return all VMs, by name. One that cannot be read has a blocker, and fails no other."""

    async def inspect(self, id: str) -> Inspection:
        """Describe a VM, running or not. What prevents its import is a blocker, not an error."""

    async def measure_data(self, inspection: Inspection) -> tuple[SourceDisk, ...]:
        """Return the disks with the best estimate of their data, which may take minutes to get."""

    async def probe(self, disks: Sequence[SourceDisk]) -> None:
        """Prove that ``serve`` will work, by reading from each disk, even while its VM runs."""

    async def guard(self, id: str, holder: str) -> Guard:
        """Keep a VM from starting, and turn its autostart and HA off. A running VM keeps running.

        *holder* names the import, in at most 64 letters, digits and hyphens, such as the new VM's
        id. Raises VmConflictError if the guard has another holder.
        """

    async def read_guard(self, id: str) -> Guard: ...

    async def unguard(self, id: str, holder: str) -> None:
        """Let a VM start again; autostart and HA stay off.

        Does nothing if the VM is gone, or has no guard of *holder*.
        """

    async def restore_startup(self, id: str, startup: Startup) -> None:
        """Give an unguarded VM the autostart and HA that it had."""

    async def start(self, id: str) -> None:
        """Start an unguarded VM, unless it runs."""

    async def shut_down(self, id: str, timeout_seconds: float, *, force: bool = False) -> None:
        """Ask the guest to shut down, and return as soon as the VM has stopped.

        After *timeout_seconds*, power it off if *force*; otherwise raise VmUnresponsiveError and
        leave it running.
        """

    async def mark(self, id: str, disks: Sequence[SourceDisk]) -> Mark:
        """Record a stopped VM for ``changes``. Raises VmConflictError if it is not stopped."""

    async def changes(self, id: str, mark: Mark) -> str:
        """Return why the disks may differ from those at *mark*, or "" if nothing says so.

        That is a clause such as "it is running at the source". It also covers a VM that has
        started and stopped since. It takes one round trip, so it can be polled.
        """

    async def read_firmware(self, id: str) -> Firmware:
        """Return the UEFI variables and TPM state, which are final once the VM has stopped."""

    def serve(self, sockets: Mapping[Path, SourceDisk]) -> AbstractAsyncContextManager[None]:
        """Serve each disk of a stopped VM on its Unix socket, for the duration of the block.

        Each is a read-only raw NBD export with the empty name, for several clients at once. It has
        the disk's recorded size, and reports holes where the source does. The sockets' directories
        must exist, and their paths may have any length. A socket replaces a stale one, has mode
        0666 so that its directory decides who may read, and is removed at the end, when its
        clients are disconnected too. If the source can find a disk's zeros only by reading it,
        ``source_scan.window_at`` tells them.

        When the link breaks or a server ends, the block is cancelled, and SourceUnreachableError
        or SourceError is raised, never in an exception group.
        """
