"""Receives one file: its partial file, its journal and its object on the link."""

from __future__ import annotations

import contextlib
from array import array
from bisect import bisect_right
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import trio

from novacron.dwcp import runs
from novacron.dwcp.amst.transfers.journal import (
    Journal,
    JournalHeader,
    create_journal,
    open_journal,
)
from novacron.dwcp.amst.transfers.messages import HAVE_CHUNKS, Blocks, BlocksHeld, Entry, HavePage
from novacron.dwcp.amst.transfers.store import journal_index, journal_path, saving_state
from novacron.dwcp.amst.transfers.targets import PartialFile, no_space_error
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.chunks import find_wrong_chunks, sample_chunks
from novacron.dwcp.errors import (
    IntegrityError,
    JournalError,
    LinkLostError,
    MessageError,
    NoSpaceError,
    to_novacron_error,
)
from novacron.dwcp.link import Base, Have, Link, Target, Transmission
from novacron.dwcp.tree import compute_root
from novacron.errors import NovaCronError

CHECKPOINT_SECONDS: Final = 1.0
CHECKPOINT_BYTES: Final = 256 << 20
"""A crash loses at most one checkpoint interval or this many bytes."""
_POLL_INTERVAL_SECONDS: Final = 0.1
_ARRIVAL_TIMEOUT_SECONDS: Final = 60.0
"""From the sender's commit request until the last chunk must be written."""


class LocalBlockCopier(Protocol):
    """Fills the file with blocks that this node already has; see ``deduplication.py``."""

    found: array[int]
    parts_bytes: int
    interrupted: bool

    async def copy_page(self, page: Blocks) -> bytes:
        """Copy the offered blocks that exist locally into the file; return their bitmap."""

    async def stop(self) -> None: ...


