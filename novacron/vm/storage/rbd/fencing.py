"""Keeps a VM's former QEMU from writing, by Ceph's blocklist.

Ceph forgets a silent client after 30 seconds, and lets it back in when it wakes. So no guest runs
before its QEMU's clients are in the index, as ``writers/VM/NODE/ADDRESS``. A node that takes the VM
writes ``writers/VM/generation.N`` and then reads the addresses, while a starting node writes its
addresses and then reads the generations: whenever a host is suspended, one of them sees the other.
No client's key is used twice, so a host that wakes cannot delete a later owner's.

The node's own client is not blocklisted. Its changes to the index require its generation's key instead.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Iterable
from typing import Final

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm
from novacron.vm.storage.rbd.blocklist import Blocklist
from novacron.vm.storage.rbd.server import RbdServer
from novacron.vm.storage.volumes import directory_of
from novacron.vm.storage.writers import Writers

log = logging.getLogger("novacron.vm")

EXITED_BLOCKLIST_SECONDS: Final = 3600.0
_GENERATION: Final = "generation."


def _addresses(keys: Iterable[str]) -> set[str]:
    return {key.partition("/")[2] for key in keys} - {""}


class RbdWriters(Writers):
    def __init__(self, server: RbdServer, vm_id: str) -> None:
        self._server = server
        self._call = server.call
        self._vm_id = vm_id
        self._prefix = f"writers/{vm_id}/"
        self._own = f"{server.node}/"

    async def _read(self) -> set[str]:
        return {key.removeprefix(self._prefix) for key in await self._call("keys", self._prefix)}

    async def _update(self, keys: Iterable[str], value: str | None) -> None:
        if changes := {self._prefix + key: value for key in keys}:
            await self._call("update", changes)

    async def _read_as_owner(self, vm: Vm, verb: str = "start") -> set[str]:
        found = await self._read()
        generations = (key.removeprefix(_GENERATION) for key in found if _GENERATION in key)
        if max(map(int, generations), default=0) > vm.current_generation():
            raise VmConflictError(
                f"cannot {verb} {vm.name}",
                why=f"another node has taken over its disks in pool {self._server.pool.name}",
                remedy="find the VM with `novacron vm list`",
            )
        return found

    async def _clients(self) -> set[str]:
        entries = await self._server.index.list(f"{directory_of(self._vm_id)}/")
        images = {one.image for one in entries.values() if one.image and not one.snapshot}
        return set(await self._call("watchers", sorted(images)))

    async def fence_other_nodes(self, vm: Vm) -> None:
        generation = f"{_GENERATION}{vm.current_generation()}"
        await self._update([generation], self._server.node)
        found = await self._read_as_owner(vm)
        former = {key for key in found - {generation} if not key.startswith(self._own)}
        if addresses := sorted(_addresses(former)):
            await Blocklist(self._server).add(addresses, vm.name)
            text = "blocklisted the VM's former Ceph clients: %s"
            log.warning(text, ", ".join(addresses), extra={"vm": vm.name})
        await self._update(former, None)

    @contextlib.asynccontextmanager
    async def as_owner(self, vm: Vm) -> AsyncIterator[None]:
        """Make the VM's entries depend on its generation's key, which a takeover deletes."""
        generation = f"{_GENERATION}{vm.current_generation()}"
        if generation not in await self._read_as_owner(vm, "change"):
            await self._update([generation], self._server.node)  # The VM has migrated here.
            await self._read_as_owner(vm, "change")
        with self._server.index.requiring(directory_of(vm.id), self._prefix + generation):
            yield

    async def note_foreign_clients(self) -> None:
        """Call this before QEMU opens an image: QEMU does not tell its clients' addresses."""
        self._server.foreign_clients[self._vm_id] = await self._clients()

    async def register(self, vm: Vm) -> None:
        """Record the clients that QEMU has opened, before it writes through them."""
        clients = await self._clients() - self._server.foreign_clients.pop(self._vm_id, set())
        # Only after the listing, which would otherwise include a new owner's clients.
        clients -= _addresses(await self._read_as_owner(vm))
        await self._update((self._own + address for address in clients), self._server.node)
        await self._read_as_owner(vm)

    async def release(self) -> None:
        """Forget this node's QEMU after its exit. A killed one would block its images for 30 s."""
        if own := {key for key in await self._read() if key.startswith(self._own)}:
            if killed := sorted(await self._clients() & _addresses(own)):
                await self._call("blocklist", killed, EXITED_BLOCKLIST_SECONDS)
            await self._update(own, None)
