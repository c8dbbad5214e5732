"""The numbered feed of changes on this node: whoever knows a number can ask for what came after it."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Mapping
from itertools import islice
from typing import Any

import trio

from novacron.component import JsonObject
from novacron.record import Record

KEPT = 2048
"""Events that a late reader can still get; past it it is told that some are lost."""


class Event(Record):
    number: int
    time: float
    kind: str
    """vm, image, task or node."""
    subject: str
    """The id of what changed."""
    name: str
    data: Mapping[str, Any]


class Events:
    """A bounded feed. Numbers begin at the time of the node's start, so that they never repeat: a
    reader from before a restart learns that it lost some."""

    def __init__(self) -> None:
        self._kept: deque[Event] = deque(maxlen=KEPT)
        self._first = self._next = int(time.time() * 1000)
        self._changed = trio.Event()

    @property
    def number(self) -> int:
        """The number of the next event: as long as it is the same, nothing has changed."""
        return self._next

    def publish(self, kind: str, subject: str, name: str, **data: Any) -> None:
        self._kept.append(Event(self._next, time.time(), kind, subject, name, data))
        self._next += 1
        self._changed.set()
        self._changed = trio.Event()

    async def read(
        self,
        after: int | None = None,
        wait: float = 0.0,
        kind: str | None = None,
        name: str | None = None,
    ) -> JsonObject:
        """Events past the number *after*; None: only what is yet to come; 0: all of this run. Waits up to
        *wait* seconds for the first, unless the reader has missed some."""
        position = self._next - 1 if after is None else after
        with trio.move_on_after(wait):
            while not (self.since(position, kind, name) or self.missed(position)):
                await self._changed.wait()
        return {
            "events": [event._asdict() for event in self.since(position, kind, name)],
            "next": self._next - 1,
            "lost": self.missed(position),
        }

    async def wait_past(self, position: int) -> None:
        """Return once there is an event past the number *position*."""
        while self._next - 1 <= position:
            await self._changed.wait()

    def lost(self, position: int) -> bool:
        """Whether some that came after *position* are gone, or it is no number of this run."""
        return not 0 <= self._next - 1 - position <= len(self._kept)

    def missed(self, after: int) -> bool:
        """As :meth:`lost`, for a client of the API: its 0 means the start of this run."""
        return self.lost(after or self._first - 1)

    def subjects_since(self, position: int, kind: str) -> set[str] | None:
        """The ids of what has changed past *position*; None: some events are lost."""
        if self.lost(position):
            return None
        return {event.subject for event in self.since(position, kind, None)}

    def since(self, position: int, kind: str | None, name: str | None) -> list[Event]:
        """Those past *position*, oldest first.

        Args:
          kind: Only of these, with commas between.
          name: Only about what has this name or id.
        """
        newest = islice(reversed(self._kept), max(0, self._next - 1 - position))
        return [
            event
            for event in newest
            if (kind is None or event.kind in kind.split(","))
            and (name is None or name.lower() in (event.name.lower(), event.subject))
        ][::-1]