class IncomingFile:
    """A file being received into *part*, which it owns; call :meth:`stop`, then :meth:`close`."""

    def __init__(
        self,
        transfer: Transfer,
        entry: Entry,
        path: str,
        part: PartialFile,
        version: bytes,
        overwrite: bool,
    ) -> None:
        self.entry = entry
        self.path = path
        self.part = part
        self.subject = JournalHeader(
            transfer.id, journal_index(path), entry.size, entry.chunk_bytes, version
        )
        self.chunks = self.subject.chunk_count
        self.journal: Journal | None = None
        self.copier: LocalBlockCopier | None = None
        self.transmission: Transmission | None = None
        self.deduplicated = 0  # bytes of whole chunks copied from other files
        self.real_path = ""
        self._transfer = transfer
        self._overwrite = overwrite
        self._journal_path = journal_path(
            transfer.context.incoming.state_directory(transfer.record.id), path
        )
        self._failure: NovaCronError | None = None
        self._settled = trio.Event()  # set once everything is written, or on failure
        self._watching = trio.CancelScope()

    @property
    def bits(self) -> bytes:
        """The bitmap of the chunks in the journal."""
        return bytes(self.journal.bits if self.journal else runs.bitmap_bytes(self.chunks))

    @property
    def journalled_chunk_count(self) -> int:
        return runs.count_set_bits(self.journal.bits) if self.journal else 0

    @property
    def pending_bytes(self) -> int:
        """The disk space in bytes that the file still needs; 0 if sparse, as that is unknown."""
        if self.entry.sparse:
            return 0
        return self.entry.size - (
            self.transmission.progress().done_bytes if self.transmission else 0
        )

    def read_journal(self) -> bool:
        """Open the journal; return whether one exists for this file version. Blocks."""
        try:
            self.journal = open_journal(self._journal_path, self.subject)
        except (FileNotFoundError, JournalError):
            return False
        except OSError as exc:
            self._transfer.log.warning(
                "cannot read journal %s: %s", self._journal_path, exc.strerror
            )
            return False
        return True

    async def verify_held(self) -> None:
        """Verify journalled chunks, discard corrupt ones and zero the rest of the file.

        Checks a sample, or all chunks if the sample has errors. Raises TargetWriteError, OSError.
        """
        if self.journal is None:
            return
        size, chunk_bytes, threads = (
            self.entry.size,
            self.entry.chunk_bytes,
            self._transfer.context.verify_threads,
        )
        check = partial(find_wrong_chunks, self.part.descriptor, size, chunk_bytes)
        held, leaves = list(runs.iter_runs(self.bits, self.chunks)), self.journal.leaves
        if await check(sample_chunks(held, size), leaves, threads):
            self._transfer.log.warning(
                "%s does not match its journal: verifying the whole file", self.part.path
            )
            await self.discard(await check(held, leaves, threads))
        missing = runs.missing_runs(self.bits, 0, self.chunks)
        await trio.to_thread.run_sync(self.part.clear, missing, chunk_bytes, limiter=threads)

    async def discard(self, wrong: list[runs.Run]) -> None:
        """Remove chunks from the journal and zero them."""
        journal = self.journal
        if journal is None or not wrong:
            return

        def rewrite_journal() -> None:
            journal.close()
            bits = runs.difference(journal.bits, runs.bitmap_from_runs(wrong, self.chunks))
            self.journal = create_journal(self._journal_path, self.subject, bits, journal.leaves)
            # Only these: other chunks may hold deduplicated blocks.
            self.part.clear(wrong, self.entry.chunk_bytes)

        await trio.to_thread.run_sync(rewrite_journal)

    def list_received_chunks(self, first: int) -> HavePage:
        last = min(self.chunks, first + HAVE_CHUNKS)
        if self.journal is None or first >= last:
            return HavePage(None)
        rest = runs.difference(self.journal.bits, runs.bitmap_from_runs([(0, first)], self.chunks))
        found = list(runs.iter_runs(rest, last))
        leaves = runs.pick_leaves(found, self.journal.leaves)
        return HavePage(None, runs.pack_runs(found), leaves, last if last < self.chunks else 0)

    async def handle_blocks(self, message: Blocks) -> BlocksHeld:
        """Copy the offered blocks that exist locally, and report which ones were found."""
        if self.copier is None or self.transmission is not None:
            raise MessageError("the peer offered blocks that were not requested for deduplication")
        held = await self.copier.copy_page(message)
        await self._check_free_disk_space()
        return BlocksHeld(None, held)

    def journal_chunks(self, bits: bytes, leaves: Callable[[int, int], array[int]]) -> None:
        """Sync the chunks in *bits*, then journal them. Blocks; raises TargetWriteError."""
        with saving_state(self._journal_path.parent):
            if self.journal is None:
                self.journal = create_journal(self._journal_path, self.subject)
        self.part.checkpoint(self.journal, bits, leaves)

    def receive(self, link: Link) -> None:
        """Start receiving the missing chunks on *link*; raises LinkLostError."""
        entry, transfer, base = self.entry, self._transfer, None
        transfer.current = self.path
        if not entry.size:
            self._settled.set()
            return
        if self.copier is not None:
            self.deduplicated = runs.sum_over(self.bits, self.copier.found)
            transfer.counters.deduplicated += self.deduplicated
            if self.copier.parts_bytes:  # the sender sends deltas for partly matched chunks
                base = Base(entry.number, fd=self.part.descriptor)
        self.transmission = link.receive_object(
            entry.number,
            entry.generation,
            Target(entry.size, self.part.descriptor, sparse=True, base=base),
            chunk_bytes=entry.chunk_bytes,
            have=Have(self.bits, self.journal.leaves[:])
            if self.journal and self.journalled_chunk_count
            else None,
        )
        transfer.counters.active[self.transmission] = entry.size
        transfer.context.start(self._supervise_reception, self.transmission)

    async def _supervise_reception(self, transmission: Transmission) -> None:
        """Wait for the file to arrive, journalling chunks and guarding free disk space."""
        try:
            with self._watching:
                async with trio.open_nursery() as nursery:
                    if self.chunks > 1:
                        nursery.start_soon(self._journal_chunks_periodically, transmission)
                        nursery.start_soon(self._enforce_reserve, transmission)
                    try:
                        await transmission.wait()
                    except Exception as exc:
                        self._failure = self._failure or to_novacron_error(
                            exc, f"receiving {self.path!r}"
                        )
                    nursery.cancel_scope.cancel()
        finally:
            self._settled.set()

    async def _journal_chunks_periodically(self, transmission: Transmission) -> None:
        recorded_at = trio.current_time()
        recorded = transmission.progress()
        while True:
            await trio.sleep(_POLL_INTERVAL_SECONDS)
            now, progress = trio.current_time(), transmission.progress()
            if progress.done_chunks == recorded.done_chunks:
                continue
            due = now - recorded_at >= CHECKPOINT_SECONDS
            if due or progress.done_bytes - recorded.done_bytes >= CHECKPOINT_BYTES:
                if not await self._checkpoint(transmission):
                    return
                # Timed from the end of the sync, or a slow disk would do nothing but sync.
                recorded_at, recorded = trio.current_time(), progress

    async def _checkpoint(self, transmission: Transmission) -> bool:
        """Journal the received chunks; return whether that succeeded."""
        known, bits = self.bits, transmission.bitmap()
        if len(bits) != len(known):
            return False  # the link was closed, and its objects with it
        new = list(runs.iter_runs(runs.difference(bits, known), self.chunks))
        # Fetched here and not in the thread, since the object may be closed meanwhile.
        pieces = [transmission.leaves(first, count) for first, count in new]

        def checksums_of_run(first: int, count: int) -> array[int]:
            """Return the checksums of *count* consecutive chunks, starting at *first*."""
            which = bisect_right(new, first, key=lambda run: run[0]) - 1
            begin = first - new[which][0]
            return pieces[which][begin : begin + count]

        try:
            if new:
                await trio.to_thread.run_sync(self.journal_chunks, bits, checksums_of_run)
        except NovaCronError as exc:
            self._transfer.log.warning("stopped journalling file %s: %s", self.part.path, exc)
            return False
        return True

    async def _enforce_reserve(self, transmission: Transmission) -> None:
        """Abort the object before it eats into the node's reserved disk space.

        An initial check is not enough: a sparse file's need is unknown, and others write too.
        """
        done = 0
        try:
            while True:
                await trio.sleep(_POLL_INTERVAL_SECONDS)
                if done != (done := transmission.progress().done_bytes):
                    await self._check_free_disk_space()
        except NoSpaceError as exc:
            self._failure = self._failure or exc
            # The link refuses further chunks, and the sender then asks for the reason.
            await transmission.aclose()

    async def _check_free_disk_space(self) -> None:
        free, reserved = await trio.to_thread.run_sync(self._free_and_reserved_bytes)
        if reserved and free <= reserved:  # on a disk without a reserve, the write itself fails
            raise no_space_error(
                self.part.path,
                f"the file is {self.entry.size} bytes including holes",
                free,
                reserved,
            )

    def _free_and_reserved_bytes(self) -> tuple[int, int]:
        try:
            return self._transfer.context.reserve.free_and_reserved(self.part.descriptor)
        except OSError:
            return 1, 0

    def _release_space(self) -> None:
        """Empty the partial file if its disk is full, to release the space. Blocks."""
        free, reserved = self._free_and_reserved_bytes()
        if free <= reserved and self.entry.size:
            self._transfer.log.warning(
                "emptying the partial file of %s: the disk is full", self.part.path
            )
            with contextlib.suppress(NovaCronError):
                self.part.discard_data()
            self.remove_journal()

    def interrupt(self) -> None:
        """Fail the incomplete file and wake the requests that wait for it."""
        if self.copier is not None:
            self.copier.interrupted = True
        if not self._settled.is_set():
            lost = LinkLostError(f"cannot receive {self.path}", why="the transfer was interrupted")
            self._failure = self._failure or lost
            self._watching.cancel()
            if self.transmission is None:
                self._settled.set()

    async def stop(self, *, record: bool) -> None:
        """Stop writing; with *record*, journal the received chunks of a multi-chunk file."""
        with trio.CancelScope(shield=True):
            if self.copier is not None:
                await self.copier.stop()
            if (transmission := self.transmission) is not None:
                self._watching.cancel()
                await self._settled.wait()
                if (
                    record
                    and self.chunks > 1
                    and self.journalled_chunk_count < transmission.progress().done_chunks
                ):
                    await self._checkpoint(transmission)
                await transmission.aclose()
            if record:
                await trio.to_thread.run_sync(self._release_space)

    async def verify(self, root: bytes) -> None:
        """Wait for the last chunk; raise IntegrityError unless the tree hash equals *root*."""
        with trio.move_on_after(_ARRIVAL_TIMEOUT_SECONDS):
            await self._settled.wait()
        if not self._settled.is_set():
            raise LinkLostError(
                f"timed out receiving {self.path}",
                why=f"the file was still incomplete {_ARRIVAL_TIMEOUT_SECONDS:g} s after it was sent",
            )
        if self._failure is not None:
            raise self._failure
        leaves = (
            array("I") if self.transmission is None else self.transmission.leaves(0, self.chunks)
        )
        if await compute_root(self.entry.size, self.entry.chunk_bytes, leaves) != root:
            raise IntegrityError(
                f"{self.part.path} is corrupt",
                why="its checksum does not match the sender's",
                remedy="send the file again; if this recurs, test the memory and disks of both nodes",
            )

    def commit(self) -> None:
        """Rename the file into place. Blocks; on error the partial file and journal remain."""
        with contextlib.suppress(OSError):
            self.real_path = self.part.real_path()
        self.part.finish(self.entry.mode, self.entry.mtime_ns, overwrite=self._overwrite)
        self.remove_journal()

    def remove_journal(self) -> None:
        journal, self.journal = self.journal, None
        if journal is not None:
            journal.close()
        self._journal_path.unlink(missing_ok=True)

    def close(self) -> None:
        """Close the partial file and its journal. Idempotent."""
        self.part.close()
        if self.journal is not None:
            self.journal.close()
