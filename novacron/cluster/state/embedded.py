"""The cluster state of a single node: etcd's semantics, with watch history, in a SQLite file."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, Final, TypeVar

import trio

from novacron.cluster.collections.collection import SECRET_SUFFIX
from novacron.cluster.state.engine import (
    MAX_PAGE_ENTRIES,
    Commit,
    Outcome,
    Page,
    Ticket,
    next_epoch,
)
from novacron.cluster.state.errors import StateFullError, StateUnavailableError
from novacron.cluster.state.store import (
    Change,
    Delete,
    Entry,
    Expect,
    Put,
    Revision,
    revision_compacted_error,
)
from novacron.data_directory import DataDirectory
from novacron.database.sqlite.files import side_files
from novacron.database.sqlite.host_file import HostFile
from novacron.database.store import DatabaseFullError, DatabaseUnavailableError
from novacron.record import Record

T = TypeVar("T")

MAX_RETAINED_CHANGES: Final = 10_000
COMPACT_EVERY_REVISIONS: Final = 1_000


class Head(Record):
    """The current revision and compaction point of the embedded state."""

    epoch: int
    number: int
    compacted: int
    """Changes up to this revision number have been discarded."""
    moved: int
    """1 if the state has migrated to etcd and this file is obsolete."""


class EmbeddedState(HostFile):
    VERSION: ClassVar[int] = 1
    SCHEMA: ClassVar[str] = """
