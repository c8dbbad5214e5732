"""Two links of protocol v1, joined in memory, with faults on demand.

Objects are read and written by the product's code, but their chunks are handed over without frames,
which would make the tests of transfers slower by half. Byte streams take the real way.
"""

from __future__ import annotations

import secrets
from typing import Any

import trio
from trio.testing import memory_stream_pair

from novacron.dwcp.amst.links.v1.link import V1Link
from novacron.dwcp.amst.links.v1.objects import Piece, SendingObject
from novacron.dwcp.amst.links.wire import (
    CHECKSUM_BYTES,
    HEADER_BYTES,
    ErrorNumber,
    content_checksum,
)
from novacron.dwcp.errors import LinkLostError
from novacron.dwcp.link import MAX_CHUNK_BYTES


class Faults:
    """May be changed at any time."""

    chunk_delay = 0.0
    """Seconds that each chunk takes."""
    lose_after: int | None = None
    """The links end when so many more chunks have arrived."""
    flip_writes = 0
    """So many of the next chunks arrive with other content, and a checksum that fits it."""


class MemoryLink(V1Link):
    transport = "memory"
    other: MemoryLink

    def __init__(self, wire: MemoryWire, stream: trio.abc.Stream, peer: str) -> None:
        sizes = dict.fromkeys(("max_chunk_bytes", "send_window", "receive_window"), MAX_CHUNK_BYTES)
        super().__init__(stream, peer=peer, link_id=wire.link_id, nursery=wire.nursery, **sizes)
        self._wire = wire
        self.outbound.prefetch_loop = self._carry

    async def run_in_thread(self, function: Any, *arguments: object) -> Any:
        return function(*arguments)  # a thread costs more than the small chunks of tests

    async def _send_bye_and_close(self) -> None:
        self._wire.lose("the link was closed")

    async def _carry(self) -> None:
        out = self.outbound
        while True:
            sending, wait, why = out._pick_next(pipes=False)
            if sending is None:
                await out._wait_for_work(wait, why)
                continue
            out._rotate(sending)
            if piece := await sending.next_piece():
                out._charge_rate_and_window(sending, 0 if piece.zeros else piece.size, 0)
                await trio.sleep(0 if piece.zeros else self._wire.faults.chunk_delay)
                if not sending.finished:
                    await self._deliver(sending, piece)

    async def _deliver(self, sending: SendingObject, piece: Piece) -> None:
        faults, inbound = self._wire.faults, self.other.inbound
        receiving = inbound.active.get(sending.key)
        if receiving is None:
            sending.on_refused(ErrorNumber.NOT_FOUND, 0)
            return
        offset, payload = piece.first * sending.chunk_bytes, piece.frame[HEADER_BYTES:]
        if piece.zeros:
            failure = await receiving.store_zeros(offset, piece.size)
        else:
            if faults.flip_writes:
                faults.flip_writes -= 1
                payload[0] ^= 1
                payload[-CHECKSUM_BYTES:] = content_checksum(payload[:-CHECKSUM_BYTES])
            failure = await receiving.store(offset, payload)
            self.outbound.sent_bytes += piece.size
            self.outbound.wire_bytes += piece.size
            inbound.received_bytes += piece.size
            inbound.wire_bytes += piece.size
        if failure:
            sending.on_refused(ErrorNumber.SYSTEM, failure)
            return
        receiving.finish_if_done()
        sending.on_acked(piece)
        if faults.lose_after is not None and not piece.zeros:
            faults.lose_after -= 1
            if faults.lose_after <= 0:
                faults.lose_after = None
                self._wire.lose("a fault was asked for")


class MemoryWire:
    def __init__(self, nursery: trio.Nursery, faults: Faults) -> None:
        self.nursery = nursery
        self.faults = faults
        self.link_id = secrets.token_bytes(16)
        self.ended = False

    def links(self, first: str, second: str) -> tuple[MemoryLink, MemoryLink]:
        """The link of node *first* to *second*, and its other end."""
        streams = memory_stream_pair()
        near, far = MemoryLink(self, streams[0], second), MemoryLink(self, streams[1], first)
        near.other, far.other = self._links = far, near
        return near, far

    def lose(self, why: str) -> None:
        self.ended = True
        for link in self._links:
            link.end(LinkLostError(why))
