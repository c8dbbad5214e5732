"""Batches concurrent commits and applies each at most once.

A committing task sends a batch: its own commit plus any queued ones that touch different keys. If
it gives up, another task resumes the same batch under the same ticket.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

import trio

from novacron.cluster.state.engine import NEVER, Commit, Engine, Outcome, Ticket
from novacron.cluster.state.errors import StateAwayError, StateError, StateUnknownError
from novacron.cluster.state.store import LARGEST_COMMIT, MOST_CHANGES, Put, Revision
from novacron.cluster.state.ways import LOOK, Tries, Ways
from novacron.observe import Counter

_COMMITS: Final = Counter(
    "novacron_state_commits_total",
    "Commits to the cluster state, by outcome.",
    ("outcome",),
)
LANES: Final = 2
"""More would make batches smaller and cost more in total."""


class _Waiting:
    """A queued commit and its result."""

    __slots__ = ("commit", "failure", "group", "keys", "made", "size")

    def __init__(self, commit: Commit) -> None:
        self.commit = commit
        self.keys = {item.key for item in (*commit.expected, *commit.changes)}
        self.size = sum(
            len(change.key) + len(change.value) if isinstance(change, Put) else len(change.key)
            for change in commit.changes
        )
        self.group: _Group | None = None
        self.made: Revision | None = None
        self.failure: StateError | None = None


class _Group:
    """Commits that are sent together, and resent unchanged until there is a response."""

    __slots__ = ("left", "members", "over", "request", "tries")

    def __init__(self, members: Sequence[_Waiting]) -> None:
        self.members = members
        for waiting in members:
            waiting.group = self
        self.left = 0
        """Number of members whose callers have stopped waiting."""
        self.request = os.urandom(8).hex()
        self.tries = Tries()
        self.over = False


class _Lane:
    __slots__ = ("driven", "group", "seen", "writer")

    def __init__(self, writer: str) -> None:
        self.writer = writer
        self.seen = NEVER
        self.group: _Group | None = None
        self.driven = False


class Commits:
    """Batches commits to the cluster state.

    Args:
      name: Identifies this client's writes, so it must be unique.
    """

    def __init__(self, name: str, ways: Ways) -> None:
        self._ways = ways
        self._lanes = [_Lane(f"{name}/{number}") for number in range(LANES)]
        self._queue: list[_Waiting] = []
        self._news = trio.lowlevel.ParkingLot()

    async def make(self, commit: Commit, give_up: float, what: str) -> Revision | None:
        """Apply *commit* as part of a batch and return its revision, or None on a conflict."""
        waiting = _Waiting(commit)
        self._queue.append(waiting)
        try:
            with trio.CancelScope(deadline=give_up):
                while waiting.group is None or not waiting.group.over:
                    lane = self._free_lane(waiting)
                    if lane is None:
                        await self._news.park()
                    else:
                        await self._drive(lane, give_up, what)
        finally:
            self._leave(waiting)
        group = waiting.group
        if waiting.failure is not None:
            _COMMITS.inc("failed")
            raise _again(waiting.failure)
        if group is not None and group.over:
            _COMMITS.inc("refused" if waiting.made is None else "made")
            return waiting.made
        if group is not None and group.tries.doubt:
            _COMMITS.inc("unknown")
            raise StateUnknownError(what, why=group.tries.why, remedy=LOOK)
        _COMMITS.inc("away")
        why = (
            group.tries.why
            if group is not None
            else "earlier commits are still awaiting a response"
        )
        raise StateAwayError(what, why=why, remedy=LOOK)

    def _free_lane(self, waiting: _Waiting) -> _Lane | None:
        """Return an idle lane that holds this commit's batch, or can take a new one."""
        free = [lane for lane in self._lanes if not lane.driven]
        if waiting.group is not None:
            return next((lane for lane in free if lane.group is waiting.group), None)
        return next((lane for lane in free if lane.group is None), None)

    def _leave(self, waiting: _Waiting) -> None:
        if waiting.group is None:
            self._queue.remove(waiting)
            return
        waiting.group.left += 1
        for lane in self._lanes:
            group = lane.group
            if group is not None and not lane.driven and group.left == len(group.members):
                # Abandoned. The next ticket detects any request still in flight.
                lane.group = None
                self._news.unpark_all()

    async def _drive(self, lane: _Lane, give_up: float, what: str) -> None:
        """Send the lane's batch, first forming one from the queue if necessary."""
        lane.driven = True
        try:
            if lane.group is None:
                # Tasks that finished together tend to commit again together; let them all queue.
                await trio.lowlevel.checkpoint()
                if not self._queue:
                    return
                lane.group = _Group(self._gather())
            group = lane.group
            try:
                await self._make(lane, group, give_up, what)
            except StateAwayError:
                # This task's deadline has passed; the others have their own.
                return
            except StateError as exc:
                for waiting in group.members:
                    waiting.failure = exc
                group.over = True
        finally:
            lane.driven = False
            if lane.group is not None and lane.group.over:
                lane.group = None
            self._news.unpark_all()

    async def _make(self, lane: _Lane, group: _Group, give_up: float, what: str) -> None:
        commits = tuple(waiting.commit for waiting in group.members)
        while True:
            ticket = Ticket(lane.writer, group.request, lane.seen)

            async def apply(engine: Engine, ticket: Ticket = ticket) -> Outcome:
                return await engine.apply(ticket, commits)

            outcome = await self._ways.ask(apply, give_up, what, group.tries)
            before, lane.seen = lane.seen, outcome.revision
            if outcome.made is not None:
                for waiting, made in zip(group.members, outcome.made, strict=True):
                    waiting.made = outcome.revision if made else None
                group.over = True
                return
            if group.tries.doubt and before != NEVER and before.epoch != lane.seen.epoch:
                raise StateUnknownError(
                    what,
                    why="the cluster state was migrated or restored before a response arrived",
                    remedy="check the current value before retrying",
                )

    def _gather(self) -> list[_Waiting]:
        """Dequeue the oldest commit and the others that can be batched with it."""
        found: list[_Waiting] = []
        keys: set[str] = set()
        count = size = 0
        for waiting in list(self._queue):
            count += max(len(waiting.commit.changes), len(waiting.commit.expected)) + 2
            size += waiting.size
            if found and (count > MOST_CHANGES or size > LARGEST_COMMIT):
                break
            if keys.isdisjoint(waiting.keys):
                found.append(waiting)
            # A skipped commit stays ahead of later ones on the same keys.
            keys |= waiting.keys
        for waiting in found:
            self._queue.remove(waiting)
        return found


def _again(error: StateError) -> StateError:
    """Copy an error, so that each task raises it with its own traceback."""
    return type(error)(error.what, why=error.why, remedy=error.remedy, key=error.key)
