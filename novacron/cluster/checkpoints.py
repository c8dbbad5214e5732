"""Checkpoints of the audit logs in the shared database (table ``audit_anchor``): adding and checking.

Before a node adds a checkpoint it compares its log with its newest ones. If one does not match,
either the table or the log was tampered with: root can rewrite the whole chain with valid hashes.
The node reports that in its log, its audit log, its health and a counter, and adds the next
checkpoint beside the old one. Rows are never changed.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.errors import DatabaseError, SecurityError
from novacron.observe import Counter
from novacron.security.audit.checkpoints import AuditCheckpoint, stored_hash

if TYPE_CHECKING:
    from novacron.database import Database
    from novacron.security import AuditLog

MISFIT_LIMIT: Final = 100
"""Mismatches that are reported, so that a flood of false rows fills neither audit log nor memory."""

_LOG: Final = logging.getLogger("novacron.anchoring")
_ANCHORS = Counter(
    "novacron_audit_anchors_total", "Anchors of the audit log, by outcome.", ("outcome",)
)
_MISFITS = Counter(
    "novacron_audit_anchor_conflicts_total", "Anchors that the audit log of this node contradicts."
)


KEPT: Final = 5_000
"""Anchors of a node that stay: 17 days of five-minute ones, 1.5 MB at 310 bytes. The newest alone vouches for
the whole log; older ones say since when a log that was rewritten is not what it was."""
QUERY_TIMEOUT: Final = 5.0
"""Seconds for one statement here. Nobody waits for it but the stop of the node, which has its own bound."""

_MAY_CHANGE: Final = (
    "SELECT has_table_privilege('audit_anchor', 'UPDATE, DELETE, TRUNCATE')"
    " OR pg_has_role(c.relowner, 'MEMBER') OR pg_has_role(n.nspowner, 'MEMBER')"
    " FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
    " WHERE c.oid = to_regclass('audit_anchor')"
)
"""The owner of a table can grant himself what he has not, and that of the schema can drop the table."""


_COLUMNS: Final = "node_id, seq, hash, recorded"
_OF_ONE: Final = (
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
"""From one node to the next along the key: a server reads two rows a node where it would read millions."""


class CheckpointTable:
    """Each method raises DatabaseError."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, anchor: AuditCheckpoint) -> bool:
        """Note *anchor*; False where it is noted already."""
        added = await self._database.store.execute(
            f"INSERT INTO audit_anchor ({_COLUMNS})"
            " VALUES (:node_id, :seq, :hash, :recorded) ON CONFLICT DO NOTHING",
            anchor._asdict(),
            within=QUERY_TIMEOUT,
        )
        return added > 0

    async def around(self, node_id: str, seq: int) -> list[AuditCheckpoint]:
        """The newest anchors at or before the record *seq*, and all after it (a hundred in all): what a
        log that ends with *seq* can be asked about. Oldest first."""
        rows = await self._database.store.fetch_all(
            f"SELECT {_COLUMNS} FROM audit_anchor WHERE node_id = :node_id"
            " AND seq >= COALESCE((SELECT max(seq) FROM audit_anchor"
            " WHERE node_id = :node_id AND seq <= :seq), 0) ORDER BY seq, recorded LIMIT 100",
            {"node_id": node_id, "seq": seq},
            within=QUERY_TIMEOUT,
        )
        return [AuditCheckpoint(*row) for row in rows]

    async def newest(self, node_id: str) -> list[AuditCheckpoint]:
        """The last :data:`KEPT` of the node *node_id*, or where that is empty the newest of each; newest
        first."""
        rows = await self._database.store.fetch_all(
            _OF_ONE if node_id else _NEWEST_OF_EACH,
            {"kept": KEPT} | ({"node_id": node_id} if node_id else {}),
            limit=KEPT,
            within=QUERY_TIMEOUT,
        )
        return [AuditCheckpoint(*row) for row in rows]

    async def may_change(self) -> bool:
        """Whether the database lets the nodes change or remove anchors. SQLite always does."""
        if self._database.store.engine != "postgresql":
            return True
        row = await self._database.store.fetch_one(_MAY_CHANGE, within=QUERY_TIMEOUT)
        return row is None or bool(row[0])

    async def thin(self, node_id: str) -> int:
        """Remove all but the newest :data:`KEPT` of *node_id*; how many went."""
        return await self._database.store.execute(
            "DELETE FROM audit_anchor WHERE node_id = :node_id AND seq <= (SELECT seq"
            " FROM audit_anchor WHERE node_id = :node_id ORDER BY seq DESC LIMIT 1 OFFSET :kept)",
            {"node_id": node_id, "kept": KEPT},
            within=QUERY_TIMEOUT,
        )


