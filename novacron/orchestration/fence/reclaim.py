"""Decides which node runs a fail-over VM after the cluster state was lost.

After a fail-over, two nodes record the VM until the lost one returns. A new cluster state names no
owner, so both would claim it. A node recognises a new state by its own missing heartbeat.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from novacron.cluster.fence.core import HEARTBEAT_SECONDS
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import (
    AWAITS_START_OVER_PREFIX,
    STARTED_OVER_KEY,
    Expect,
    Put,
    StateStore,
)
from novacron.orchestration.fence.contract import LocalVms
from novacron.units import VmId

log = logging.getLogger("novacron.failover")

RECLAIMED_PREFIX: Final = "vm/reclaimed/"
"""Followed by a VM's id; names the first node to reclaim it. Never deleted, because the owner
record is deleted during tasks and the other node may return at any time."""
HEAD_START_SECONDS: Final = 10.0
"""Priority for nodes whose VMs are frozen but still running: theirs are the current copies."""


class VmReclaimer:
    """Reclaims this node's fail-over VMs in a new cluster state, unless ``vm_has_left(id)``."""

    def __init__(
        self,
        store: StateStore,
        node: str,
        hosted: LocalVms,
        owner_prefix: str,
        now: Callable[[], float],
        vm_has_left: Callable[[VmId], Awaitable[bool]],
    ) -> None:
        self._store = store
        self._node = node
        self._hosted = hosted
        self._owner_prefix = owner_prefix
        self._now = now
        self._vm_has_left = vm_has_left
        self._waiting_since: float | None = None

    async def check(self) -> None:
        """Reclaim local VMs if the cluster state is new. Call before a heartbeat without a lease.

        Raises StateError if this node must not send the heartbeat yet.
        """
        # Wait at most one heartbeat interval: the caller also reports frozen VMs.
        if not self._hosted.vm_ids() or await self._store.get(
            HEARTBEAT_PREFIX + self._node, within=HEARTBEAT_SECONDS
        ):
            return
        owners = (await self._store.list(self._owner_prefix)).entries
        owned = {entry.key.removeprefix(self._owner_prefix) for entry in owners}
        unowned = set(self._hosted.marked_ids()) - owned
        if await self._store.get(STARTED_OVER_KEY) is None:
            if unowned:
                await self._require_operator_start_over()
            return
        if unowned and not any(map(self._hosted.is_running, unowned)):
            self._defer_to_nodes_with_running_vms()
        for id in sorted(set(self._hosted.vm_ids()) - owned):
            # After a blackout no copy runs, and the outdated one may come first.
            is_own = not await self._vm_has_left(id) and await self._claim_vm(id)
            if not is_own and id in unowned:
                log.warning("another node has reclaimed this VM", extra={"vm": id})
                await self._hosted.drop(id)
        self._waiting_since = None

    async def _require_operator_start_over(self) -> None:
        """Refuse to run fail-over VMs until an operator runs ``cluster recover --start-over``."""
        key = AWAITS_START_OVER_PREFIX + self._node
        if await self._store.get(key) is None:
            await self._store.put(key, b"")
        raise StateUnavailableError(
            "cannot run this node's fail-over VMs",
            why="the current cluster state is not the one that recorded their owners",
            remedy="connect this node to the other voters; if their state is lost: novacron cluster "
            "recover --start-over",
        )

    def _defer_to_nodes_with_running_vms(self) -> None:
        """Raise StateUnavailableError while nodes with running VMs get to reclaim theirs first."""
        if self._waiting_since is None:
            self._waiting_since = self._now()
        if self._now() - self._waiting_since < HEAD_START_SECONDS:
            raise StateUnavailableError(
                "cannot run this node's fail-over VMs yet",
                why="the cluster has started over, and nodes with running VMs reclaim theirs first",
            )

    async def _claim_vm(self, id: VmId) -> bool:
        key, node = RECLAIMED_PREFIX + id, self._node.encode()
        if await self._store.commit([Expect(key, None)], [Put(key, node)]) is not None:
            return True
        entry = await self._store.get(key)
        return entry is not None and entry.value == node
