"""The metrics of both engines."""

from __future__ import annotations

from novacron.database.store import StoreStatistics
from novacron.errors import DatabaseError
from novacron.observe import Counter, Gauge, Histogram

STATEMENTS = Counter(
    "novacron_database_statements_total", "Statements run on the database.", ("kind",)
)
SECONDS = Histogram(
    "novacron_database_statement_seconds",
    "Statement duration, excluding the wait for a connection.",
    ("kind",),
)
ERRORS = Counter("novacron_database_errors_total", "Statements that failed.", ("code",))
WAITING = Gauge("novacron_database_waiting", "Calls waiting for a database connection.")


class StatementCounter:
    """Counts the statements of one store, for its statistics and for the metrics."""

    def __init__(self) -> None:
        self.counts = {"read": 0, "write": 0, "error": 0}

    def record_success(self, kind: str, seconds: float) -> None:
        """Count a successful SQL statement and add its duration to the metrics."""
        self.counts[kind] += 1
        STATEMENTS.inc(kind)
        SECONDS.observe(seconds, kind)

    def record_error(self, error: DatabaseError) -> None:
        self.counts["error"] += 1
        ERRORS.inc(error.code)

    def statistics(self, engine: str, waiting: int, connections: int) -> StoreStatistics:
        """Return the counts of reads, writes, errors, waiting calls and connections."""
        reads, writes, errors = self.counts.values()
        return StoreStatistics(engine, reads, writes, errors, waiting, connections)