BEGIN;
CREATE TABLE entry (
    key TEXT PRIMARY KEY, value BLOB NOT NULL, number INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE change (number INTEGER NOT NULL, key TEXT NOT NULL, value BLOB);
CREATE INDEX change_number ON change (number);
CREATE TABLE writer (
    name TEXT PRIMARY KEY, request TEXT NOT NULL, made TEXT NOT NULL, number INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE head (
    epoch INTEGER NOT NULL, number INTEGER NOT NULL, compacted INTEGER NOT NULL, moved INTEGER NOT NULL
);
INSERT INTO head VALUES (strftime('%s', 'now'), 1, 1, 0);
PRAGMA user_version = 1;
COMMIT;
"""
    HOLDS: ClassVar[str] = "the cluster state"
    LOST: ClassVar[str] = "the state starts empty"

    name = "the local state file"

    def __init__(self, path: Path, data: DataDirectory) -> None:
        super().__init__(path, data)
        self.frozen = False
        """Set during migration to etcd; writes are rejected."""
        self._commits = 0
        self._waiters = trio.lowlevel.ParkingLot()

    async def delete(self) -> None:
        """Close and delete the file, even if cancelled."""

        def unlink_files() -> None:
            for path in self.path, *side_files(self.path):
                path.unlink(missing_ok=True)

        with trio.CancelScope(shield=True):
            await self.close()
            await trio.to_thread.run_sync(unlink_files)

    async def head(self) -> Head:
        """Return the state file's epoch, revision number and compaction point."""
        return await self._call(_read_head_row)

    async def get(self, key: str, *, eventual: bool) -> tuple[Entry | None, Revision]:
        """Read the entry for *key* and the current revision from the local state file."""

        def select_entry(raw: sqlite3.Connection) -> tuple[Entry | None, Revision]:
            """Read one cluster state key from SQLite, with the current revision."""
            head = _current_head(raw)
            row = raw.execute(
                "SELECT key, value, number FROM entry WHERE key = ?", (key,)
            ).fetchone()
            return (_row_to_entry(head, row) if row else None), Revision(head.epoch, head.number)

        return await self._run_sqlite_query(select_entry)

    async def page(
        self,
        prefix: str,
        after: str,
        at: Revision | None,
        *,
        eventual: bool,
        unchanged: Revision | None = None,
    ) -> Page | None:
        """Read a page of entries under *prefix*; return None if revision *at* is outdated."""

        def select_page_of_entries(raw: sqlite3.Connection) -> Page | None:
            head = _current_head(raw)
            revision = Revision(head.epoch, head.number)
            if at is not None and at != revision:
                return None
            rows = raw.execute(
                "SELECT key, value, number FROM entry WHERE key >= ? AND key > ? AND key < ?"
                " ORDER BY key LIMIT ?",
                (prefix, after, _prefix_end(prefix), MAX_PAGE_ENTRIES + 1),
            ).fetchall()
            entries = tuple(_row_to_entry(head, row) for row in rows[:MAX_PAGE_ENTRIES])
            return Page(entries, revision, len(rows) > MAX_PAGE_ENTRIES)

        return await self._run_sqlite_query(select_page_of_entries)

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        """Apply the commits whose conditions hold to the state file, once per ticket."""

        def apply_commits_in_transaction(raw: sqlite3.Connection) -> Outcome:
            if self.frozen:
                raise StateUnavailableError(self.name, why="the state is being migrated to etcd")
            head = _current_head(raw)
            row = raw.execute(
                "SELECT request, made, number FROM writer WHERE name = ?", (ticket.writer,)
            ).fetchone()
            request, results, number = row or ("", "", 0)
            seen = Revision(head.epoch, number)
            if seen != ticket.seen:
                done = request == ticket.request
                return Outcome(seen, tuple(one == "1" for one in results) if done else None)
            revision = Revision(head.epoch, head.number + 1)
            made = []
            for commit in commits:
                made.append(all(_revision_matches(raw, head, item) for item in commit.expected))
                if made[-1]:
                    _write_changes_to_sqlite(raw, revision.number, commit.changes)
            raw.execute("UPDATE head SET number = ?", (revision.number,))
            raw.execute(
                "INSERT OR REPLACE INTO writer VALUES (?, ?, ?, ?)",
                (
                    ticket.writer,
                    ticket.request,
                    "".join("01"[one] for one in made),
                    revision.number,
                ),
            )
            if revision.number % COMPACT_EVERY_REVISIONS == 0:
                _compact(raw, revision.number - MAX_RETAINED_CHANGES)
            return Outcome(revision, tuple(made))

        outcome = await self._run_sqlite_query(apply_commits_in_transaction, changing=True)
        self._notify_watchers()
        return outcome

    async def watch(self, prefix: str, after: Revision) -> _EmbeddedWatch:
        """Open a watch on the keys under *prefix* in the local state file."""
        watch = _EmbeddedWatch(self, prefix, after)
        await watch.check()
        return watch

    async def mark_migrated(self) -> None:
        """Mark this file as obsolete because the state has migrated elsewhere."""
        await self._change(lambda raw: raw.execute("UPDATE head SET moved = 1").close())
        self._notify_watchers()

    async def erase_history(self) -> None:
        """Erase all former values, and the credentials in a file that is obsolete."""

        def delete_former_values(raw: sqlite3.Connection) -> None:
            head = _read_head_row(raw)
            _compact(raw, head.number)
            if head.moved:
                raw.execute("DELETE FROM entry WHERE instr(key, ?)", (f"{SECRET_SUFFIX}/",))

        await self._change(delete_former_values)
        await super().erase_history()

    async def begin_epoch(self) -> None:
        """Start a new epoch, keeping all entries and forcing watchers to list them again."""
        await self._run_sqlite_query(self._after_recovery, changing=True)
        self._notify_watchers()

    async def reset(self, epoch: int, entries: Sequence[tuple[str, bytes]]) -> None:
        """Replace the whole state with *entries*, in the given *epoch*."""

        def replace_all_entries(raw: sqlite3.Connection) -> None:
            for table in ("entry", "change", "writer"):
                raw.execute(f"DELETE FROM {table}")
            raw.executemany("INSERT INTO entry VALUES (?, ?, 1)", entries)
            raw.execute("UPDATE head SET epoch = ?, number = 1, compacted = 1, moved = 0", (epoch,))

        await self._change(replace_all_entries)

    async def changes(self, prefix: str, after: Revision) -> tuple[list[Change], Revision]:
        """Return the changes under *prefix* since *after*, or raise StateCompactedError."""

        def select_changes_since(raw: sqlite3.Connection) -> tuple[list[Change], Revision]:
            head = _current_head(raw)
            if after.epoch != head.epoch or after.number < head.compacted:
                raise revision_compacted_error(prefix, after)
            rows = raw.execute(
                "SELECT key, value, number FROM change WHERE number > ? AND key >= ? AND key < ?"
                " ORDER BY number",
                (after.number, prefix, _prefix_end(prefix)),
            )
            found = [Change(key, value, Revision(head.epoch, n)) for key, value, n in rows]
            return found, Revision(head.epoch, head.number)

        return await self._run_sqlite_query(select_changes_since)

    @property
    def commit_count(self) -> int:
        return self._commits

    async def wait_commit(self, after: int) -> None:
        """Wait until :attr:`commit_count` exceeds *after*."""
        while self._commits == after:
            await self._waiters.park()

    def _notify_watchers(self) -> None:
        self._commits += 1
        self._waiters.unpark_all()

    async def _run_sqlite_query(
        self, work: Callable[[sqlite3.Connection], T], *, changing: bool = False
    ) -> T:
        try:
            return await (self._change(work) if changing else self._call(work))
        except DatabaseFullError as exc:
            raise StateFullError(
                "cannot write to the cluster state",
                why=str(exc),
                remedy="free up space on the disk that holds state/",
            ) from exc
        except DatabaseUnavailableError as exc:
            raise StateUnavailableError(self.name, why=str(exc)) from exc

    def _after_recovery(self, raw: sqlite3.Connection) -> None:
        """Start a new epoch, since revision numbers assigned after the backup will be reused."""
        raw.execute(
            "UPDATE head SET epoch = ?, compacted = number",
            (next_epoch(_read_head_row(raw).epoch),),
        )


class _EmbeddedWatch:
    def __init__(self, state: EmbeddedState, prefix: str, after: Revision) -> None:
        self._state = state
        self._prefix = prefix
        self._position = after

    async def check(self) -> None:
        """Raise StateCompactedError if the start revision has been compacted."""
        await self._state.changes(self._prefix, self._position)

    async def next(self) -> tuple[Sequence[Change], Revision]:
        """Wait for the next changes under the watched prefix."""
        while True:
            commits = self._state.commit_count
            found, revision = await self._state.changes(self._prefix, self._position)
            self._position = revision
            if found:
                return found, revision
            await self._state.wait_commit(commits)

    async def aclose(self) -> None:
        """Do nothing: a watch on the state file holds no resources."""
        await trio.lowlevel.checkpoint()


def _read_head_row(raw: sqlite3.Connection) -> Head:
    """Read the embedded cluster state's current revision and compaction point from SQLite."""
    return Head(*raw.execute("SELECT epoch, number, compacted, moved FROM head").fetchone())


def _current_head(raw: sqlite3.Connection) -> Head:
    """Read the head row, raising StateUnavailableError if the state has migrated to etcd."""
    head = _read_head_row(raw)
    if head.moved:
        raise StateUnavailableError("the local state file", why="the state has migrated to etcd")
    return head


def _row_to_entry(head: Head, row: tuple[str, bytes, int]) -> Entry:
    key, value, number = row
    return Entry(key, value, Revision(head.epoch, number))


def _prefix_end(prefix: str) -> str:
    """Return an upper bound for the keys that start with *prefix*, which are printable ASCII."""
    return prefix + "\x7f"


def _revision_matches(raw: sqlite3.Connection, head: Head, item: Expect) -> bool:
    """Return whether a key has the revision that the commit condition *item* expects."""
    row = raw.execute("SELECT number FROM entry WHERE key = ?", (item.key,)).fetchone()
    return item.revision == (Revision(head.epoch, row[0]) if row else None)


def _write_changes_to_sqlite(
    raw: sqlite3.Connection, number: int, changes: Sequence[Put | Delete]
) -> None:
    for change in changes:
        if isinstance(change, Put):
            raw.execute(
                "INSERT OR REPLACE INTO entry VALUES (?, ?, ?)", (change.key, change.value, number)
            )
        elif not raw.execute("DELETE FROM entry WHERE key = ?", (change.key,)).rowcount:
            continue
        value = change.value if isinstance(change, Put) else None
        raw.execute("INSERT INTO change VALUES (?, ?, ?)", (number, change.key, value))


def _compact(raw: sqlite3.Connection, until: int) -> None:
    """Discard the change history up to revision number *until*."""
    if until > 0:
        raw.execute("DELETE FROM change WHERE number <= ?", (until,))
        raw.execute("UPDATE head SET compacted = max(compacted, ?)", (until,))
