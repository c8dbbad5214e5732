"""The ``anchoring`` component: checkpoints the audit log periodically and at shutdown.

A checkpoint (anchor) is the sequence number and hash of the last audit record, stored in the shared
database, where root on this host cannot undo it. Checkpoints are not signed, since root has the
signing key. Nor do peers store them: nothing protects a peer's file from that peer's root.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Final

import trio

from novacron.component import (
    HEALTHY,
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    ObservableComponent,
    Phase,
)
from novacron.config.schema import DatabaseSettings, SecuritySettings
from novacron.database import Database
from novacron.environment import Identity
from novacron.errors import DatabaseError
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.cluster.anchoring.checkpoints import AuditCheckpointWriter

logger = logging.getLogger("novacron.anchoring")

INITIAL_DELAY_SECONDS: Final = 10.0
"""Keeps the first checkpoint out of the boot."""
RETRY_SECONDS: Final = 30.0
MAX_MISSED_INTERVALS: Final = 3
"""Failed intervals before health degrades; enough to ride out a database restart."""
SHUTDOWN_TIMEOUT_SECONDS: Final = 2.0


class AuditCheckpointer(ObservableComponent):
    """Checkpoints the audit log periodically, if the nodes share a database."""

    name: ClassVar[str] = "anchoring"
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.WARNING

    def __init__(
        self,
        security: Security,
        database: Database,
        identity: Identity,
        settings: SecuritySettings,
        database_settings: DatabaseSettings,
    ) -> None:
        self._security = security
        self._database = database
        self._identity = identity
        self._interval = settings.audit_anchor_seconds
        self._shared = database_settings.engine == "postgresql"
        self._anchors: AuditCheckpointWriter | None = None
        self._running = False
        self._scope = trio.CancelScope()
        self._failure = ""
        self._last_success = 0.0

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start the periodic audit log checkpoints if the database is shared."""
        if not self._shared:
            return
        self._scope = trio.CancelScope()
        self._last_success = trio.current_time()
        self._running = True
        nursery.start_soon(self._checkpoint_periodically)

    def _load_checkpoints(self) -> AuditCheckpointWriter:
        """Return the checkpoint writer, which keeps its conflicts across restarts. Blocks."""
        if self._anchors is None:
            from novacron.cluster.anchoring.checkpoints import AuditCheckpointWriter

            self._anchors = AuditCheckpointWriter(
                self._database,
                self._security.audit,
                str(self._identity.node_id),
                now=self._security.now,
            )
        return self._anchors

    async def _checkpoint_periodically(self) -> None:
        with self._scope:
            await trio.sleep(min(INITIAL_DELAY_SECONDS, self._interval))
            while True:
                await self._write_audit_checkpoint()
                await trio.sleep(
                    min(RETRY_SECONDS, self._interval) if self._failure else self._interval
                )

    async def _write_audit_checkpoint(self) -> None:
        anchors = await trio.to_thread.run_sync(self._load_checkpoints)
        try:
            await anchors.add_checkpoint()
        except DatabaseError as exc:
            if not self._failure:
                logger.warning("cannot anchor the audit log in the database, will retry: %s", exc)
            self._failure = str(exc)
        else:
            if self._failure:
                logger.info("audit log anchoring has recovered")
            self._failure = ""
            self._last_success = trio.current_time()

    async def shutdown(self) -> None:
        """Stop the periodic checkpoints and write a final one."""
        self._scope.cancel()
        running, self._running = self._running, False
        if running:
            with trio.move_on_after(SHUTDOWN_TIMEOUT_SECONDS):
                await self._write_audit_checkpoint()

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report degraded if the audit log contradicts a checkpoint or checkpoints keep failing."""
        conflicts = {} if self._anchors is None else self._anchors.conflicts
        if conflicts:
            anchor, why = next(iter(conflicts.items()))
            return Health(
                HealthState.DEGRADED,
                f"the audit log does not match its anchor for record {anchor.seq}, created at {anchor.when}: {why}; see the runbook audit-broken",
                {"conflicts": len(conflicts)},
            )
        since = trio.current_time() - self._last_success
        if self._failure and since > MAX_MISSED_INTERVALS * self._interval:
            return Health(
                HealthState.DEGRADED,
                f"the audit log has not been anchored for {since:.0f} seconds: {self._failure}",
            )
        return HEALTHY

    def statistics(self) -> Mapping[str, Any]:
        """Return the latest audit checkpoint, any conflicts and the last failure."""
        found = {} if self._anchors is None else self._anchors.statistics()
        return {"anchored": self._shared, **found, "failure": self._failure or None}
