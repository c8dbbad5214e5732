"""The receiving end of a round's stream. It trusts nothing, and holds one window in memory."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from hashlib import sha256
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.sites.rounds import differences, frames
from novacron.orchestration.sites.rounds.assembly import Assembly
from novacron.orchestration.sites.rounds.compression import Decompressor
from novacron.orchestration.sites.rounds.frames import Channel, Kind, Offer, protocol_error
from novacron.vm.site_copies import clusters
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.site_copies.history import Change
from novacron.vm.site_copies.image_blocks import ImageBlocks
from novacron.vm.site_copies.manifest import Manifest, StoredRound, parse_manifest
from novacron.vm.spec import Image

FAREWELL_SECONDS: Final = 30.0

Approval = Callable[[Manifest], Awaitable[None]]


async def receive_round(
    stream: trio.abc.Stream,
    copy: SiteCopy,
    *,
    limit_bytes: int | None,
    images: Sequence[Image],
    approve: Approval,
) -> StoredRound:
    """Add a round to *copy*. Raises NovaCronError, which the sender is told.

    Args:
      limit_bytes: The most that the pairing may have in the copy's pool.
      images: Those whose blocks may be used. The sender can find out what they contain.
      approve: Raises to refuse the round; awaited at its start, and again before its commit.
    """
    channel = Channel(stream)
    try:
        async with (
            copy.writing(),
            contextlib.aclosing(ImageBlocks(copy.scope.pools, images)) as blocks,
            channel.alive(),
        ):
            stored = await _Reception(channel, copy, blocks, limit_bytes).run(approve)
    except frames.RoundInterruptedError:
        raise
    except NovaCronError as exc:
        await refuse(channel, exc)
        raise
    # The round is stored even if the sender never hears of it.
    with trio.move_on_after(FAREWELL_SECONDS), contextlib.suppress(frames.RoundInterruptedError):
        done = frames.Done(changed_bytes=stored.changed_bytes)
        await channel.send(Kind.DONE, done.model_dump_json().encode())
    return stored


async def refuse(channel: Channel, exc: NovaCronError) -> None:
    """Tell the sender why its round is refused."""
    with trio.move_on_after(FAREWELL_SECONDS), contextlib.suppress(NovaCronError):
        await channel.send(Kind.REFUSAL, frames.Refusal.of(exc).model_dump_json().encode())
        # Until the sender hangs up: a failed write would keep it from reading the reason.
        while True:
            await channel.receive()


class _Reception:
    _manifest: Manifest
    _parts: Sequence[int]

    def __init__(
        self, channel: Channel, copy: SiteCopy, images: ImageBlocks, limit_bytes: int | None
    ) -> None:
        self._channel = channel
        self._copy = copy
        self._images = images
        self._limit_bytes = limit_bytes
        self._salt = b""
        self._digest = sha256()
        self._waiting: deque[tuple[Assembly, differences.Wanted]] = deque()
        self._last_offered = self._last_asked = (0, -1)
        self._changed_bytes = 0
        self._decompressor = Decompressor(frames.BATCH_CLUSTERS * clusters.CLUSTER_BYTES)

    async def run(self, approve: Approval) -> StoredRound:
        copy, history = self._copy, self._copy.history
        await self._begin(approve)
        handlers = {Kind.ASK: self._survey, Kind.OFFER: self._consider, Kind.DATA: self._store}
        while (frame := await self._next_frame())[0] in handlers:
            await handlers[Kind(frame[0])](frame[1])
        if frame != (Kind.END, self._digest.digest()) or self._waiting:
            raise protocol_error("it did not end with the checksum of all that was sent")
        await approve(self._manifest)
        await copy.scope.pools.check(copy.pool)
        return await copy.run(
            partial(history.commit, self._manifest, self._parts, self._changed_bytes)
        )

    async def _next_frame(self) -> tuple[int, bytes]:
        """Unless data is due, the sender may be busy with its own disks for any time."""
        with self._channel.awaiting_peer() if self._waiting else contextlib.nullcontext():
            return await self._channel.receive()

    async def _begin(self, approve: Approval) -> None:
        copy = self._copy
        await copy.scope.pools.check(copy.pool)
        self._salt = await copy.run(copy.scope.block_index.salt)
        known = await copy.run(copy.history.known_parts)
        state = frames.State(version=frames.VERSION, salt=self._salt.hex(), parts=known)
        await self._channel.send(Kind.STATE, state.model_dump_json().encode())
        kind, payload = await self._channel.receive()
        if kind != Kind.BEGIN:
            raise protocol_error("it did not begin with its description")
        self._digest.update(text := frames.inflate_manifest(payload))
        self._manifest = await trio.to_thread.run_sync(parse_manifest, text, copy.vm_id)
        await approve(self._manifest)
        if any(one.id == self._manifest.id for one in await copy.rounds()):
            raise protocol_error("the copy already has a round with its id")
        await copy.require_room(len(text), self._limit_bytes)
        for part in self._manifest.parts:
            # One that an earlier release has taken works for as long as its data lies low enough.
            if part.key not in known or known[part.key].size_bytes < part.size_bytes:
                await copy.require_file_size(part)
        self._parts = await copy.run(partial(copy.history.begin, self._manifest.parts))

    def _size_bytes(self, part: int) -> int:
        return self._manifest.parts[part].size_bytes if part < len(self._parts) else 0

    async def _survey(self, payload: bytes) -> None:
        if len(payload) != frames.ASKED.size:
            raise protocol_error("a request for a survey has the wrong length")
        part, span, doubtful = frames.ASKED.unpack(payload)
        if (part, span) <= self._last_asked or span >= clusters.span_count(self._size_bytes(part)):
            raise protocol_error("a request for a survey is out of order, or outside its disk")
        self._last_asked = part, span
        survey = partial(self._copy.history.survey, self._parts[part], span, doubtful=doubtful)
        entries = (
            frames.SURVEYED.pack(group % clusters.SPAN_GROUPS, digest)
            for group, digest in (await self._copy.run(survey)).items()
        )
        await self._channel.send(Kind.SURVEY, b"".join(entries))

    async def _consider(self, payload: bytes) -> None:
        offer, copy = Offer.decode(payload), self._copy
        if (offer.part, min(offer.hints)) <= self._last_offered:
            raise protocol_error("an offer is out of order")
        if max(offer.hints) >= clusters.cluster_count(self._size_bytes(offer.part)):
            raise protocol_error("an offer lies outside its disk")
        if len(self._waiting) >= frames.WINDOW_BATCHES:
            raise protocol_error("too many offers wait for their data")
        self._last_offered = offer.part, max(offer.hints)
        self._digest.update(payload)
        assembly = await copy.run(
            partial(Assembly, copy, self._parts[offer.part], self._salt, offer)
        )
        numbers = sorted({place // clusters.CLUSTER_BLOCKS for place in assembly.missing()})
        from_image = await self._images.read(self._manifest.parts[offer.part], numbers)

        def find_blocks() -> tuple[differences.Wanted, bytes]:
            assembly.take_from_image(from_image)
            assembly.take_from_copies()
            wanted = assembly.wanted()
            return wanted, wanted.encode(self._salt + self._manifest.id.encode())

        wanted, reply = await copy.run(find_blocks)
        self._waiting.append((assembly, wanted))
        await self._channel.send(Kind.WANT, reply)

    async def _store(self, payload: bytes) -> None:
        if not self._waiting:
            raise protocol_error("it has data that was not offered")
        (assembly, wanted), copy = self._waiting.popleft(), self._copy

        def assemble() -> Sequence[Change]:
            sectors, packed = wanted.split(payload)
            data = self._decompressor.decompress(packed, differences.size_of(sectors))
            return assembly.complete(wanted.blocks(sectors, data))

        changes = await copy.run(assemble)
        self._changed_bytes += await copy.write(assembly.part, changes, self._limit_bytes)
        await copy.run(assembly.add_to_index)
