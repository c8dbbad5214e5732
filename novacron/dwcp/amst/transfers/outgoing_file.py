"""Sends one file: finds what the receiver already has and hands the rest to the link."""

from __future__ import annotations

from array import array
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

import trio

from novacron.dwcp import runs
from novacron.dwcp.amst.transfers.messages import (
    MAX_RUNS_BYTES,
    AskHave,
    Blocks,
    BlocksHeld,
    EntryState,
    HavePage,
    Outcome,
    Start,
)
from novacron.dwcp.amst.transfers.sources import SourceFile
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.chunks import find_wrong_chunks, take
from novacron.dwcp.errors import MessageError, SourceChangedError, SourceReadError
from novacron.dwcp.hde.blocks.chunking import BATCH_BLOCKS, ChunkChecksums, iter_blocks
from novacron.dwcp.hde.blocks.core import (
    MAX_BLOCKS,
    SCHEME,
    Block,
    BlockMatchSummary,
    Range,
    pack_places,
)
from novacron.dwcp.hde.choice import parse_coding
from novacron.dwcp.link import Base, Have, Link, Source, chunk_count
from novacron.dwcp.rates import split_limit
from novacron.dwcp.tree import compute_root
from novacron.errors import NovaCronError
from novacron.pacing.rates import Bucket
from novacron.record import Record

SMALL_BYTES: Final = 1 << 20
"""Files up to this size are charged to the rate limit before they start."""
_GIVE_UP_BYTES: Final = 1 << 30
"""With policy auto, stop offering blocks after this many bytes without a match: versions and clones
match early, and hashing a whole image in vain takes minutes."""


class AttemptParams(Record):
    link: Link
    generation: int
    chunk_bytes: int
    dedup: str


class TransferThrottle:
    """Applies the pause and the rate limit of a transfer to its objects on the link."""

    def __init__(self, transfer: Transfer) -> None:
        self._transfer = transfer
        self._active = transfer.counters.active
        self._cap_bps = 0
        self._bucket = Bucket(float(transfer.options.limit_bps), 0.0)
        self._resumed = trio.lowlevel.ParkingLot()

    @property
    def allowed_bps(self) -> int:
        """The effective rate limit in bytes per second; 0 for none."""
        return min(filter(None, (self._transfer.options.limit_bps, self._cap_bps)), default=0)

    def set_cap(self, bytes_per_second: int) -> None:
        """Set a second rate limit, beside the operator's, to protect other traffic; 0 for none."""
        self._cap_bps = bytes_per_second
        self.distribute_limit()

    def distribute_limit(self) -> None:
        """Divide the transfer's rate limit among its active objects."""
        large = [transmission for transmission, size in self._active.items() if size > SMALL_BYTES]
        part = split_limit(self.allowed_bps, len(large), len(large) < len(self._active))
        for transmission in large:
            transmission.limit(part)
        self._bucket.set_rate(float(part), trio.current_time())

    def pause(self, paused: bool) -> None:
        """Pause or resume all active transmissions of the transfer."""
        for transmission in self._active:
            transmission.pause(paused)
        self._resumed.unpark_all()

    async def wait_unpaused(self) -> None:
        while self._transfer.record.paused:
            await self._resumed.park()

    async def admit(self, size: int) -> None:
        """Wait until a file of *size* bytes may start."""
        if self.allowed_bps and size <= SMALL_BYTES:
            self.distribute_limit()
            await trio.sleep(self._bucket.take(size, trio.current_time()))
        await self.wait_unpaused()


