"""Decides when a drain begins its next migration beside those that are running.

Several migrations overlap their fixed steps, such as QEMU's start, and fill a link that one cannot.
On a full link they would only slow each other down, and busy guests would be throttled.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

import trio

SHORT_SECONDS: Final = 1.0
"""A migration whose memory needs the link for no longer than this holds back no other."""
ASSUMED_BYTES_PER_SECOND: Final = 1.25e9
"""10 Gbit/s, for a link that has never been full."""
OBSERVE_SECONDS: Final = 2.5
"""How long a migration sends until a whole sample of its link shows whether that is full."""
POLL_SECONDS: Final = 0.25


@dataclass(eq=False)
class PacedMigration:
    node: str
    node_cpus: float
    link_seconds: float
    """How long the guest's memory needs the link."""
    images: Collection[str] = ()
    """The SHA-256 of those that the destination lacks."""
    is_sending: Callable[[], bool] = lambda: False
    overlapped: bool = field(default=False, init=False)
    """Whether another migration of the drain ran since this one was placed."""
    sending_since: float = field(default=math.inf, init=False)


class DrainPace:
    """At most *limit* migrations run at once. *is_link_full* takes the id of a node."""

    def __init__(self, limit: int, is_link_full: Callable[[str], bool]) -> None:
        self._limit = limit
        self._is_link_full = is_link_full
        self.running: list[PacedMigration] = []
        self._brought: set[tuple[str, str]] = set()
        self._ended = trio.Event()

    async def wait_for_room(self) -> None:
        """Wait until this host and its links allow one more migration."""
        await self._wait_until(self._has_room)

    async def wait_until_idle(self) -> None:
        await self._wait_until(lambda: False)

    async def begin(self, migration: PacedMigration) -> None:
        """Wait until the destination allows *migration* too, and count it as running."""
        await self._wait_until(lambda: self._has_room() and self._destination_allows(migration))
        self.running.append(migration)
        if len(self.running) > 1:
            for one in self.running:
                one.overlapped = True

    def end(self, migration: PacedMigration, *, arrived: bool) -> None:
        self.running.remove(migration)
        if arrived:
            self._brought.update((migration.node, image) for image in migration.images)
        self._ended.set()
        self._ended = trio.Event()

    async def _wait_until(self, allowed: Callable[[], bool]) -> None:
        while self.running and not allowed():
            with trio.move_on_after(POLL_SECONDS):
                await self._ended.wait()

    def _has_room(self) -> bool:
        now = trio.current_time()
        for one in self.running:
            if one.is_sending():
                one.sending_since = min(one.sending_since, now)
        # All links count, since they mostly share this host's NIC.
        return len(self.running) < self._limit and not any(
            self._is_link_full(one.node)
            or (one.link_seconds > SHORT_SECONDS and now < one.sending_since + OBSERVE_SECONDS)
            for one in self.running
        )

    def _destination_allows(self, migration: PacedMigration) -> bool:
        beside = [one for one in self.running if one.node == migration.node]
        # Each migration would send an image again. And on an earlier release, arrivals can take
        # all the turns that the imports of their images need.
        return len(beside) < migration.node_cpus and not (
            self._brings_image(migration) and any(map(self._brings_image, beside))
        )

    def _brings_image(self, migration: PacedMigration) -> bool:
        return any((migration.node, image) not in self._brought for image in migration.images)