class Checkpoints:
    """
    Args:
      now: Seconds since the epoch.
    """

    def __init__(
        self,
        database: Database,
        audit: AuditLog,
        node_id: str,
        *,
        now: Callable[[], float] = time.time,
    ) -> None:
        self._table = CheckpointTable(database)
        self._audit = audit
        self._node_id = node_id
        self._now = now
        self.last: AuditCheckpoint | None = None
        """The newest that this process has noted."""
        self.misfits: dict[AuditCheckpoint, str] = {}
        """Anchors that the log contradicts, and how; kept until the node is started anew."""
        self.append_only: bool | None = None
        """Whether the database keeps the nodes from changing and removing anchors; None: not asked."""

    async def anchor(self) -> bool:
        """Note where the log stands; False where nothing was recorded since the last time.

        Raises:
          DatabaseError: it could not be noted. It is harmless to try again.
        """
        end = await trio.to_thread.run_sync(self._end)
        if end is None or (self.last is not None and end == (self.last.seq, self.last.hash)):
            return False
        try:
            if await self._look(*end):
                # What was found is on record by now, and belongs to what is anchored.
                end = await trio.to_thread.run_sync(self._end) or end
            seq, hash = end
            anchor = AuditCheckpoint(self._node_id, seq, hash, self._now())
            await self._table.add(anchor)
        except DatabaseError:
            _ANCHORS.inc("failed")
            raise
        self.last = anchor
        _ANCHORS.inc("anchored")
        await self._tidy()
        return True

    def statistics(self) -> dict[str, Any]:
        last = self.last
        return {
            "last_seq": None if last is None else last.seq,
            "last_time": None if last is None else last.when,
            "append_only": self.append_only,
            "conflicts": [
                {"seq": anchor.seq, "recorded": anchor.when, "why": why}
                for anchor, why in self.misfits.items()
            ],
        }

    def _end(self) -> tuple[int, str] | None:
        """Number and hash of the last record, which is on the disk; None: there is none. Blocks.

        The head's, since the command line writes to the log too."""
        try:
            head = self._audit.head.read()
        except (OSError, ValueError):
            head = None
        if head is not None:
            return (head.seq, head.hash) if head.seq else None
        status = self._audit.status()
        return (status["last_seq"], status["last_hash"]) if status["last_seq"] else None

    async def _look(self, seq: int, hash: str) -> bool:
        """Hold the log, which ends with the record *seq*, against the newest anchors, this process's own
        included; whether there was anything new to report."""
        reported = False
        for anchor in await self._table.around(self._node_id, seq):
            if anchor in self.misfits or len(self.misfits) >= MISFIT_LIMIT:
                continue
            why = await self._contradiction(anchor, seq, hash)
            if why:
                await self._report(anchor, why)
                reported = True
        return reported

    async def _contradiction(self, anchor: AuditCheckpoint, seq: int, hash: str) -> str:
        """How the log contradicts *anchor*; empty where it does not."""
        if anchor.seq > seq:
            return f"the log ends with record {seq}: its end was cut off, or an older copy put back"
        found: str | None = hash
        if anchor.seq != seq:
            try:
                found = await trio.to_thread.run_sync(
                    stored_hash, self._audit.directory, anchor.seq
                )
            except OSError as exc:
                _LOG.warning("The audit log cannot be held against its anchors: %s", exc)
                return ""
        # None: nothing can be said. Files that go because they are old take their anchors' records along,
        # and a verification says from where on it verified.
        if found is None or found == anchor.hash:
            return ""
        if not found:
            return "the log has no such record, or a damaged one"
        return f"the log has the hash {found} there: this record, or one before it, was made anew"

    async def _report(self, anchor: AuditCheckpoint, why: str) -> None:
        self.misfits[anchor] = why
        _MISFITS.inc()
        _LOG.error(
            "The audit log does not fit what was anchored: record %d, anchored at %s with the hash %s; "
            "%s. If nobody put back an older data directory, somebody rewrote the log, or wrote to the "
            "table audit_anchor. Run `novacron audit verify --anchors`, and see the runbook audit-broken.",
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
            _LOG.error("That is not in the audit log: %s", exc)

    async def _tidy(self) -> None:
        try:
            self.append_only = not await self._table.may_change()
            if not self.append_only:
                await self._table.thin(self._node_id)
        except DatabaseError as exc:
            # What matters is noted; the next anchor tries again.
            _LOG.debug("old anchors of the audit log stay: %s", exc)
