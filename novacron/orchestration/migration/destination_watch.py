"""Aborts a migration on the source when the destination fails or becomes unreachable."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.migration.messages import FOUND, LEAVING, FoundRequest, LeavingRequest
from novacron.pacing import stalls
from novacron.vm.errors import VmError, VmNotFoundError

PEER_TIMEOUT_SECONDS = 20.0
POLL_INTERVAL_SECONDS = 1.0
GRACE_SECONDS = 2.0
"""For QEMU to report the same failure, with a more precise cause."""


class DestinationWatch:
    def __init__(self, peers: Peers, node: Node, migration_id: str) -> None:
        self._peers = peers
        self._node = node
        self._migration_id = migration_id
        self._scope = trio.CancelScope()
        self.prepared = False
        """Whether the destination awaits disks and memory. Until then, calls report its failure."""
        self.failure: VmError | None = None

    def stop_watching(self) -> None:
        self._scope.cancel()

    async def run(self, migration: trio.CancelScope) -> None:
        """Cancel the *migration* as soon as the destination fails or becomes unreachable."""
        with self._scope:
            self.failure = await self._wait_for_failure()
            migration.cancel()

    async def _wait_for_failure(self) -> VmError:
        name = self._node.name
        with stalls.move_on_after(PEER_TIMEOUT_SECONDS) as silence:
            while True:
                await trio.sleep(POLL_INTERVAL_SECONDS)
                try:
                    await self._poll()
                    silence.restart(PEER_TIMEOUT_SECONDS)
                except VmNotFoundError:
                    silence.restart(math.inf)
                    await trio.sleep(GRACE_SECONDS)
                    return VmError(
                        "migration aborted, the VM stays on this node",
                        why=f"the migration failed or was cancelled on {name}",
                        remedy=f"see the tasks of {name}, then migrate again",
                    )
                except NovaCronError:
                    continue
        return VmError(
            "migration aborted, the VM stays on this node",
            why=f"no response from {name} for {PEER_TIMEOUT_SECONDS:g} s",
            remedy=f"check {name} and restore connectivity, then migrate again",
        )

    async def _poll(self) -> None:
        """Poll the destination. Raises VmNotFoundError if it no longer expects the VM."""
        if self.prepared:
            # Every release answers this at once: any number of pages is more than -1.
            request = FoundRequest(move=self._migration_id, read=-1)
            await FOUND.call(self._peers, self._node.id, request)
        else:
            await LEAVING.call(self._peers, self._node.id, LeavingRequest(move=""))


@contextlib.asynccontextmanager
async def watch_destination(
    peers: Peers, node: Node, migration_id: str
) -> AsyncIterator[DestinationWatch]:
    """Cancel the block and raise VmError when the destination fails, until the watch is stopped."""
    watch = DestinationWatch(peers, node, migration_id)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run, nursery.cancel_scope)
        yield watch
        watch.stop_watching()
    if watch.failure is not None:
        raise watch.failure
