"""Sees to it that a change of a shared group is known beyond the host that has made it.

Each host's service saves what it reads from the LUN, so no metadata passes between nodes.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final

import trio
from pydantic import Field

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.storage.lvm.fence_state import GroupRecords
from novacron.orchestration.storage.lvm.fencing import SanFencing
from novacron.orchestration.storage.lvm.metadata_core import LastChange
from novacron.orchestration.storage.lvm.sightings import LIMIT_SECONDS
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmError
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools
from novacron.vm.storage.lvm.service.messages import GroupDamagedError
from novacron.vm.storage.lvm.service.version_messages import Version, VersionsClient
from novacron.vm.storage.pools import pools_of

NOTE_SECONDS: Final = hang_timeout(2.0)
COPY_SECONDS: Final = hang_timeout(2.0)
"""How long a change waits for a second host. The others save it when they next probe the pool."""
ASKED_TO_COPY: Final = 3


class CopiesRequest(PeerMessage):
    uuid: str = Field(pattern=r"^[A-Za-z0-9-]{1,64}$")
    read: bool = False
    """Read the LUN first, and so save its version."""


class Copies(PeerMessage):
    has_pool: bool = False
    last_read: int = 0
    versions: tuple[tuple[int, int, float | None], ...] = ()
    """The fields of each ``Version``."""
    running: tuple[str, ...] = ()
    """The names of the node's VMs in the pool that have a QEMU."""

    def saved(self) -> dict[int, Version]:
        return {fields[0]: Version(*fields) for fields in reversed(self.versions)}


class DeviceRequest(PeerMessage):
    wwid: str = Field(min_length=1, max_length=1024)


class PoolOnDevice(PeerMessage):
    pool: str = ""


LVM_COPIES: Final = PeerCall("lvm.copies", CopiesRequest, Copies)
LVM_POOL_ON: Final = PeerCall("lvm.pool_on", DeviceRequest, PoolOnDevice)

Turn = Callable[[], contextlib.AbstractAsyncContextManager[object]]


async def read_last_change(records: GroupRecords, *, in_turn: bool) -> tuple[int, bool]:
    """Return the noted version, and whether no turn but the caller's has begun since."""
    note, seen = (await records.last_change()).value, await records.turn()
    if note is None:
        return 0, False
    is_next = seen.value is not None and seen.value.number == note.turn + in_turn
    return note.sequence, is_next and note.epoch == seen.epoch


async def _is_damaged(group: Group) -> bool:
    """Return False also if that cannot be found out."""
    with trio.move_on_after(NOTE_SECONDS), contextlib.suppress(VmError):
        try:
            await group.client.state(group.uuid)
        except GroupDamagedError:
            return True
    return False


