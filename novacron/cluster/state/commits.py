"""Batches concurrent commits and applies each at most once.

A committing task sends a batch: the oldest queued commit plus any that touch different keys, which
need not include its own. If it gives up, another task resumes the same batch under the same ticket.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

import trio

from novacron.cluster.state.endpoints import STATUS_REMEDY, Attempts, Endpoints
from novacron.cluster.state.engine import ZERO_REVISION, Commit, Outcome, StateEngine, Ticket
from novacron.cluster.state.errors import StateError, StateUnavailableError, StateUnknownError
from novacron.cluster.state.store import MAX_CHANGES, MAX_COMMIT_BYTES, Put, Revision
from novacron.observe import Counter

_COMMITS: Final = Counter(
    "novacron_state_commits_total", "Commits to the cluster state, by outcome.", ("outcome",)
)
MAX_BATCHES_IN_FLIGHT: Final = 2
"""More would make batches smaller and cost more in total."""


class _PendingCommit:
    __slots__ = ("commit", "failure", "group", "keys", "made", "size")

    def __init__(self, commit: Commit) -> None:
        self.commit = commit
        self.keys = {item.key for item in (*commit.expected, *commit.changes)}
        self.size = sum(
            len(change.key) + len(change.value) if isinstance(change, Put) else len(change.key)
            for change in commit.changes
        )
        self.group: _Batch | None = None
        self.made: Revision | None = None
        self.failure: StateError | None = None


class _Batch:
    """Commits that are sent together, and resent unchanged until there is a response."""

    __slots__ = ("left", "members", "over", "request", "tries")

    def __init__(self, members: Sequence[_PendingCommit]) -> None:
        self.members = members
        for pending in members:
            pending.group = self
        self.left = 0
        """Number of members whose callers have stopped waiting."""
        self.request = os.urandom(8).hex()
        self.tries = Attempts()
        self.over = False


class _Lane:
    __slots__ = ("driven", "group", "seen", "writer")

    def __init__(self, writer: str) -> None:
        self.writer = writer
        self.seen = ZERO_REVISION
        self.group: _Batch | None = None
        self.driven = False


class CommitBatcher:
    """Batches commits to the cluster state; *name* identifies this writer and must be unique."""

    def __init__(self, name: str, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._lanes = [_Lane(f"{name}/{number}") for number in range(MAX_BATCHES_IN_FLIGHT)]
        self._queue: list[_PendingCommit] = []
        self._waiters = trio.lowlevel.ParkingLot()

    async def submit(self, commit: Commit, deadline: float, what: str) -> Revision | None:
        """Apply *commit* as part of a batch and return its revision, or None on a conflict."""
        pending = _PendingCommit(commit)
        self._queue.append(pending)
        try:
            with trio.CancelScope(deadline=deadline):
                while pending.group is None or not pending.group.over:
                    lane = self._free_lane(pending)
                    if lane is None:
                        await self._waiters.park()
                    else:
                        await self._run_lane(lane, deadline, what)
        finally:
            self._withdraw_pending_commit(pending)
        group = pending.group
        if pending.failure is not None:
            _COMMITS.inc("failed")
            raise _copy_error(pending.failure)
        if group is not None and group.over:
            _COMMITS.inc("refused" if pending.made is None else "made")
            return pending.made
        # Other tasks go on sending a batch that is still in its lane, and it may be on its way now.
        is_sent = any(lane.group is group for lane in self._lanes)
        if group is not None and (group.tries.doubt or is_sent):
            _COMMITS.inc("unknown")
            raise StateUnknownError(what, why=group.tries.why, remedy=STATUS_REMEDY)
        _COMMITS.inc("away")
        why = (
            group.tries.why
            if group is not None
            else "earlier commits are still awaiting a response"
        )
        raise StateUnavailableError(what, why=why, remedy=STATUS_REMEDY)

    def _free_lane(self, pending: _PendingCommit) -> _Lane | None:
        """Return an idle lane that holds this commit's batch, or can take a new one."""
        free = [lane for lane in self._lanes if not lane.driven]
        if pending.group is not None:
            return next((lane for lane in free if lane.group is pending.group), None)
        return next((lane for lane in free if lane.group is None), None)

    def _withdraw_pending_commit(self, pending: _PendingCommit) -> None:
        if pending.group is None:
            self._queue.remove(pending)
        else:
            pending.group.left += 1
        # In any lane: this task may have been the last to send a batch that lacks its own commit.
        for lane in self._lanes:
            group = lane.group
            if group is not None and not lane.driven and group.left == len(group.members):
                # Abandoned. The next ticket detects any request still in flight.
                lane.group = None
                self._waiters.unpark_all()

    async def _run_lane(self, lane: _Lane, deadline: float, what: str) -> None:
        """Send the lane's batch, first forming one from the queue if necessary."""
        lane.driven = True
        try:
            if lane.group is None:
                # Tasks that finished together tend to commit again together; let them all queue.
                await trio.lowlevel.checkpoint()
                if not self._queue:
                    return
                lane.group = _Batch(self._take_batch())
            group = lane.group
            try:
                await self._send_batch(lane, group, deadline, what)
            except StateUnavailableError:
                # This task's deadline has passed; the others have their own.
                return
            except StateError as exc:
                for pending in group.members:
                    pending.failure = exc
                group.over = True
        finally:
            lane.driven = False
            if lane.group is not None and lane.group.over:
                lane.group = None
            self._waiters.unpark_all()

    async def _send_batch(self, lane: _Lane, group: _Batch, deadline: float, what: str) -> None:
        commits = tuple(pending.commit for pending in group.members)
        while True:
            ticket = Ticket(lane.writer, group.request, lane.seen)

            async def apply_batch_on_engine(
                engine: StateEngine, ticket: Ticket = ticket
            ) -> Outcome:
                """Send the batched cluster state commits to one backend, such as etcd."""
                return await engine.apply(ticket, commits)

            outcome = await self._endpoints.call_with_retry(
                apply_batch_on_engine, deadline, what, group.tries
            )
            before, lane.seen = lane.seen, outcome.revision
            if outcome.made is not None:
                for pending, made in zip(group.members, outcome.made, strict=True):
                    pending.made = outcome.revision if made else None
                group.over = True
                return
            if group.tries.doubt and before != ZERO_REVISION and before.epoch != lane.seen.epoch:
                raise StateUnknownError(
                    what,
                    why="the cluster state was migrated or restored before a response arrived",
                    remedy="check the current value before retrying",
                )

    def _take_batch(self) -> list[_PendingCommit]:
        """Dequeue the oldest commit and the others that can be batched with it."""
        found: list[_PendingCommit] = []
        keys: set[str] = set()
        count = size = 0
        for pending in list(self._queue):
            count += max(len(pending.commit.changes), len(pending.commit.expected)) + 2
            size += pending.size
            if found and (count > MAX_CHANGES or size > MAX_COMMIT_BYTES):
                break
            if keys.isdisjoint(pending.keys):
                found.append(pending)
            # A skipped commit stays ahead of later ones on the same keys.
            keys |= pending.keys
        for pending in found:
            self._queue.remove(pending)
        return found


def _copy_error(error: StateError) -> StateError:
    """Copy an error, so that each task raises it with its own traceback."""
    return type(error)(error.what, why=error.why, remedy=error.remedy, key=error.key)
