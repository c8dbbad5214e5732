"""Adds and verifies audit log checkpoints in the shared database (table ``audit_anchor``).

Before a node adds a checkpoint it compares its log with its newest ones. If one does not match,
either the table or the log was tampered with: root can rewrite the whole chain with valid hashes.
The node reports that in its log, its audit log, its health and a counter, and adds the next
checkpoint beside the old one. Rows are never changed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.errors import DatabaseError, SecurityError
from novacron.observe import Counter
from novacron.pacing import clock
from novacron.security.audit.checkpoints import AuditCheckpoint, read_record_hash

if TYPE_CHECKING:
    from novacron.database import Database
    from novacron.security import AuditLog

MAX_CONFLICTS: Final = 100
"""Stops a flood of forged rows from filling the audit log or memory."""

_LOG: Final = logging.getLogger("novacron.anchoring")
_ANCHORS = Counter(
    "novacron_audit_anchors_total",
    "Audit log checkpoints written to the database, by outcome.",
    ("outcome",),
)
_CONFLICTS = Counter(
    "novacron_audit_anchor_conflicts_total",
    "Audit log checkpoints that do not match this node's audit log.",
)


MAX_CHECKPOINTS: Final = 5_000
"""Per node: 17 days at five-minute intervals, 1.5 MB. Older ones serve to date a rewrite."""
QUERY_TIMEOUT_SECONDS: Final = 5.0

_MAY_CHANGE: Final = (
    "SELECT has_table_privilege('audit_anchor', 'UPDATE, DELETE, TRUNCATE')"
    " OR pg_has_role(c.relowner, 'MEMBER') OR pg_has_role(n.nspowner, 'MEMBER')"
    " FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
    " WHERE c.oid = to_regclass('audit_anchor')"
)
"""A table's owner can grant itself any privilege, and a schema's owner can drop the table."""


_COLUMNS: Final = "node_id, seq, hash, recorded"
_NEWEST_OF_NODE: Final = (
    f"SELECT {_COLUMNS} FROM audit_anchor WHERE node_id = :node_id"
    " ORDER BY seq DESC, recorded DESC LIMIT :kept"
)
_NEWEST_OF_EACH: Final = (
    "WITH RECURSIVE nodes(id) AS (SELECT min(node_id) FROM audit_anchor UNION ALL"
    " SELECT (SELECT min(node_id) FROM audit_anchor WHERE node_id > nodes.id) FROM nodes"
    " WHERE nodes.id IS NOT NULL), newest AS (SELECT id, (SELECT max(seq) FROM audit_anchor"
    " WHERE node_id = nodes.id) AS seq FROM nodes WHERE id IS NOT NULL LIMIT :kept)"
    " SELECT a.node_id, a.seq, a.hash, a.recorded FROM newest JOIN audit_anchor a"
    " ON a.node_id = newest.id AND a.seq = newest.seq"
    " ORDER BY a.recorded DESC, a.node_id, a.hash LIMIT :kept"
)
"""Skips from node to node along the index, reading two rows per node rather than millions."""


class CheckpointTable:
    """Queries on the ``audit_anchor`` table. Every method may raise DatabaseError."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, anchor: AuditCheckpoint) -> bool:
        """Insert a checkpoint; return False if it already exists."""
        added = await self._database.store.execute(
            f"INSERT INTO audit_anchor ({_COLUMNS})"
            " VALUES (:node_id, :seq, :hash, :recorded) ON CONFLICT DO NOTHING",
            anchor._asdict(),
            timeout_seconds=QUERY_TIMEOUT_SECONDS,
        )
        return added > 0

    async def list_from(self, node_id: str, seq: int) -> list[AuditCheckpoint]:
        """Return up to 100 checkpoints, starting with the last at or before record *seq*."""
        rows = await self._database.store.fetch_all(
            f"SELECT {_COLUMNS} FROM audit_anchor WHERE node_id = :node_id"
            " AND seq >= COALESCE((SELECT max(seq) FROM audit_anchor"
            " WHERE node_id = :node_id AND seq <= :seq), 0) ORDER BY seq, recorded LIMIT 100",
            {"node_id": node_id, "seq": seq},
            timeout_seconds=QUERY_TIMEOUT_SECONDS,
        )
        return [AuditCheckpoint(*row) for row in rows]

    async def newest(self, node_id: str) -> list[AuditCheckpoint]:
        """Return a node's checkpoints, newest first, or each node's latest if *node_id* is empty."""
        rows = await self._database.store.fetch_all(
            _NEWEST_OF_NODE if node_id else _NEWEST_OF_EACH,
            {"kept": MAX_CHECKPOINTS} | ({"node_id": node_id} if node_id else {}),
            limit=MAX_CHECKPOINTS,
            timeout_seconds=QUERY_TIMEOUT_SECONDS,
        )
        return [AuditCheckpoint(*row) for row in rows]

    async def is_mutable(self) -> bool:
        """Return whether nodes may update or delete checkpoints; always true with SQLite."""
        if self._database.store.engine != "postgresql":
            return True
        row = await self._database.store.fetch_one(
            _MAY_CHANGE, timeout_seconds=QUERY_TIMEOUT_SECONDS
        )
        return row is None or bool(row[0])

    async def prune(self, node_id: str) -> int:
        """Delete a node's checkpoints beyond :data:`MAX_CHECKPOINTS`; return the number deleted."""
        return await self._database.store.execute(
            "DELETE FROM audit_anchor WHERE node_id = :node_id AND seq <= (SELECT seq"
            " FROM audit_anchor WHERE node_id = :node_id ORDER BY seq DESC LIMIT 1 OFFSET :kept)",
            {"node_id": node_id, "kept": MAX_CHECKPOINTS},
            timeout_seconds=QUERY_TIMEOUT_SECONDS,
        )


