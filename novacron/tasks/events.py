"""The numbered feed of events on this node; a reader asks for the events after a number."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any

import trio

from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.resources import for_event
from novacron.tasks.wording import event_words

if TYPE_CHECKING:
    from novacron import responses
    from novacron.tasks.record import Task

MAX_EVENTS = 2048

Shows = Callable[[str, str, Mapping[str, object], float], bool] | None
"""Chooses a reader's events by their kind, name, data and time; None takes all."""


class Event(Record):
    number: int
    time: float
    kind: responses.EventKind
    subject: str  # the id of what changed
    name: str
    data: dict[str, Any]
    resource: responses.TaskResource | None = None  # of a task
    words: responses.TaskWords | None = None  # of a task
    is_repeat: bool = False
    """Whether a task has only progressed, which is no news to a reader who does not follow it."""

    def view(self) -> responses.EventView:
        shown: responses.EventView = {
            "number": self.number,
            "time": self.time,
            "kind": self.kind,
            "subject": self.subject,
            "name": self.name,
            "data": self.data,
        }
        if self.kind == "task":
            shown["resource"] = self.resource
        if self.words:
            shown["task"] = self.words
        return shown


class Events:
    """A bounded event feed. Numbering starts from the clock, so readers can detect a restart."""

    def __init__(self) -> None:
        self._buffer: deque[Event] = deque(maxlen=MAX_EVENTS)
        self._first = self._next = int(clock.wall() * 1000)
        self._changed = trio.Event()

    @property
    def number(self) -> int:
        """The number of the next event; it changes whenever anything is published."""
        return self._next

    def publish(self, kind: responses.EventKind, subject: str, name: str, **data: Any) -> None:
        """Append an event about a VM, image or node to the feed, and wake its readers."""
        self._append(Event(self._next, clock.wall(), kind, subject, name, data))

    def publish_task(self, task: Task, node: str = "", *, is_repeat: bool = False) -> None:
        """Append an event with the present state of *task*, which runs on *node*."""
        data = {"task": task.kind, "state": task.state}
        resource = for_event(task.resource(), task.subject)
        words = event_words(task.kind, task.subject, node, task.state, task.result)
        number, now = self._next, clock.wall()
        self._append(
            Event(number, now, "task", task.id, task.subject, data, resource, words, is_repeat)
        )

    def _append(self, event: Event) -> None:
        self._buffer.append(event)
        self._next += 1
        self._changed.set()
        self._changed = trio.Event()

    async def read(
        self,
        after: int | None = None,
        wait: float = 0.0,
        kind: str | None = None,
        name: str | None = None,
        shows: Shows = None,
    ) -> responses.EventList:
        """Return the events after number *after*, waiting up to *wait* seconds for the first.

        None means only future events, and 0 all since the node started. No wait if any were lost.
        """
        position = self._next - 1 if after is None else after
        with trio.move_on_after(wait):
            while not (self.since(position, kind, name, shows) or self.missed(position)):
                await self._changed.wait()
        return {
            "events": [event.view() for event in self.since(position, kind, name, shows)],
            "next": self._next - 1,
            "lost": self.missed(position),
        }

    async def wait_after(self, position: int) -> None:
        """Wait until there is an event after number *position*."""
        while self._next - 1 <= position:
            await self._changed.wait()

    def lost(self, position: int) -> bool:
        """Return whether events after *position* were dropped, or it is from another run."""
        return not 0 <= self._next - 1 - position <= len(self._buffer)

    def missed(self, after: int) -> bool:
        """Return whether an API client has missed events; 0 means the start of this run."""
        return self.lost(after or self._first - 1)

    def subjects_since(self, position: int, kind: str) -> set[str] | None:
        """Return the ids of what changed after *position*, or None if events were lost."""
        if self.lost(position):
            return None
        return {event.subject for event in self.since(position, kind, None)}

    def since(
        self,
        position: int,
        kind: str | None,
        name: str | None,
        shows: Shows = None,
        *,
        with_repeats: bool = False,
    ) -> list[Event]:
        """Return the events after *position*, filtered by comma-separated kinds and name or id.

        A task has one event for each state, unless *name* is its id or *with_repeats* is set.
        """
        newest = islice(reversed(self._buffer), max(0, self._next - 1 - position))
        return [
            event
            for event in newest
            if (kind is None or event.kind in kind.split(","))
            and (name is None or name.lower() in (event.name.lower(), event.subject))
            and (with_repeats or not event.is_repeat or (name or "").lower() == event.subject)
            and (shows is None or shows(event.kind, event.name, event.data, event.time))
        ][::-1]
