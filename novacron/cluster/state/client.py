"""The cluster state client, which fails over between the available endpoints."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Final, Self

import trio

from novacron.cluster.state.commits import Commits
from novacron.cluster.state.engine import NEVER, Commit, Engine, EngineWatch
from novacron.cluster.state.errors import StateAwayError, StateError
from novacron.cluster.state.store import (
    WITHIN,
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
from novacron.cluster.state.ways import PAUSE, Tries, Ways

UNWATCHED: Final = 10.0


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
        engines: Callable[[], Sequence[Engine]],
        new_epoch: Callable[[], None] = lambda: None,
    ) -> None:
        self._new_epoch = new_epoch
        self._ways = Ways(engines)
        self._commits = Commits(name, self._ways)
        self._latest = NEVER

    def forget_revisions(self) -> None:
        """Forget the latest revision seen, after switching to a state with other revisions."""
        self._latest = NEVER

    # --- Reading -----------------------------------------------------------------------------------

    async def get(
        self, key: str, reads: Reads = "linearizable", *, within: float = WITHIN
    ) -> Entry | None:
        check_key(key)
        eventual = reads == "eventual"

        async def read(engine: Engine) -> Entry | None:
            entry, revision = await engine.get(key, eventual=eventual)
            self._check_age(engine, revision, eventual=eventual)
            return entry

        give_up = trio.current_time() + within
        return await self._ways.ask(read, give_up, f"cannot read {key}", Tries())

    async def list(
        self, prefix: str, reads: Reads = "linearizable", *, within: float = WITHIN
    ) -> Listing:
        eventual = reads == "eventual"

        async def read(engine: Engine) -> Listing:
            entries: list[Entry] = []
            at = None
            while True:
                after = entries[-1].key if entries else ""
                page = await engine.page(prefix, after, at, eventual=eventual)
                if page is None:
                    entries, at = [], None
                    continue
                if at is None:
                    self._check_age(engine, page.revision, eventual=eventual)
                    at = page.revision
                entries += page.entries
                if not page.more:
                    return Listing(tuple(entries), at)

        give_up = trio.current_time() + within
        return await self._ways.ask(read, give_up, f"cannot list {prefix}", Tries())

    def _check_age(self, engine: Engine, revision: Revision, *, eventual: bool) -> None:
        """Reject a linearizable read older than a revision that this node has already seen.

        An etcd 3.4 member that was paused may wrongly consider itself up to date.
        """
        if revision >= self._latest:
            self._saw(revision)
        elif not eventual:
            raise StateAwayError(f"{engine.name} returned a stale revision")

    def _saw(self, revision: Revision) -> None:
        before, self._latest = self._latest, max(self._latest, revision)
        if before != NEVER and revision.epoch > before.epoch:
            self._new_epoch()

    # --- Changing ----------------------------------------------------------------------------------

    async def commit(
        self,
        expected: Sequence[Expect],
        changes: Sequence[Put | Delete],
        *,
        within: float = WITHIN,
    ) -> Revision | None:
        check_commit(expected, changes)
        what = f"cannot write {changes[0].key}" if changes else "cannot write to the cluster state"
        commit = Commit(tuple(expected), tuple(changes))
        revision = await self._commits.make(commit, trio.current_time() + within, what)
        if revision is not None:
            self._saw(revision)
        return revision

    # --- Watching ----------------------------------------------------------------------------------

    def watch(self, prefix: str, after: Revision) -> _ResumingWatch:
        async def open_watch(position: Revision) -> EngineWatch:
            return await self._ways.ask(
                lambda engine: engine.watch(prefix, position),
                trio.current_time() + UNWATCHED,
                f"cannot watch {prefix}",
                Tries(),
            )

        return _ResumingWatch(open_watch, after)


class _ResumingWatch:
    def __init__(self, open_watch: Callable[[Revision], Awaitable[EngineWatch]], after: Revision):
        self.position = after
        self._open_watch = open_watch
        self._watch: EngineWatch | None = None

    async def next(self) -> Sequence[Change]:
        while True:
            if self._watch is None:
                self._watch = await self._open_watch(self.position)
            try:
                found, position = await self._watch.next()
            except StateAwayError:
                await self._close()
                await trio.sleep(PAUSE)
                continue
            except StateError:
                await self._close()
                raise
            self.position = position
            if found:
                return found

    async def _close(self) -> None:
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
        await self._close()