class MetadataCopies:
    def __init__(
        self,
        host: Host,
        peers: Peers,
        saved: SavedLvmPools,
        fencing: SanFencing,
        neighbours: Neighbours,
    ) -> None:
        self._host, self._peers, self._saved = host, peers, saved
        self._fencing, self._neighbours = fencing, neighbours
        self._copied: dict[str, int] = {}
        """By group, the last version that another host has confirmed."""
        for name, group in saved.groups.items():
            self._add(name, group)
        saved.on_added.append(self._add)
        LVM_COPIES.serve(peers, lambda node, request: self.own(request))
        LVM_POOL_ON.serve(peers, self._serve_pool_on)

    def _add(self, name: str, group: Group) -> None:
        if group.shared:
            group.turn = partial(self._turn, group, self._fencing.own(name).records, group.turn)

    @contextlib.asynccontextmanager
    async def _turn(self, group: Group, records: GroupRecords, turn: Turn) -> AsyncIterator[None]:
        """Neither addition may fail the change. Without them, a restore only knows less."""
        sequence = 0
        async with turn():
            was_damaged = await _is_damaged(group)
            try:
                yield
            finally:
                with trio.move_on_after(NOTE_SECONDS), contextlib.suppress(NovaCronError):
                    sequence = await self._note(group, records, was_damaged=was_damaged)
        if sequence != self._copied.get(group.uuid):
            with trio.move_on_after(COPY_SECONDS):
                await self._have_copied(group, sequence)

    async def _note(self, group: Group, records: GroupRecords, *, was_damaged: bool) -> int:
        """Record the version with which this node's turn ends, and return it; 0 if unknown."""
        seen, turn = await records.last_change(), await records.turn()
        if turn.value is None or turn.value.holder != group.node:
            return 0
        if (await group.client.activity(group.uuid)).changing:
            return 0
        try:
            sequence = (await group.client.state(group.uuid)).sequence
        except GroupDamagedError:
            # Or each refused change would cost the restore its evidence.
            sequence, is_current = await read_last_change(records, in_turn=True)
            if not is_current:
                return 0
            # Only this turn's own change may raise it: any other difference is a reason for doubt.
            if not was_damaged:
                saved = await VersionsClient(group.client, group.uuid).saved()
                sequence = max(sequence, saved.last_read)
        note = LastChange(sequence=sequence, turn=turn.value.number, epoch=turn.epoch)
        await records.replace(seen, note)
        return sequence

    async def _have_copied(self, group: Group, sequence: int) -> None:
        """Return once another host has saved that version or a later one, or none can."""

        async def ask(node: str) -> None:
            with contextlib.suppress(NovaCronError):
                request = CopiesRequest(uuid=group.uuid, read=True)
                copies = await LVM_COPIES.call(self._peers, node, request)
                if copies.last_read >= sequence and copies.last_read in copies.saved():
                    self._copied[group.uuid] = copies.last_read
                    nursery.cancel_scope.cancel()

        users = {
            one.node.id
            for one in self._neighbours.cached()
            if one.host and any(pool.name == group.name for pool in one.host.pools)
        }
        nodes = sorted(self._peers.round_trips(), key=lambda id: (id not in users, random.random()))
        async with trio.open_nursery() as nursery:
            for node in nodes[:ASKED_TO_COPY]:
                nursery.start_soon(ask, node)

    async def own(self, request: CopiesRequest) -> Copies:
        """Raises VmError."""
        if not (name := self._saved.name_of(request.uuid)):
            return Copies()
        if request.read:
            await self._saved.client.state(request.uuid)
        saved = await VersionsClient(self._saved.client, request.uuid).saved()
        inventory, power = self._host.inventory, self._host.power
        running = [
            vm.name
            for vm in (() if request.read else inventory.vms.values())
            if not power.state(vm.id).is_stopped and name in pools_of(vm, inventory.images)
        ]
        versions = tuple((one.sequence, one.volumes, one.saved_at) for one in saved.versions)
        return Copies(
            has_pool=True, last_read=saved.last_read, versions=versions, running=tuple(running)
        )

    async def of_others(self, uuid: str) -> tuple[dict[Node, Copies], dict[Node, NovaCronError]]:
        request = CopiesRequest(uuid=uuid)
        return await ask_each(
            self._peers.all_nodes(),
            lambda node: LVM_COPIES.call(self._peers, node.id, request),
            limit_seconds=LIMIT_SECONDS,
        )

    async def pool_of_others_on(self, wwid: str) -> str:
        """Return the name of the pool that another node has last seen on a LUN, if any."""
        request = DeviceRequest(wwid=wwid)
        responses, _ = await ask_each(
            self._peers.round_trips(),
            lambda node: LVM_POOL_ON.call(self._peers, node, request),
            limit_seconds=LIMIT_SECONDS,
        )
        return next((one.pool for one in responses.values() if one.pool), "")

    async def _serve_pool_on(self, node: str, request: DeviceRequest) -> PoolOnDevice:
        for name, settings in list(self._saved.settings.items()):
            with contextlib.suppress(VmError):
                saved = await VersionsClient(self._saved.client, settings.uuid).saved()
                if saved.device_id == request.wwid:
                    return PoolOnDevice(pool=name)
        return PoolOnDevice()
