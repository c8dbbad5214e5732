"""Persistent rate samples of this node's saturated links, for charts and training."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from novacron.database.sqlite.host_file import HostFile
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

MAX_ROWS: Final = 200_000
"""For all links together, about 25 MB; the oldest rows are deleted first."""


class Point(Record):
    """One second in which a link was saturated; rates are in bytes per second."""

    at: int  # seconds since the epoch
    rate_bps: float
    low_bps: float | None
    """The band predicted one second earlier."""
    high_bps: float | None

    def view(self) -> responses.LinkSample:
        return {
            "at": self.at,
            "rate_bps": self.rate_bps,
            "low_bps": self.low_bps,
            "high_bps": self.high_bps,
        }


class History(HostFile):
    VERSION: ClassVar[int] = 1
    SCHEMA: ClassVar[str] = """
BEGIN;
CREATE TABLE sample (
    number INTEGER PRIMARY KEY, peer TEXT NOT NULL, at INTEGER NOT NULL,
    rate REAL NOT NULL, low REAL, high REAL, UNIQUE (peer, at)
);
PRAGMA user_version = 1;
COMMIT;
"""
    HOLDS: ClassVar[str] = "the link bandwidth history"
    LOST: ClassVar[str] = "link bandwidth is measured again"

    async def add(self, points: Sequence[tuple[str, Point]]) -> None:
        """Store rate samples and delete the oldest beyond the limit; raises DatabaseError."""

        def insert_and_prune_samples(raw: sqlite3.Connection) -> None:
            raw.executemany(
                "INSERT OR IGNORE INTO sample (peer, at, rate, low, high) VALUES (?, ?, ?, ?, ?)",
                [(peer, *point) for peer, point in points],
            )
            raw.execute(
                "DELETE FROM sample WHERE number <= (SELECT max(number) FROM sample) - ?",
                (MAX_ROWS,),
            )

        await self._change(insert_and_prune_samples)

    async def latest(self, count: int = MAX_ROWS) -> dict[str, list[Point]]:
        """Return each peer's last *count* samples, oldest first; raises DatabaseError."""
        query = "SELECT at, rate, low, high FROM sample WHERE peer = ? ORDER BY at DESC LIMIT ?"

        def select_latest_samples(raw: sqlite3.Connection) -> dict[str, list[Point]]:
            return {
                peer: [Point(*row) for row in raw.execute(query, (peer, count))][::-1]
                for (peer,) in raw.execute("SELECT DISTINCT peer FROM sample").fetchall()
            }

        return await self._call(select_latest_samples)
