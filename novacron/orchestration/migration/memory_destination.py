"""Receives a migrating guest's memory: on lanes, or from an older node on a single stream."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

import trio

from novacron.dwcp import guest_memory
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.errors import NativeError, NovaCronError
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.migration.messages import (
    LEAVING,
    PAGE_LANES,
    SINGLE_STREAM,
    STATE_LANE,
    LeavingRequest,
)
from novacron.pacing import stalls
from novacron.vm.errors import VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import migration, mirroring
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move

SOURCE_TIMEOUT_SECONDS = 20.0
POLL_SECONDS = 0.5
"""Only the clean-up waits for this poll; the takeover asks QEMU itself."""


class IncomingMemory:
    """Serves the memory streams of migration *move* until it is closed.

    *images* are the source's ids of the images that *guest* exports, in that order.
    """

    def __init__(
        self,
        peers: Peers,
        hypervisor: Hypervisor,
        guest: Guest,
        move: Move,
        images: Sequence[str],
        lanes: int,
    ) -> None:
        self._peers = peers
        self._hypervisor = hypervisor
        self._guest = guest
        self._node = move.node
        self._move = move.id
        self._images = images
        self._lane_count = lanes
        self._lanes: dict[int, ByteStream] = {}
        self._lanes_settled, self._ended = trio.Event(), trio.Event()
        self._started = False
        self._transfer: guest_memory.MemoryTransfer | None = None
        if lanes:
            peers.serve_streams(f"{PAGE_LANES}.{move.id}", self._hold_lane, buffers=True)
            peers.serve_streams(f"{STATE_LANE}.{move.id}", self._serve, buffers=True)
        else:
            self._lanes_settled.set()
            peers.serve_streams(f"{SINGLE_STREAM}.{move.id}", self._serve)

    def pages_from_images(self) -> int:
        """Return how many pages were read from local images instead of being sent."""
        return self._transfer.page_counts().found_pages if self._transfer is not None else 0

    def close(self) -> None:
        for service in (PAGE_LANES, STATE_LANE, SINGLE_STREAM):
            self._peers.stop_serving_streams(f"{service}.{self._move}")
        self._lanes_settled.set()
        self._ended.set()

    async def _hold_lane(self, stream: ByteStream) -> None:
        if stream.lane >= self._lane_count or stream.lane in self._lanes:
            return
        self._lanes[stream.lane] = stream
        if len(self._lanes) == self._lane_count:
            self._lanes_settled.set()
        await self._ended.wait()

    async def _serve(self, stream: ByteStream) -> None:
        # A second stream would clear the RAM again.
        if self._started:
            return
        self._started = True
        try:
            await self._lanes_settled.wait()
            if not self._ended.is_set():
                await self._receive(stream, [lane for _, lane in sorted(self._lanes.items())])
        finally:
            self._ended.set()

    async def _receive(self, stream: ByteStream, lanes: Sequence[ByteStream]) -> None:
        guest = self._guest
        async with (
            self._hypervisor.open_memory(guest) as ram,
            mirroring.connections(guest, len(self._images)) as images,
            guest_memory.receive_memory(
                stream, lanes, ram, images, self._report_corrupt_image
            ) as self._transfer,
        ):
            # QEMU reports a failure here to the migration task.
            with contextlib.suppress(VmError):
                await migration.receive(guest, self._transfer.fileno())
                self._transfer.close_qemu_socket()
                await migration.wait_completed(guest, POLL_SECONDS)
                # Closing the lanes first could drop QEMU's confirmation on its way to the source.
                with stalls.move_on_after(SOURCE_TIMEOUT_SECONDS):
                    await self._transfer.ended.wait()

    async def _report_corrupt_image(self, number: int, why: NativeError) -> None:
        request = LeavingRequest(move=self._move, damaged=self._images[number], why=str(why))
        with contextlib.suppress(NovaCronError):
            await LEAVING.call(
                self._peers, self._node, request, timeout_seconds=SOURCE_TIMEOUT_SECONDS
            )
