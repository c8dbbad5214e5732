"""The cluster state client, which fails over between the available endpoints."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, MutableSequence, Sequence
from types import TracebackType
from typing import Final, Self

import trio

from novacron.cluster.state.admission import kind_of_write, overloaded_error
from novacron.cluster.state.commits import CommitBatcher
from novacron.cluster.state.endpoints import MIN_BACKOFF_SECONDS, Attempts, Endpoints
from novacron.cluster.state.engine import ZERO_REVISION, Commit, EngineWatch, Page, StateEngine
from novacron.cluster.state.errors import StateError, StateUnavailableError
from novacron.cluster.state.store import (
    DEFAULT_TIMEOUT_SECONDS,
    Change,
    Delete,
    Entry,
    Expect,
    Listing,
    Put,
    Reads,
    Revision,
    StateStore,
    check_commit,
    check_key,
)

WATCH_OPEN_TIMEOUT_SECONDS: Final = 10.0
PATIENT_TIMEOUT_SECONDS: Final = 60.0
"""For the next page of a patient listing, whose earlier pages would be wasted."""


class StateClient(StateStore):
    """A state store that retries each request across the available engines.

    Args:
      name: Identifies this client's writes, so it must be unique.
      engines: Returns the available engines, preferred first.
      new_epoch: Called when a later epoch is seen, since an etcd watch misses a restore.
    """

    def __init__(
        self,
        name: str,
        engines: Callable[[], Sequence[StateEngine]],
        new_epoch: Callable[[], None] = lambda: None,
    ) -> None:
        self._new_epoch = new_epoch
        self._endpoints = Endpoints(engines)
        self._commits = CommitBatcher(name, self._endpoints)
        self._lease_commits = CommitBatcher(f"{name}/lease", self._endpoints)
        self._latest = ZERO_REVISION
        self.confirmed_at = -math.inf
        """When a leader last confirmed a read, in Trio's time."""

    def forget_revisions(self) -> None:
        """Forget the latest revision seen, after switching to a state with other revisions."""
        self._latest = ZERO_REVISION

    async def get(
        self, key: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Entry | None:
        """Read one key from the cluster state, retrying across endpoints."""
        check_key(key)
        eventual = reads == "eventual"

        async def get_from_engine(engine: StateEngine) -> Entry | None:
            """Read the key from one state endpoint, rejecting a stale result."""
            entry, revision = await engine.get(key, eventual=eventual)
            self._check_not_stale(engine, revision, eventual=eventual)
            return entry

        deadline = trio.current_time() + within
        return await self._endpoints.call_with_retry(
            get_from_engine, deadline, f"cannot read {key}", Attempts()
        )

    async def list(
        self, prefix: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Listing:
        """List the cluster state's entries under *prefix*, all at one revision."""
        return await self._list(prefix, None, within, [], eventual=reads == "eventual")

    async def list_unchanged(
        self, prefix: str, since: Revision, *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Listing:
        """List the entries that have not changed after *since*; etcd does not send the others."""
        return await self._list(prefix, since, within, [], eventual=False)

    async def list_patiently(
        self, prefix: str, on_progress: Callable[[], None] = lambda: None
    ) -> Listing:
        """List the entries under *prefix*, and go on after each deadline that saw a new page."""
        pages: list[Page] = []
        while True:
            before = len(pages)
            within = PATIENT_TIMEOUT_SECONDS if pages else DEFAULT_TIMEOUT_SECONDS
            try:
                return await self._list(prefix, None, within, pages, on_progress, eventual=False)
            except StateUnavailableError:
                if len(pages) <= before:
                    raise

    async def _list(
        self,
        prefix: str,
        since: Revision | None,
        within: float,
        pages: MutableSequence[Page],
        on_progress: Callable[[], None] = lambda: None,
        *,
        eventual: bool,
    ) -> Listing:
        """Add the missing pages to *pages*; any voter can continue at the first one's revision."""

        async def list_all_pages(engine: StateEngine) -> Listing:
            while not pages or pages[-1].more:
                after, at = (pages[-1].entries[-1].key, pages[0].revision) if pages else ("", None)
                try:
                    page = await engine.page(prefix, after, at, eventual=eventual, unchanged=since)
                except StateUnavailableError as exc:
                    if exc.what == overloaded_error().what:
                        on_progress()  # The voter is serving the listings of other nodes.
                    raise
                if page is None:
                    pages.clear()
                    continue
                if at is None:
                    self._check_not_stale(engine, page.revision, eventual=eventual)
                pages.append(page)
                if page.more:
                    attempts.note_progress()
                    on_progress()
            entries = (one for page in pages for one in page.entries)
            found = (one for one in entries if since is None or one.revision <= since)
            return Listing(tuple(found), pages[0].revision)

        attempts, deadline = Attempts(), trio.current_time() + within
        return await self._endpoints.call_with_retry(
            list_all_pages, deadline, f"cannot list {prefix}", attempts
        )

    def _check_not_stale(self, engine: StateEngine, revision: Revision, *, eventual: bool) -> None:
        """Reject a linearizable read older than a revision that this node has already seen.

        An etcd 3.4 member that was paused may wrongly consider itself up to date.
        """
        if revision >= self._latest:
            self._record_latest_revision(revision)
        elif not eventual:
            raise StateUnavailableError(f"{engine.name} returned a stale cluster state revision")
        if not eventual:
            self.confirmed_at = trio.current_time()

    def _record_latest_revision(self, revision: Revision) -> None:
        """Track the highest cluster state revision seen, and signal when its epoch changes."""
        before, self._latest = self._latest, max(self._latest, revision)
        if before != ZERO_REVISION and revision.epoch > before.epoch:
            self._new_epoch()

    async def commit(
        self,
        expected: Sequence[Expect],
        changes: Sequence[Put | Delete],
        *,
        within: float = DEFAULT_TIMEOUT_SECONDS,
    ) -> Revision | None:
        """Apply *changes* atomically if the conditions hold; return the revision, or None."""
        check_commit(expected, changes)
        what = f"cannot write {changes[0].key}" if changes else "cannot write to the cluster state"
        commit = Commit(tuple(expected), tuple(changes))
        batcher = self._lease_commits if kind_of_write([commit]) == "lease" else self._commits
        revision = await batcher.submit(commit, trio.current_time() + within, what)
        if revision is not None:
            self._record_latest_revision(revision)
        return revision

    def watch(self, prefix: str, after: Revision) -> _ResumingWatch:
        """Watch the keys under *prefix* for changes, resuming after an endpoint fails."""

        async def open_watch_with_retry(position: Revision) -> EngineWatch:
            return await self._endpoints.call_with_retry(
                lambda engine: engine.watch(prefix, position),
                trio.current_time() + WATCH_OPEN_TIMEOUT_SECONDS,
                f"cannot watch {prefix}",
                Attempts(),
            )

        return _ResumingWatch(open_watch_with_retry, after)


class _ResumingWatch:
    def __init__(self, open_watch: Callable[[Revision], Awaitable[EngineWatch]], after: Revision):
        self.position = after
        self._open_watch = open_watch
        self._watch: EngineWatch | None = None

    async def next(self) -> Sequence[Change]:
        """Wait for the next changes, reopening the watch if its endpoint is lost."""
        while True:
            if self._watch is None:
                self._watch = await self._open_watch(self.position)
            try:
                found, position = await self._watch.next()
            except StateUnavailableError:
                await self._close_engine_watch()
                await trio.sleep(MIN_BACKOFF_SECONDS)
                continue
            except StateError:
                await self._close_engine_watch()
                raise
            self.position = position
            if found:
                return found

    async def _close_engine_watch(self) -> None:
        """Close the underlying watch on the cluster state backend, if one is open."""
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._close_engine_watch()
