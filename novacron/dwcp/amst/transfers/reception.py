"""One attempt at the receiving end: all files that come over one link.

The sender's requests are served concurrently while content arrives over the link. After
:meth:`ReceiveAttempt.close`, new requests are refused and running ones leave nothing behind.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio

from novacron.dwcp import runs
from novacron.dwcp.amst.transfers.client import to_exception
from novacron.dwcp.amst.transfers.deduplication import Deduplication
from novacron.dwcp.amst.transfers.destinations import DestinationFiles
from novacron.dwcp.amst.transfers.incoming_file import IncomingFile
from novacron.dwcp.amst.transfers.messages import (
    AskDedup,
    AskHave,
    Blocks,
    Drop,
    End,
    Entries,
    EntriesTaken,
    Entry,
    EntryState,
    ErrorReport,
    Finish,
    Finished,
    FinishedObject,
    Start,
)
from novacron.dwcp.amst.transfers.paths import PathHandle
from novacron.dwcp.amst.transfers.store import TransferLedger
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.errors import (
    IntegrityError,
    LinkLostError,
    MessageError,
    TransferLimitError,
    TransferRefusedError,
    TransferUnknownError,
    to_novacron_error,
)
from novacron.dwcp.link import Link
from novacron.dwcp.messages import Message
from novacron.errors import NovaCronError

MAX_OBJECTS: Final = 256
"""Open files per transfer; a sender offers at most half as many."""

_SLOT_TIMEOUT_SECONDS: Final = 45.0
"""How long to wait for a free file slot; shorter than the sender's request timeout."""


