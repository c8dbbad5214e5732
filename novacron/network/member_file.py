"""Persists the member list, so that a restart depends on neither a seed nor a quorum."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import trio

from novacron.durable import write_durably
from novacron.network.members import MAX_INCARNATION, Members, is_valid_member_row
from novacron.pacing import clock

logger = logging.getLogger("novacron.network")

FORMAT_VERSION: Final = 1
SAVE_INTERVAL_SECONDS: Final = 1.0
"""The minimum between writes, since a starting cluster has many changes at once."""


class MemberFile:
    """The member list on disk, ignored if its cluster is not among *cluster_hashes*."""

    def __init__(
        self, path: Path, members: Members, cluster_hashes: Callable[[], Sequence[str]]
    ) -> None:
        self._path = path
        self._members = members
        self._cluster_hashes = cluster_hashes
        self._saved_version = members.version
        self._saving = trio.Lock()
        self._failure = ""

    async def load(self) -> None:
        """Load the saved members, ignoring a corrupt file, since peers have the same list."""
        if not self._path.exists():
            return
        try:
            stored = json.loads(await trio.to_thread.run_sync(self._path.read_bytes))
            if stored["cluster"] not in self._cluster_hashes():
                return
            since, rows = int(stored["since"]), stored["members"]
            age_seconds = max(0, int(clock.wall() - stored["saved_at"]))
            if not all(map(is_valid_member_row, rows)) or not 0 <= since <= MAX_INCARNATION:
                raise ValueError("invalid cluster member entry")
        except (OSError, ValueError, KeyError, TypeError, OverflowError) as exc:
            logger.warning("cannot read the cluster's members from %s: %r", self._path, exc)
            return
        # After a power cut the clock may be behind, and the peers would prefer the last run's address.
        self._members.bump_incarnation(since)
        for row in rows:
            self._members.merge_row(row | {"seen_seconds": row["seen_seconds"] + age_seconds})

    async def run(self) -> None:
        """Save the member list to disk whenever it changes, at most once a second."""
        while True:
            version = self._members.version
            await self._try_save()
            await trio.sleep(SAVE_INTERVAL_SECONDS if version else 0)
            await self._members.wait_changed(version)

    async def close(self) -> None:
        """Save the members' last-seen times, which are not worth a write while running."""
        if self._members.version:
            self._saved_version = -1
            await self._try_save()

    async def _try_save(self) -> None:
        """Save the members, logging a failure; the next change retries."""
        try:
            await self.save()
            self._failure = ""
        except OSError as exc:
            if exc.strerror != self._failure:
                logger.warning("cannot save the cluster's members in %s: %s", self._path, exc)
            self._failure = exc.strerror or ""

    async def save(self) -> None:
        """Durably write the current members, if they have changed. Raises OSError."""
        async with self._saving:
            version = self._members.version
            if version == self._saved_version:
                return
            stored: dict[str, Any] = {
                "format": FORMAT_VERSION,
                "cluster": self._cluster_hashes()[0],
                "saved_at": int(clock.wall()),
                "since": self._members.own.since,
                "members": self._members.rows(),
            }
            await trio.to_thread.run_sync(write_durably, self._path, json.dumps(stored).encode())
            self._saved_version = version
