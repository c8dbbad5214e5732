"""Raises the memory limit of a running QEMU before it opens more disk files, or a disk grows.

The limit never falls while QEMU runs. The kernel would reclaim the difference in the launcher's own
thread, which is the watchdog and must not wait for a disk.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

import trio

from novacron.pacing import stalls
from novacron.pacing.retry import backoff_delays
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmError
from novacron.vm.qemu import allowances
from novacron.vm.qemu.allowances import OpenDisk
from novacron.vm.storage.table_cache import DEFAULT_CACHE_DISK_BYTES

log = logging.getLogger("novacron.vm")

Execute = Callable[..., Awaitable[Any]]

RAISE_TIMEOUT_SECONDS = hang_timeout(3.0)
"""Short, because the guest may be paused or frozen meanwhile."""
RETRY_SECONDS = 5.0  # the initial back-off
MAX_RETRY_SECONDS = 600.0
MAX_FILES_PER_DISK = 512
"""Twice what snapshots can make. A guest that has taken over its QEMU can report any number."""
NO_DEVICE = ""
OPENING_COMMANDS = frozenset(
    {"blockdev-add", "blockdev-snapshot-sync", "drive-mirror", "drive-backup"}
)


class MemoryLimit:
    """The part of one QEMU's limit that is for its disks.

    *disk_sizes* has the size of each disk by its device's id. *raise_to* adds the rest to such a
    part and applies the sum, unless a higher limit is in force.
    """

    def __init__(
        self,
        vm_name: str,
        disk_sizes: Mapping[str, int],
        raise_to: Callable[[int], Awaitable[None]],
    ) -> None:
        self._vm_name = vm_name
        self._disk_sizes = dict(disk_sizes)
        self._raise_to = raise_to
        self._lock = trio.Lock()
        self._limit_bytes = 0  # the highest that was applied
        self._room_bytes = 0  # what is left of it for further files, at least
        self._stale = trio.Event()
        self._stale.set()  # An earlier release or another run of the node may have started QEMU.

    async def follow(self, execute: Execute) -> None:
        """Apply the limit now, and again after each failure, until cancelled."""
        delays = backoff_delays(RETRY_SECONDS, MAX_RETRY_SECONDS)
        while True:
            await self._stale.wait()
            async with self._lock:
                await self._update(execute)
            if self._stale.is_set():
                await trio.sleep(next(delays))

    async def make_room_for_disk(self, execute: Execute, device_id: str, disk: OpenDisk) -> None:
        """Raise the limit for a disk that QEMU is about to open with its backing files."""
        async with self._lock:
            self._disk_sizes[device_id] = disk.size_bytes
            await self._update(execute, allowances.disks_bytes([disk]))

    async def make_room_for_guest(self, execute: Execute, added_bytes: int) -> None:
        """Raise the limit for vCPUs or memory that the guest is about to get. Raises VmError."""
        async with self._lock:
            await self._update(execute)
            await self._raise_to(self._limit_bytes + added_bytes)

    async def make_room(self, execute: Execute, command: str, arguments: Mapping[str, Any]) -> None:
        """Raise the limit by what a QMP command can add. A failure does not hold the command up."""
        if command == "block_resize":
            async with self._lock:
                await self._update(execute, resize=arguments)
        elif added_bytes := self._added_bytes(command, arguments):
            async with self._lock:
                if added_bytes > self._room_bytes:
                    await self._update(execute, added_bytes)
                else:
                    self._room_bytes -= added_bytes

    def _added_bytes(self, command: str, arguments: Mapping[str, Any]) -> int:
        if command == "transaction":
            # Its actions are for different disks.
            count = sum(action["type"] in OPENING_COMMANDS for action in arguments["actions"])
            sizes = sorted(self._disk_sizes.values(), reverse=True)[:count]
            return sum(map(allowances.file_bytes, sizes))
        return allowances.file_bytes(self._unknown_size()) if command in OPENING_COMMANDS else 0

    def _unknown_size(self) -> int:
        """Return what to assume of a file of no disk, such as a move's target or a backup's file."""
        return max([DEFAULT_CACHE_DISK_BYTES, *self._disk_sizes.values()])

    async def _update(
        self, execute: Execute, added_bytes: int = 0, resize: Mapping[str, Any] | None = None
    ) -> None:
        """Raise the limit to what is open now, *added_bytes*, and a further file for each disk."""
        self._room_bytes = 0
        try:
            chains = await _query_chains(execute)
            for device_id, size_bytes in self._disk_sizes.items():
                if resize and resize["node-name"] in chains.get(device_id, ()):
                    self._disk_sizes[device_id] = max(size_bytes, resize["size"])
            needed_bytes = allowances.disks_bytes(self._open_disks(chains)) + added_bytes
            limit_bytes = needed_bytes + sum(map(allowances.file_bytes, self._disk_sizes.values()))
            if limit_bytes > self._limit_bytes:
                with stalls.fail_after(RAISE_TIMEOUT_SECONDS):
                    await self._raise_to(limit_bytes)
                self._limit_bytes = limit_bytes
        except (VmError, trio.TooSlowError) as exc:
            why = str(exc) or "the VM launcher did not respond"
            log.warning("cannot raise the VM's memory limit: %s", why, extra={"vm": self._vm_name})
            self._stale.set()
            return
        self._room_bytes = self._limit_bytes - needed_bytes
        if self._stale.is_set():
            self._stale = trio.Event()

    def _open_disks(self, chains: Mapping[str, list[str]]) -> Iterator[OpenDisk]:
        sizes = self._disk_sizes | {NO_DEVICE: self._unknown_size()}
        for device_id, size_bytes in sizes.items():
            if nodes := chains.get(device_id, [])[:MAX_FILES_PER_DISK]:
                # QEMU names the backing files that it opens by itself, with its default cache.
                backing = sum(node.startswith("#") for node in nodes)
                yield OpenDisk(size_bytes, len(nodes) - backing, backing)
        # An ISO, the firmware, or the chain of an attached backup.
        if others := sum(len(chains[device_id]) for device_id in chains.keys() - sizes.keys()):
            yield OpenDisk(DEFAULT_CACHE_DISK_BYTES, 0, min(others, MAX_FILES_PER_DISK))


async def _query_chains(execute: Execute) -> dict[str, list[str]]:
    """Return the format nodes of the open files by device id, or under :data:`NO_DEVICE`.

    Not by ``query-named-block-nodes``, which has the sizes, but blocks QEMU on a long chain.
    """
    files = {
        node["node-name"]
        for node in await execute("query-blockstats", {"query-nodes": True})
        if "parent" in node and "parent" not in node["parent"]
    }
    chains: dict[str, list[str]] = {}
    for device in await execute("query-blockstats"):
        # The id itself, or the path /machine/peripheral/ID/virtio-backend.
        path = device.get("qdev", NO_DEVICE).removeprefix("/machine/peripheral/")
        chains[path.removesuffix("/virtio-backend")] = sorted(_nodes_below(device) & files)
    chains.pop(NO_DEVICE, None)
    chains[NO_DEVICE] = sorted(files.difference(*chains.values()))
    return chains


def _nodes_below(top: Mapping[str, Any]) -> set[str]:
    found, pending = set(), [top]
    while pending:
        node = pending.pop()
        found.add(node.get("node-name", ""))
        pending += [node[child] for child in ("parent", "backing") if child in node]
    return found