class AuditCheckpointWriter:
    """Verifies the audit log against its checkpoints and adds new ones."""

    def __init__(
        self,
        database: Database,
        audit: AuditLog,
        node_id: str,
        *,
        now: Callable[[], float] = clock.wall,
    ) -> None:
        self._table = CheckpointTable(database)
        self._audit = audit
        self._node_id = node_id
        self._now = now
        self.last: AuditCheckpoint | None = None
        """The latest checkpoint written by this process."""
        self.conflicts: dict[AuditCheckpoint, str] = {}
        """Checkpoints that the log contradicts, with the reason; kept until the node restarts."""
        self.append_only: bool | None = None
        """Whether the database forbids changing checkpoints; None until checked."""

    async def add_checkpoint(self) -> bool:
        """Checkpoint the audit log; return False if it has not grown. Retry on DatabaseError."""
        end = await trio.to_thread.run_sync(self._last_record)
        if end is None or (self.last is not None and end == (self.last.seq, self.last.hash)):
            return False
        try:
            if await self._check_conflicts(*end):
                # Reporting a conflict appended a record, which the checkpoint should cover.
                end = await trio.to_thread.run_sync(self._last_record) or end
            seq, hash = end
            anchor = AuditCheckpoint(self._node_id, seq, hash, self._now())
            await self._table.add(anchor)
        except DatabaseError:
            _ANCHORS.inc("failed")
            raise
        self.last = anchor
        _ANCHORS.inc("anchored")
        await self._prune_old_checkpoints()
        return True

    def statistics(self) -> dict[str, Any]:
        """Return the latest checkpoint's position and time, and the conflicts found."""
        last = self.last
        return {
            "last_seq": None if last is None else last.seq,
            "last_time": None if last is None else last.when,
            "append_only": self.append_only,
            "conflicts": [
                {"seq": anchor.seq, "recorded": anchor.when, "why": why}
                for anchor, why in self.conflicts.items()
            ],
        }

    def _last_record(self) -> tuple[int, str] | None:
        """Return the last durable audit record's sequence number and hash, or None. Blocks."""
        # Prefer the head file, since the CLI also appends to the log.
        try:
            head = self._audit.head.read()
        except (OSError, ValueError):
            head = None
        if head is not None:
            return (head.seq, head.hash) if head.seq else None
        status = self._audit.status()
        return (status["last_seq"], status["last_hash"]) if status["last_seq"] else None

    async def _check_conflicts(self, seq: int, hash: str) -> bool:
        """Verify the log against recent checkpoints; return whether a new conflict was reported."""
        reported = False
        for anchor in await self._table.list_from(self._node_id, seq):
            if anchor in self.conflicts or len(self.conflicts) >= MAX_CONFLICTS:
                continue
            why = await self._describe_conflict(anchor, seq, hash)
            if why:
                await self._report_log_mismatch(anchor, why)
                reported = True
        return reported

    async def _describe_conflict(self, anchor: AuditCheckpoint, seq: int, hash: str) -> str:
        """Return how the audit log contradicts *anchor*, or an empty string if it matches."""
        if anchor.seq > seq:
            return f"the log ends at record {seq}: it was truncated or replaced by an older copy"
        found: str | None = hash
        if anchor.seq != seq:
            try:
                found = await trio.to_thread.run_sync(
                    read_record_hash, self._audit.directory, anchor.seq
                )
            except OSError as exc:
                _LOG.warning("cannot verify the audit log against its anchors: %s", exc)
                return ""
        # None is inconclusive: retention deletes old log files along with their anchored records,
        # and a verification reports where it started.
        if found is None or found == anchor.hash:
            return ""
        if not found:
            return "the record is missing or corrupt"
        return f"the record has hash {found}: it or an earlier record was rewritten"

    async def _report_log_mismatch(self, anchor: AuditCheckpoint, why: str) -> None:
        self.conflicts[anchor] = why
        _CONFLICTS.inc()
        _LOG.error(
            "the audit log does not match its anchor: record %d, anchored at %s with hash %s; %s; unless an older data directory was restored, the log or the table audit_anchor was tampered with; run `novacron audit verify --anchors` and see the runbook audit-broken",
            anchor.seq,
            anchor.when,
            anchor.hash,
            why,
        )
        try:
            await self._audit.append(
                "audit.anchor_conflict",
                f"node:{self._node_id}",
                f"audit-record:{anchor.seq}",
                "failure",
                details={"anchored": anchor.hash, "recorded": anchor.when, "why": why},
            )
        except SecurityError as exc:
            _LOG.error("cannot record the checkpoint anchor conflict in the audit log: %s", exc)

    async def _prune_old_checkpoints(self) -> None:
        try:
            self.append_only = not await self._table.is_mutable()
            if not self.append_only:
                await self._table.prune(self._node_id)
        except DatabaseError as exc:
            # The checkpoint itself is stored; the next one retries the pruning.
            _LOG.debug("cannot prune old audit log anchors: %s", exc)
