"""What a takeover needs of a shared pool that cannot lock a former host out by itself."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Protocol

from novacron.record import Record


class LockMount(Record):
    source: str
    """Changes with everything that could change the result of a lock test."""
    problem: str = ""
    """Why its locks are no fence. It completes "on this host, …"."""
    lease_seconds: float = 0.0


class HostFence(Protocol):
    """Each method raises VmError. Unless it says otherwise, it waits for as long as the mount hangs."""

    @property
    def root(self) -> Path:
        """Where the launcher finds the VMs' files, and the notices of takeovers."""

    async def read_mount(self) -> LockMount:
        """Describe this host's mount, within the pool's timeout."""

    async def volume_names(self, vm_id: str) -> list[str]:
        """Opens no file, which would wait for the former host's NFS delegation."""

    async def notify(self, vm_id: str, generation: int) -> None:
        """Have each launcher end the VM's frozen QEMU of an earlier generation."""

    async def withdraw(self, vm_id: str, generation: int) -> None:
        """Delete that notice and the VM's earlier ones, but no later one."""

    async def is_locked(self, active: Sequence[str], others: Sequence[str]) -> bool:
        """Return whether anybody has locked an *active* file, or a writer one of the *others*."""

    async def remove_unfinished(self, vm_id: str) -> None:
        """Delete what any node is about to rename over a file of the VM."""

    async def replace_files(
        self, vm_id: str, names: Sequence[str], confirm: Callable[[], Awaitable[None]]
    ) -> None:
        """Replace each by a copy. *confirm* raises VmError if the VM may be another node's by now."""

    async def wait_for_own_writes(self, vm_id: str) -> None:
        """Wait for what this host has queued for the VM's files."""