class OutgoingFile:
    """A file being sent.

    Errors about the file itself are SourceChangedError, SourceReadError or OSError; any other
    NovaCronError concerns the receiver or the link.
    """

    def __init__(
        self,
        transfer: Transfer,
        throttle: TransferThrottle,
        params: AttemptParams,
        file: SourceFile,
    ) -> None:
        self._transfer = transfer
        self._throttle = throttle
        self._params = params
        self._file = file
        self._entry = file.entry
        self._chunks = chunk_count(file.entry.size, params.chunk_bytes)
        self._have: Have | None = None  # the whole chunks that the receiver has
        self._parts: Sequence[Range] = ()  # the byte ranges that it has of other chunks

    async def send(self, number: int, state: EntryState) -> bytes:
        """Send the file's missing chunks as object *number*; return its tree hash."""
        deduplicated = await self._find_existing_data(state)
        self._transfer.counters.deduplicated += deduplicated
        try:
            leaves = await self._send_chunks(number) if self._entry.size else array("I")
            root = await compute_root(self._entry.size, self._params.chunk_bytes, leaves)
            self._file.check_unchanged()  # after the last read: later changes do no harm
        except SourceChangedError:
            self._transfer.counters.deduplicated -= deduplicated
            raise
        return root

    async def _send_chunks(self, number: int) -> array[int]:
        entry, transfer, throttle = self._entry, self._transfer, self._throttle
        await throttle.admit(entry.size)
        source = Source(
            entry.size,
            self._file.descriptor,
            sparse=entry.sparse,
            coding=parse_coding(transfer.options.codec, transfer.context.coding),
            base=Base(number, held=self._parts) if self._parts else None,
        )
        transmission = self._params.link.send_object(
            number,
            self._params.generation,
            source,
            chunk_bytes=self._params.chunk_bytes,
            priority=transfer.options.traffic,
            have=self._have,
        )
        transfer.counters.active[transmission] = entry.size
        try:
            if throttle.allowed_bps:
                throttle.distribute_limit()
            await transmission.wait()
            transfer.counters.count_partial_matches(sum(size for _, size in self._parts))
            return transmission.leaves(0, self._chunks)
        except SourceReadError:
            self._file.check_unchanged()  # report truncation as the cause
            raise
        finally:
            await transmission.aclose()
            transfer.counters.retire_object(transmission)
            if throttle.allowed_bps:
                throttle.distribute_limit()

    async def _find_existing_data(self, state: EntryState) -> int:
        """Find the data that the receiver already has; return the whole-chunk bytes deduplicated."""
        if state.state == "wanted" and not state.held:
            return 0
        known = ChunkChecksums(self._entry.size, self._params.chunk_bytes)
        if state.state == "wanted":
            await self._reconcile_chunks(known)
            return 0
        if self._params.dedup == "never":
            raise MessageError("the receiver requested blocks although deduplication is off")
        tally = await self._offer_blocks(known)
        claimed = await self._reconcile_chunks(known)
        if "delta" in self._params.link.codecs:
            self._parts = tally.ranges(claimed)
        return tally.whole_bytes(self._have.bits) if self._have is not None else 0

    async def _offer_blocks(self, known: ChunkChecksums) -> BlockMatchSummary:
        """Send the hashes of the file's blocks page by page, adding chunk checksums to *known*."""
        entry, transfer, library = self._entry, self._transfer, self._transfer.context.blocks
        assert library.cut is not None
        blocks = iter_blocks(self._file.descriptor, entry.size, library.cut, checksums=known)
        tally = BlockMatchSummary(entry.size, self._params.chunk_bytes)

        async def offer_block_hashes(page: list[Block], begin: int, end: int, last: bool) -> None:
            places, digests = pack_places(page, begin), b"".join(digest for _, _, digest in page)
            message = Blocks(transfer.id, entry.position, begin, end, places, digests, last)
            # For the first page, the receiver first indexes its basis file.
            read = MAX_BLOCKS * SCHEME.maximum if begin else 2 * entry.size
            response = await transfer.client.request(message, BlocksHeld, disk_bytes=read)
            if len(response.held) != runs.bitmap_bytes(len(page)):
                raise MessageError("the receiver's block bitmap does not match the offered blocks")
            tally.add(page, response.held)

        page: list[Block] = []
        await self._hash_next_blocks(blocks, page)
        begin = 0
        while len(page) == MAX_BLOCKS:
            await self._throttle.wait_unpaused()
            end = sum(page[-1][:2])
            following: list[Block] = []
            # Chunk the next page while the receiver searches.
            await _run_concurrently(
                partial(offer_block_hashes, page, begin, end, False),
                partial(self._hash_next_blocks, blocks, following),
            )
            begin, page = end, following
            if self._params.dedup != "always" and not tally.hits and end >= _GIVE_UP_BYTES:
                transfer.log.info("no matching blocks for %s at the receiver", entry.path)
                return tally
        await self._throttle.wait_unpaused()
        await offer_block_hashes(page, begin, entry.size, True)
        tally.record_last_chunk(entry.size)
        return tally

    async def _hash_next_blocks(self, blocks: Iterator[Block], page: list[Block]) -> None:
        rest, threads = islice(blocks, MAX_BLOCKS), self._transfer.context.blocks.threads
        try:
            while batch := await trio.to_thread.run_sync(take, rest, BATCH_BLOCKS, limiter=threads):
                page += batch
        except (OSError, EOFError) as exc:
            self._file.check_unchanged()  # report truncation as the cause
            raise SourceReadError(f"cannot read {self._file.path!r}", why=str(exc)) from exc

    async def _reconcile_chunks(self, known: ChunkChecksums) -> bytearray:
        """Verify the receiver's chunks against the source and have it drop the mismatches.

        Reads only chunks that are not in *known*. Returns the bitmap of all claimed chunks.
        """
        entry, transfer, chunks = self._entry, self._transfer, self._chunks
        claimed, leaves = await self._fetch_chunk_list()
        unknown = runs.difference(claimed, known.bits)
        wrong = await find_wrong_chunks(
            self._file.descriptor,
            entry.size,
            self._params.chunk_bytes,
            runs.iter_runs(unknown, chunks),
            leaves,
            transfer.context.verify_threads,
        )
        for first, count in runs.iter_runs(runs.difference(claimed, unknown), chunks):
            wrong += [(i, 1) for i in range(first, first + count) if leaves[i] != known.leaves[i]]
        dropped = runs.bitmap_from_runs(wrong, chunks)
        packed = runs.pack_runs(runs.iter_runs(dropped, chunks))
        drop_all = len(packed) > MAX_RUNS_BYTES
        start = Start(transfer.id, entry.position, drop_all, b"" if drop_all else packed)
        await transfer.client.request(start, Outcome, disk_bytes=entry.size)
        if not drop_all:
            self._have = Have(runs.difference(claimed, dropped), leaves)
        return claimed

    async def _fetch_chunk_list(self) -> tuple[bytearray, array[int]]:
        held = bytearray(runs.bitmap_bytes(self._chunks))
        leaves = array("I", bytes(4)) * self._chunks
        request = AskHave(self._transfer.id, self._entry.position, 0)
        while True:
            page = await self._transfer.client.request(request, HavePage)
            try:
                found = list(runs.unpack_runs(page.runs, self._chunks))
                runs.place_leaves(page.leaves, found, leaves)
            except ValueError as exc:
                raise MessageError("the receiver sent an invalid chunk list", why=str(exc)) from exc
            for first, count in found:
                runs.set_run(held, first, count)
            if not request.first < page.next < self._chunks:
                return held, leaves
            request = request._replace(first=page.next)


async def _run_concurrently(*steps: Callable[[], Awaitable[None]]) -> None:
    """Run *steps* concurrently; raise the first error ungrouped, so that it can be retried."""
    failures: list[NovaCronError] = []

    async def run_and_collect_error(step: Callable[[], Awaitable[None]]) -> None:
        try:
            await step()
        except NovaCronError as exc:
            failures.append(exc)

    async with trio.open_nursery() as nursery:
        for step in steps:
            nursery.start_soon(run_and_collect_error, step)
    if failures:
        raise failures[0]
