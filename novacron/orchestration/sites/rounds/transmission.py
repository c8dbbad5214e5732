"""The sending end of a round's stream.

Offers, the receiver's replies and the data overlap, so a round takes the same few round trips
whatever its size.
"""

from __future__ import annotations

import contextlib
import zlib
from collections import deque
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

import trio

from novacron.orchestration.sites.rounds import differences, frames
from novacron.orchestration.sites.rounds.compression import Compressor
from novacron.orchestration.sites.rounds.frames import Channel, Kind, Offer, protocol_error
from novacron.vm.errors import VmInvalidError
from novacron.vm.site_copies import clusters
from novacron.vm.site_copies.clusters import CLUSTER_BYTES, Cluster
from novacron.vm.site_copies.manifest import MAX_MANIFEST_BYTES, Manifest
from novacron.vm.site_copies.sources import Source, Span

SURVEYS_AHEAD: Final = 4


@dataclass
class Progress:
    total_bytes: int = 0  # that have changed, or are to be compared
    read_bytes: int = 0
    wire_bytes: int = 0  # in both directions


class Transmission:
    """Call :meth:`state`, :meth:`send` and :meth:`commit`, inside :func:`transmitting`."""

    def __init__(self, channel: Channel, progress: Progress) -> None:
        self._channel = channel
        self._progress = progress
        self._salt = self._round_id = b""
        self._digest = sha256()
        self._window = trio.Semaphore(frames.WINDOW_BATCHES)
        self._offered: deque[Sequence[Cluster]] = deque()
        self._wanted = trio.open_memory_channel[tuple[Sequence[Cluster], bytes]](
            frames.WINDOW_BATCHES
        )
        self._packed = trio.open_memory_channel[bytes](frames.WINDOW_BATCHES)
        self._replies = trio.open_memory_channel[tuple[int, bytes]](SURVEYS_AHEAD + 1)

    async def read_replies(self) -> None:
        """Never waits for anything but the stream, or both ends could wait for each other."""
        kind = 0
        while kind != Kind.DONE:
            kind, payload = await self._channel.receive()
            self._progress.wire_bytes = self._channel.wire_bytes
            if kind == Kind.REFUSAL:
                raise frames.parse(frames.Refusal, payload).error()
            try:
                if kind == Kind.WANT:
                    self._wanted[0].send_nowait((self._offered.popleft(), payload))
                else:
                    self._replies[0].send_nowait((kind, payload))
            except (IndexError, trio.WouldBlock):
                raise protocol_error("it replied to nothing") from None

    async def _reply(self, expected: Kind) -> bytes:
        with self._channel.awaiting_peer():
            kind, payload = await self._replies[1].receive()
        if kind != expected:
            raise protocol_error(f"a frame of kind {kind} came instead of {expected.name}")
        return payload

    async def compress_wanted(self) -> None:
        compressor = Compressor()

        def pack(batch: Sequence[Cluster], want: bytes) -> bytes:
            sectors, data = differences.answer(self._salt + self._round_id, batch, want)
            return sectors + compressor.compress(data)

        async for batch, want in self._wanted[1]:
            await self._packed[0].send(await trio.to_thread.run_sync(pack, batch, want))

    async def send_packed(self) -> None:
        """A task of its own, so that the link is busy while the next batch is compressed."""
        async for packed in self._packed[1]:
            await self._channel.send(Kind.DATA, packed)
            self._window.release()

    async def state(self) -> frames.State:
        """Return what the receiver has."""
        state = frames.parse(frames.State, await self._reply(Kind.STATE))
        if state.version < frames.VERSION:
            raise protocol_error(f"it speaks version {state.version} of the protocol")
        self._salt = bytes.fromhex(state.salt)
        return state

    async def send(self, manifest: Manifest, sources: Sequence[Source]) -> None:
        """Send all that the receiver lacks of *sources*, which are the manifest's parts."""
        if len(text := manifest.model_dump_json().encode()) > MAX_MANIFEST_BYTES:
            why = f"its description has {len(text)} bytes; the limit is {MAX_MANIFEST_BYTES}"
            raise VmInvalidError("cannot copy the VM", why=why, remedy="shorten its user data")
        self._digest.update(text)
        self._round_id = manifest.id.encode()
        await self._channel.send(Kind.BEGIN, zlib.compress(text))
        asks: deque[bytes] = deque()
        spans = [await source.spans() for source in sources]
        for part, source in enumerate(sources):
            for span in spans[part]:
                self._progress.total_bytes += span.marked_clusters * CLUSTER_BYTES
                if span.is_surveyed:
                    asks.append(frames.ASKED.pack(part, span.number, source.surveys_doubts(span)))
        for _ in range(min(SURVEYS_AHEAD, len(asks))):
            await self._channel.send(Kind.ASK, asks.popleft())
        for part, source in enumerate(sources):
            await self._send_part(part, source, spans[part], asks)
        for _ in range(frames.WINDOW_BATCHES):
            await self._enter_window()

    async def _enter_window(self) -> None:
        with self._channel.awaiting_peer():
            await self._window.acquire()

    async def _send_part(
        self, part: int, source: Source, spans: Sequence[Span], asks: deque[bytes]
    ) -> None:
        progress, batch = self._progress, list[Cluster]()
        for span in spans:
            reply = {}
            if span.is_surveyed:
                reply = _parse_survey(span.number, await self._reply(Kind.SURVEY))
                if asks:
                    await self._channel.send(Kind.ASK, asks.popleft())
            pieces, survey = await source.plan(span, reply)
            for numbers in pieces:
                batch += await source.lacking(numbers, survey)
                progress.read_bytes += len(numbers) * CLUSTER_BYTES
                progress.total_bytes = max(progress.total_bytes, progress.read_bytes)
                if len(batch) >= frames.BATCH_CLUSTERS:
                    await self._offer(part, batch[: frames.BATCH_CLUSTERS])
                    del batch[: frames.BATCH_CLUSTERS]
        if batch:
            await self._offer(part, batch)

    async def _offer(self, part: int, batch: Sequence[Cluster]) -> None:
        def encode() -> bytes:
            hints = {one.number: clusters.hints_of(self._salt, one.content) for one in batch}
            return Offer(part, frames.batch_digest(batch), hints).encode()

        payload = await trio.to_thread.run_sync(encode)
        await self._enter_window()
        self._digest.update(payload)
        self._offered.append(batch)
        await self._channel.send(Kind.OFFER, payload)

    async def commit(self) -> int:
        """Return the bytes that have changed, once the receiver has stored the round durably."""
        await self._channel.send(Kind.END, self._digest.digest())
        return frames.parse(frames.Done, await self._reply(Kind.DONE)).changed_bytes


def _parse_survey(span: int, payload: bytes) -> dict[int, bytes]:
    if len(payload) % frames.SURVEYED.size:
        raise protocol_error("a survey has the wrong length")
    found = dict[int, bytes](frames.SURVEYED.iter_unpack(payload))
    if max(found, default=0) >= clusters.SPAN_GROUPS:
        raise protocol_error("a survey exceeds its span")
    return {span * clusters.SPAN_GROUPS + group: digest for group, digest in found.items()}


@contextlib.asynccontextmanager
async def transmitting(channel: Channel, progress: Progress) -> AsyncIterator[Transmission]:
    """A refusal or a lost link ends the block with its VmError."""
    transmission = Transmission(channel, progress)
    async with channel.alive() as nursery:
        nursery.start_soon(transmission.read_replies)
        nursery.start_soon(transmission.compress_wanted)
        nursery.start_soon(transmission.send_packed)
        yield transmission
