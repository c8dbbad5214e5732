"""One attempt to send all files of a transfer, over one link.

A producer walks the sources and offers entries, at most :data:`WINDOW_ENTRIES` unfinished. Each
requested file has a sending task, and files are committed in batches, so small files need no round
trip each and memory use does not grow with their number.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import trio

from novacron.dwcp.amst.transfers.byte_streams import next_object_number
from novacron.dwcp.amst.transfers.client import SYNC_TIMEOUT_SECONDS, to_exception
from novacron.dwcp.amst.transfers.context import WeightedSemaphore
from novacron.dwcp.amst.transfers.messages import (
    MAX_ENTRIES,
    WANTED,
    Drop,
    Entries,
    EntriesTaken,
    Entry,
    EntryState,
    ErrorReport,
    Finish,
    Finished,
    FinishObject,
)
from novacron.dwcp.amst.transfers.outgoing_file import AttemptParams, OutgoingFile, TransferThrottle
from novacron.dwcp.amst.transfers.sources import SourceEntry, SourceFiles, unreadable_source_error
from novacron.dwcp.amst.transfers.transfer import MAX_ERRORS, Transfer, format_remedy
from novacron.dwcp.chunks import take
from novacron.dwcp.errors import (
    IntegrityError,
    LinkLostError,
    MessageError,
    ObjectRefusedError,
    SourceChangedError,
    SourceInvalidError,
    SourceReadError,
    TransferUnknownError,
    to_novacron_error,
)
from novacron.dwcp.link import validate_size
from novacron.dwcp.tree import ROOT_BYTES
from novacron.errors import NovaCronError

WINDOW_ENTRIES: Final = 128
"""Offered but unfinished entries: 400 files a second at 100 ms RTT and three RTTs per file."""

LARGE_BYTES: Final = 16 << 20

_LARGE_WEIGHT: Final = WINDOW_ENTRIES // 4
"""Allows four large files at once: enough to fill gaps, few enough that some finish early."""

MAX_RESTARTS: Final = 5
_COUNT_BATCH_ENTRIES: Final = 2048
_MAX_CONCURRENT_COMMITS: Final = 4
_COMMIT_ALONE_BYTES: Final = 64 << 20
"""Larger files are committed alone, so that others do not wait for their sync."""


@asynccontextmanager
async def open_source_files(transfer: Transfer) -> AsyncIterator[SourceFiles]:
    record, options = transfer.record, transfer.options
    confinement = transfer.context.confinement if record.pulled or record.confined else None
    opener = partial(
        SourceFiles, options.paths, recursive=options.recursive, confinement=confinement
    )
    sources = await trio.to_thread.run_sync(opener)
    try:
        yield sources
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(sources.close)


class _Commit:
    """A sent file that awaits verification and its final rename at the receiver."""

    def __init__(self, entry: SourceEntry, root: bytes) -> None:
        self.entry = entry
        self.root = root
        self.error: ErrorReport | None = None
        self.done = trio.Event()


class SendAttempt:
    def __init__(
        self,
        transfer: Transfer,
        throttle: TransferThrottle,
        params: AttemptParams,
        sources: SourceFiles,
    ) -> None:
        self._transfer = transfer
        self._counters = transfer.counters
        self._throttle = throttle
        self._params = params
        self._sources = sources
        self._window = WeightedSemaphore(WINDOW_ENTRIES)
        self._queue, self._queued = trio.open_memory_channel[_Commit](WINDOW_ENTRIES)
        self._collecting = trio.Lock()
        self._offered_files = self._offered_bytes = self._failed_files = 0
        self._first_remedy = ""
        self._failure: NovaCronError | None = None
        self._scope = trio.CancelScope()

    async def run(self) -> None:
        """Send all files; raise ObjectRefusedError if only some fail, else NovaCronError."""
        self._transfer.errors.clear()
        with self._scope:
            async with trio.open_nursery() as outer:
                outer.start_soon(self._fail_when_link_ends)
                if not self._counters.total_known:
                    outer.start_soon(self._fail_attempt_on_error, self._count_totals)
                for _ in range(_MAX_CONCURRENT_COMMITS):
                    outer.start_soon(self._fail_attempt_on_error, self._commit_sent_files_loop)
                async with trio.open_nursery() as files:
                    await self._fail_attempt_on_error(self._offer_and_send_files, files)
                outer.cancel_scope.cancel()
        if self._failure is not None:
            raise self._failure
        if self._failed_files:
            (path, why), total = self._transfer.errors[0], self._counters.files_total
            what = f"{path} was not sent"
            if total > 1:
                what, why = f"{self._failed_files} of {total} files were not sent", f"{path}: {why}"
            raise ObjectRefusedError(what, why=why, remedy=self._first_remedy)

    async def _fail_attempt_on_error(
        self, function: Callable[..., Awaitable[None]], *args: object
    ) -> None:
        try:
            await function(*args)
        except NovaCronError as exc:
            self._fail_attempt(exc)

    def _fail_attempt(self, exc: NovaCronError) -> None:
        if isinstance(exc, TransferUnknownError):
            # The receiver restarted; the next attempt announces the transfer again.
            exc = LinkLostError("the receiver no longer knows the transfer", why=str(exc))
        # Keep the first failure, as later ones follow from it, unless a later one is permanent.
        if self._failure is None or (self._failure.retryable and not exc.retryable):
            self._failure = exc
        self._scope.cancel()

    async def _fail_when_link_ends(self) -> None:
        self._fail_attempt(await self._params.link.wait_ended())

    async def _count_totals(self) -> None:
        """Count files and bytes in a separate walk, since the sending walk waits for the link."""
        async with open_source_files(self._transfer) as sources:
            files = size = 0
            walk, more = sources.entries(), True
            while more:
                found = await trio.to_thread.run_sync(take, walk, _COUNT_BATCH_ENTRIES)
                files += len(found)
                size += sum(entry.size for entry in found)
                more = len(found) == _COUNT_BATCH_ENTRIES
            self._counters.files_total, self._counters.bytes_total = files, size
            self._counters.total_known = True

    async def _offer_and_send_files(self, nursery: trio.Nursery) -> None:
        batch: list[SourceEntry] = []

        async def offer_batch_to_receiver() -> None:
            await self._throttle.wait_unpaused()
            for entry, number, state in await self._offer_entries(batch):
                if state.state in WANTED:
                    nursery.start_soon(
                        self._fail_attempt_on_error, self._send_file, entry, number, state
                    )
                else:
                    self._window.release(_window_weight(entry))
            batch.clear()

        walk = self._sources.entries()
        while found := await trio.to_thread.run_sync(take, walk, MAX_ENTRIES):
            for entry in found:
                if fault := validate_size(entry.size, self._params.chunk_bytes):
                    error = SourceInvalidError(
                        f"cannot send {entry.path!r}",
                        why=fault,
                        remedy="shrink the file to the size of its data with truncate --size",
                    )
                    self._fail_entry(entry, error)
                    continue
                if batch and self._window.free < _window_weight(entry):
                    await offer_batch_to_receiver()
                await self._window.acquire(_window_weight(entry))
                batch.append(entry)
            if batch:
                await offer_batch_to_receiver()
        self._counters.files_skipped = self._sources.skipped_total
        self._transfer.skipped = self._sources.skipped[:MAX_ERRORS]
        for path, why in self._sources.skipped:
            self._transfer.log.info("skipped %s: %s", path, why)

    async def _offer_entries(
        self, entries: list[SourceEntry]
    ) -> list[tuple[SourceEntry, int, EntryState]]:
        """Offer entries to the receiver; return each with its object number and state.

        Entries that are already done or refused are counted here.
        """
        transfer = self._transfer
        for entry in entries:
            if entry.position >= self._offered_files:  # not a repeated offer
                self._offered_files = entry.position + 1
                self._offered_bytes += entry.size
        message = Entries(
            transfer.id,
            # A small transfer may be fully offered before counting ends.
            max(self._counters.files_total, self._offered_files),
            max(self._counters.bytes_total, self._offered_bytes),
            [self._build_file_offer(entry) for entry in entries],
        )
        size = sum(entry.size for entry in entries)  # the receiver may verify existing data
        response = await transfer.client.request(message, EntriesTaken, disk_bytes=size)
        states = {state.entry: state for state in response.entries}
        found = []
        for entry, offer in zip(entries, message.entries, strict=True):
            state = states.get(entry.position)
            if state is None:
                raise MessageError("the receiver's response omits an offered file or directory")
            if state.state == "done":
                self._counters.count_file(entry.size)
            elif state.state == "refused":
                if state.trouble is None:
                    raise MessageError("the receiver refused a file or directory without a reason")
                self._fail_entry(entry, to_exception(state.trouble, transfer.peer))
            found.append((entry, offer.number, state))
        return found

    def _build_file_offer(self, entry: SourceEntry) -> Entry:
        return Entry(
            entry.position,
            next_object_number(),
            self._params.generation,
            entry.path,
            entry.kind,
            entry.size,
            entry.mode,
            entry.mtime_ns,
            entry.sparse,
            self._params.chunk_bytes,
            entry.identity,
        )

    def _fail_entry(self, entry: SourceEntry, exc: NovaCronError) -> None:
        """Count *entry* as failed; re-raise *exc* if it would affect the other files too."""
        if not self._failed_files:
            self._first_remedy = format_remedy(exc)
        self._failed_files += 1
        self._transfer.record_file_error(entry.path, exc)
        if exc.code in ("dwcp.no_space", "dwcp.target_write", "dwcp.transfer_limit"):
            raise exc

    async def _send_file(self, entry: SourceEntry, number: int, state: EntryState) -> None:
        """Send one file. An error that concerns only this file does not end the attempt."""
        weight = _window_weight(entry)
        restarts = MAX_RESTARTS if self._transfer.options.on_change == "restart" else 0
        try:
            while state.state in WANTED:
                try:
                    return await self._send_and_commit_file(entry, number, state)
                except SourceChangedError:
                    if not restarts:
                        raise
                restarts -= 1
                self._transfer.log.info(
                    "restarting the transfer of %s: the file changed", entry.path
                )
                # Use a separate walk, since the first may still be running.
                async with open_source_files(self._transfer) as sources:
                    entry = await trio.to_thread.run_sync(sources.refresh, entry)
                [(_, number, state)] = await self._offer_entries([entry])
        except (ObjectRefusedError, IntegrityError) as exc:
            self._fail_entry(entry, exc)
        except (SourceChangedError, SourceReadError) as exc:
            await self._report_unsendable_file(entry, exc)
        except NovaCronError:
            raise
        except OSError as exc:
            await self._report_unsendable_file(entry, unreadable_source_error(entry.path, exc))
        except Exception as exc:
            await self._report_unsendable_file(
                entry, to_novacron_error(exc, f"sending {entry.path!r}")
            )
        finally:
            self._window.release(weight)

    async def _send_and_commit_file(
        self, entry: SourceEntry, number: int, state: EntryState
    ) -> None:
        with await trio.to_thread.run_sync(self._sources.open, entry) as file:
            self._transfer.current = entry.path
            outgoing = OutgoingFile(self._transfer, self._throttle, self._params, file)
            try:
                root = await outgoing.send(number, state)
            except ObjectRefusedError:
                # The link only reports the refusal; the commit response has the reason.
                await self._commit(entry, bytes(ROOT_BYTES))
                raise
        await self._commit(entry, root)
        self._counters.count_file(entry.size)

    async def _report_unsendable_file(self, entry: SourceEntry, exc: NovaCronError) -> None:
        await self._transfer.client.request_raw(
            Drop(self._transfer.id, entry.position, ErrorReport.from_error(exc))
        )
        self._fail_entry(entry, exc)

    async def _commit(self, entry: SourceEntry, root: bytes) -> None:
        """Have the receiver verify and commit a file; raise its error on failure."""
        commit = _Commit(entry, root)
        if entry.size >= _COMMIT_ALONE_BYTES:
            await self._ask_receiver_to_commit([commit])
        else:
            self._queue.send_nowait(commit)  # the window bounds the queue
            await commit.done.wait()
        if commit.error is not None:
            raise to_exception(commit.error, self._transfer.peer)

    async def _commit_sent_files_loop(self) -> None:
        while True:
            async with self._collecting:  # so that files finishing together share a request
                batch = [await self._queued.receive()]
                with contextlib.suppress(trio.WouldBlock):
                    while len(batch) < MAX_ENTRIES:
                        batch.append(self._queued.receive_nowait())
            await self._ask_receiver_to_commit(batch)

    async def _ask_receiver_to_commit(self, batch: list[_Commit]) -> None:
        objects = [FinishObject(commit.entry.position, commit.root) for commit in batch]
        size = sum(commit.entry.size for commit in batch)
        response = await self._transfer.client.request(
            Finish(self._transfer.id, objects),
            Finished,
            timeout_seconds=SYNC_TIMEOUT_SECONDS,
            disk_bytes=size,
        )
        errors = {found.entry: found.trouble for found in response.objects}
        for commit in batch:
            if commit.entry.position not in errors:
                raise MessageError("the receiver's commit response omits a file")
            commit.error = errors[commit.entry.position]
            commit.done.set()


def _window_weight(entry: SourceEntry) -> int:
    """Return how many slots of the window of offered files this entry takes."""
    return _LARGE_WEIGHT if entry.size > LARGE_BYTES else 1