class ReceiveAttempt:
    """One receive attempt over one link; owns the destination *place* and *ledger*."""

    def __init__(
        self, transfer: Transfer, link: Link, place: PathHandle, ledger: TransferLedger
    ) -> None:
        self._transfer = transfer
        self._context = transfer.context
        self._counters = transfer.counters
        self._link = link
        self._files: dict[int, IncomingFile] = {}
        self._dedup = Deduplication(transfer.context)
        self._destinations = DestinationFiles(transfer, place, ledger, self._dedup)
        self._closed = False
        self._serving = 0
        self._served = trio.lowlevel.ParkingLot()

    async def serve(self, message: Message) -> Message | None:
        """Handle a sender's request; raise LinkLostError if the attempt has ended."""
        self._raise_if_closed()
        self._serving += 1
        try:
            match message:
                case AskDedup():
                    self._transfer.tenant = self._transfer.options.tenant or message.tenant
                    return await self._dedup.negotiate(message, self._transfer.options)
                case Entries():
                    return await self._accept_offered_files(message)
                case Blocks():
                    return await self._find_file(message.entry).handle_blocks(message)
                case AskHave():
                    return self._find_file(message.entry).list_received_chunks(message.first)
                case Start():
                    await self._start_receiving_file(self._find_file(message.entry), message)
                case Drop():
                    error = to_exception(message.trouble, self._transfer.peer)
                    await self._close_failed_file(self._find_file(message.entry), error)
                case Finish():
                    return await self._verify_and_commit_files(message)
                case End():
                    await trio.to_thread.run_sync(self._destinations.finish_directories)
            return None
        finally:
            self._serving -= 1
            self._served.unpark_all()

    async def close(self, *, record: bool) -> None:
        """Stop writing and close every file; with *record*, journal the received chunks."""
        self._closed = True
        with trio.CancelScope(shield=True):
            for file in self._files.values():
                file.interrupt()
            while self._serving:  # a request may be about to commit a file
                await self._served.park()
            async with trio.open_nursery() as nursery:
                for file in self._files.values():
                    nursery.start_soon(partial(self._close_file, file, record=record))
            await trio.to_thread.run_sync(self._destinations.close)

    def _raise_if_closed(self) -> None:
        if self._closed:
            raise LinkLostError("the transfer was interrupted", why=self._transfer.why)

    def _find_file(self, entry: int) -> IncomingFile:
        if entry not in self._files:
            raise TransferUnknownError(f"file entry {entry} is not in progress at the receiver")
        return self._files[entry]

    async def _close_failed_file(self, file: IncomingFile, error: NovaCronError) -> None:
        await self._close_file(file, record=True)
        self._transfer.record_file_error(file.path, error)

    async def _close_file(self, file: IncomingFile, *, record: bool) -> None:
        await file.stop(record=record)
        self._release_file_slot(file)
        await trio.to_thread.run_sync(file.close)

    def _release_file_slot(self, file: IncomingFile) -> None:
        if self._files.get(file.entry.entry) is file:
            del self._files[file.entry.entry]
            self._context.open_files.release(1)
        if file.transmission is not None:
            self._counters.retire_object(file.transmission)

    async def _accept_offered_files(self, message: Entries) -> EntriesTaken:
        entries, counters = message.entries, self._counters
        if len({entry.entry for entry in entries}) != len(entries):
            raise MessageError("the peer offered the same file entry twice in one message")
        counters.files_total = max(counters.files_total, message.total_files)
        counters.bytes_total = max(counters.bytes_total, message.total_bytes)
        counters.total_known = True
        for entry in entries:
            if old := self._files.get(entry.entry):  # offered again because its source changed
                await self._close_file(old, record=False)
                counters.deduplicated -= old.deduplicated
        if len(self._files) + len(entries) > MAX_OBJECTS:
            raise MessageError(f"the peer offered more than {MAX_OBJECTS} files at once")
        await self._acquire_file_slots(len(entries))
        opened: dict[int, IncomingFile] = {}
        try:
            pending = sum(file.pending_bytes for file in self._files.values())
            found = await trio.to_thread.run_sync(self._destinations.prepare, entries, pending)
            opened = {file.entry.entry: file for file in found if isinstance(file, IncomingFile)}
            self._files |= opened
        finally:
            self._context.open_files.release(len(entries) - len(opened))
        self._raise_if_closed()
        states = [
            await self._respond_to_file_offer(*each) for each in zip(entries, found, strict=True)
        ]
        return EntriesTaken(None, states)

    async def _acquire_file_slots(self, count: int) -> None:
        with trio.move_on_after(_SLOT_TIMEOUT_SECONDS):
            return await self._context.open_files.acquire(count)
        raise TransferLimitError(
            "too many files are being received",
            why=f"timed out after {_SLOT_TIMEOUT_SECONDS:g} s waiting to open {count} more",
            remedy="send fewer files at once, or raise the node's open file limit",
        )

    async def _respond_to_file_offer(
        self, entry: Entry, file: IncomingFile | NovaCronError | None
    ) -> EntryState:
        if isinstance(file, NovaCronError):
            self._transfer.record_file_error(entry.path, file)
            return EntryState(entry.entry, "refused", 0, ErrorReport.from_error(file))
        if file is None:
            self._counters.count_file(entry.size)
            return EntryState(entry.entry, "done", 0, None)
        with _map_journal_errors(file):
            await file.verify_held()
            self._raise_if_closed()
            file.copier = await self._dedup.copier_for(file, partial="delta" in self._link.codecs)
        self._raise_if_closed()
        if not file.journalled_chunk_count and file.copier is None:
            file.receive(self._link)
        return EntryState(
            entry.entry, "blocks" if file.copier else "wanted", file.journalled_chunk_count, None
        )

    async def _start_receiving_file(self, file: IncomingFile, message: Start) -> None:
        if file.transmission is not None:
            raise MessageError("the peer started sending the same file twice")
        if file.copier is not None:
            await file.copier.stop()
            self._raise_if_closed()
        try:
            wrong = list(runs.unpack_runs(message.drop, file.chunks))
        except ValueError as exc:
            raise MessageError("the peer sent an invalid chunk list", why=str(exc)) from exc
        with _map_journal_errors(file):
            await file.discard([(0, file.chunks)] if message.drop_all else wrong)
        self._raise_if_closed()
        file.receive(self._link)

    async def _verify_and_commit_files(self, message: Finish) -> Finished:
        results: dict[int, ErrorReport | None] = {}
        whole = []
        for entry, root in message.objects:
            try:
                file = self._find_file(entry)
                await self._verify_received_file(file, root)
                whole.append(file)
            except Exception as exc:
                results[entry] = ErrorReport.from_error(
                    to_novacron_error(exc, "verifying a received file")
                )
        failures = await trio.to_thread.run_sync(self._destinations.commit, whole) if whole else {}
        for file in whole:
            self._release_file_slot(file)
            failure = failures.get(file)
            results[file.entry.entry] = ErrorReport.from_error(failure) if failure else None
            if failure:
                self._transfer.record_file_error(file.path, failure)
                continue
            self._counters.count_partial_matches(file.copier.parts_bytes if file.copier else 0)
            self._counters.count_file(file.entry.size)
            if file.real_path:
                self._context.blocks.queue_file(self._dedup.tenant, file.real_path, file.entry.size)
        return Finished(None, [FinishedObject(*result) for result in results.items()])

    async def _verify_received_file(self, file: IncomingFile, root: bytes) -> None:
        try:
            await file.verify(root)
            await file.stop(record=False)
        except IntegrityError:
            await file.stop(record=False)
            self._release_file_slot(file)
            await trio.to_thread.run_sync(self._destinations.abandon, file)
            raise
        except LinkLostError:
            raise  # `close` journals the received chunks
        except NovaCronError as exc:
            await self._close_failed_file(file, exc)
            raise


@contextmanager
def _map_journal_errors(file: IncomingFile) -> Iterator[None]:
    """Convert an OSError from a file's resume journal to TransferRefusedError."""
    try:
        yield
    except OSError as exc:
        raise TransferRefusedError(
            f"cannot use the journal of {file.path}", why=exc.strerror or ""
        ) from exc
