"""The state of one incoming migration, and the watch on its source."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable

import trio

from novacron.cluster.state.store import Revision
from novacron.errors import NovaCronError
from novacron.orchestration.migration.files import FileReceiver
from novacron.orchestration.migration.memory_destination import IncomingMemory
from novacron.orchestration.migration.messages import LEAVING, LeavingRequest, PrepareResponse
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.origins import Origin
from novacron.pacing import stalls
from novacron.vm.errors import VmError

PEER_TIMEOUT_SECONDS = 20.0
"""An incoming migration is aborted when the source is unreachable for this long."""
POLL_INTERVAL_SECONDS = 1.0


class IncomingMigration:
    """One incoming migration: the source's requests and their outcomes.

    *wait_lost* takes a node's id, and returns once the VMs of that node may be taken over.
    """

    def __init__(
        self,
        offer: Offer,
        files: FileReceiver,
        origin: Origin,
        wait_lost: Callable[[str], Awaitable[None]],
    ) -> None:
        self._wait_lost = wait_lost
        self.offer = offer
        self.files = files
        self.origin = origin
        self.node = origin.node
        self.node_name = offer.node_name or origin.node[:8]
        self.prepare_requested, self.prepared = trio.Event(), trio.Event()
        self.flushes = 0
        """How often a copied disk was flushed here, which shows that its pool works."""
        self.take_requested, self.taken = trio.Event(), trio.Event()
        self.prepare_response: PrepareResponse | None = None
        self.resumed_at = 0.0
        self.was_running = False
        """Whether the guest ran when it was handed over, rather than being paused or stopped."""
        self.awaits_release = False
        self.token: Revision | None = None
        """Of the source, if the VM is open to takeover until this node has won it."""
        self.task = ""
        self.lanes = 0
        self.memory: IncomingMemory | None = None
        self.images: list[str] = []
        """Source ids of the images that the source has indexed; later, those readable here."""

    def pages_from_images(self) -> int:
        """Return how many guest RAM pages were found in local images instead of being sent."""
        return self.memory.pages_from_images() if self.memory is not None else 0

    async def wait_on_source(self, wait: Callable[[], Awaitable[object]]) -> None:
        """Await *wait*, but raise VmError if the source is unreachable or has aborted."""
        why = f"no response from {self.node_name} for {PEER_TIMEOUT_SECONDS:g} s"

        async def poll_source_until_lost() -> None:
            nonlocal why
            with stalls.move_on_after(PEER_TIMEOUT_SECONDS) as silence:
                while True:
                    await trio.sleep(POLL_INTERVAL_SECONDS)
                    with contextlib.suppress(NovaCronError):
                        request = LeavingRequest(move=self.offer.move)
                        status = await LEAVING.call(self.origin.peers, self.node, request)
                        if not status.under_way:
                            why = f"{self.node_name} abandoned the migration"
                            return
                        silence.restart(PEER_TIMEOUT_SECONDS)

        async def wait_until_source_fails_over() -> None:
            """Its QEMU is frozen by then, although its node may still respond."""
            nonlocal why
            if not self.offer.competes:
                await trio.sleep_forever()
            await self._wait_lost(self.node)
            why = f"{self.node_name} is lost, and the VM fails over"

        waited = trio.Event()

        async def wait_and_set_event() -> None:
            """Await the migration step, and record that it has finished."""
            await wait()
            waited.set()

        await race(wait_and_set_event, poll_source_until_lost, wait_until_source_fails_over)
        if not waited.is_set():
            raise VmError(f"incoming migration of {self.offer.machine.name} failed", why=why)


async def race(*waits: Callable[[], Awaitable[object]]) -> object:
    """Return the result of the call that finishes first, and cancel the others."""
    found: list[object] = []
    async with trio.open_nursery() as nursery:

        async def run_and_cancel_others(wait: Callable[[], Awaitable[object]]) -> None:
            """Await one of the racing functions, keep its result, and cancel the rest."""
            found.append(await wait())
            nursery.cancel_scope.cancel()

        for wait in waits:
            nursery.start_soon(run_and_cancel_others, wait)
    return found[0]
