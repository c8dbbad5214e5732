"""Lets the restores of one guest take turns, so that only the first can become its heir."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import AsyncIterator
from typing import Final
from weakref import WeakValueDictionary

import trio

from novacron.cluster.collections.collection import TRANSIENT, Collection, SharedRecord
from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.units import VmId
from novacron.vm.spec import Vm

RECORD_SECONDS: Final = 3.0
TURN_SECONDS = 30.0
"""A turn that lasts longer is taken for that of a node which has failed."""
POLL_SECONDS: Final = 0.05


class Turn(SharedRecord):
    """The key is a hash of the guest's instance id, which an archive may set to any text."""

    node: str
    vm_id: str


TURNS: Final = Collection("vm-restore-turns", Turn, TRANSIENT)


class RestoreTurns:
    def __init__(self, cluster: ClusterRecords, inventory: Inventory, node_id: str) -> None:
        self._cluster, self._inventory, self._node_id = cluster, inventory, node_id
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def taking(self, original: Vm, vm_id: VmId, *, is_shared: bool) -> AsyncIterator[None]:
        """Wait for the other restores of *original*: this node's, and if *is_shared* all nodes'."""
        key = hashlib.sha256((original.instance_id or original.id).encode()).hexdigest()[:32]
        own = Turn(node=self._node_id, vm_id=vm_id)
        async with self._locks.setdefault(key, trio.Lock()):
            try:
                if is_shared:
                    # Without a quorum, no restore counts its original as gone.
                    with contextlib.suppress(NovaCronError):
                        await self._claim(key, own)
                yield
            finally:
                if is_shared:
                    await self._release(key, own, vm_id)

    async def _claim(self, key: str, own: Turn) -> None:
        collections = await self._cluster.start()
        awaited, deadline = None, 0.0
        while True:
            turn, revision = await collections.read(TURNS, key, within=RECORD_SECONDS)
            if turn != awaited:
                awaited, deadline = turn, trio.current_time() + TURN_SECONDS
            if turn is None or turn.node == own.node or trio.current_time() >= deadline:
                expected, changes = [TURNS.expect(key, revision)], [TURNS.put(key, own)]
                if claimed := await collections.commit(expected, changes, within=RECORD_SECONDS):
                    with trio.move_on_after(RECORD_SECONDS):
                        await collections.catch_up(claimed)  # With the VM of the turn before.
                    return
            await trio.sleep(POLL_SECONDS)

    async def _release(self, key: str, own: Turn, vm_id: VmId) -> None:
        """The next restore must find the new VM in the catalog."""
        with trio.move_on_after(RECORD_SECONDS) as scope:
            scope.shield = True
            while vm_id in self._inventory.vms and vm_id not in self._cluster.view(VMS):  # noqa: ASYNC110 - it takes one commit
                await trio.sleep(POLL_SECONDS / 5)
        if not scope.cancelled_caught:
            self._cluster.publish(TURNS, key, lambda turn: None if turn == own else turn)
