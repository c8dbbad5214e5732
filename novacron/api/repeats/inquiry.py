"""Finds out what came of an attempt whose record has no response."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count, takewhile
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.operations.operation import Group
from novacron.api.repeats.attempt import Attempts, task_id
from novacron.errors import NovaCronError
from novacron.orchestration.nodes.calls import ATTEMPT, AttemptQuery, AttemptReport
from novacron.pacing.timeouts import hang_timeout
from novacron.tasks.record import Task

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.operation import Services
    from novacron.api.repeats.records import KeyRecord

TIMEOUT_SECONDS: Final = hang_timeout(3.0)


class Inquiry(Group):
    def __init__(self, services: Services, attempts: Attempts) -> None:
        super().__init__(services)
        self._attempts = attempts

    async def ask(self, record: KeyRecord) -> AttemptReport | None:
        """Return the report of the record's node, or None if that is unreachable."""
        query = AttemptQuery(
            attempt=record.attempt, tasks_since=record.begun_at if record.finds_task else None
        )
        if record.node == self._attempts.node:
            return self.report(query)
        if self.name_of(record.node) is None:
            return AttemptReport(state="unknown")  # It was removed from the cluster.
        peers = self._orchestration.context.peers
        with trio.move_on_after(TIMEOUT_SECONDS):
            try:
                return await ATTEMPT.call(peers, record.node, query)
            except NovaCronError:
                return None
        return None

    def name_of(self, node: str) -> str | None:
        others = self._orchestration.context.peers.all_nodes()
        return next((one.name for one in others if one.id == node), None)

    def report(self, query: AttemptQuery) -> AttemptReport:
        """Return what has become of an attempt on this node."""
        if query.attempt in self._attempts.running:
            return AttemptReport(state="running")
        if query.attempt in self._attempts.unchanged:
            return AttemptReport(state="unchanged")
        if query.tasks_since is None:
            return AttemptReport(state="unknown")
        tasks = self._host.tasks
        ids = list(takewhile(tasks.has, (task_id(query.attempt, number) for number in count())))
        if ids:
            task = tasks.matching(ids[-1])[0]
            return AttemptReport(
                state="queued", task=dict(_as_queued(task, tasks.view(task.id)["node"]))
            )
        keep = self._orchestration.context.settings.keep_tasks
        # One whose rollback is pending outlives newer ones.
        kept = {task.id for task in tasks.unfinished()}
        ended = [task for task in tasks.list("ended") if task["id"] not in kept]
        if tasks.unreadable or may_have_pruned(ended, keep, query.tasks_since):
            return AttemptReport(state="unknown")
        return AttemptReport(state="unchanged")


def may_have_pruned(ended: Sequence[responses.Task], keep: int, since: float) -> bool:
    """Return whether the history of tasks may have lost one that was created after *since*."""
    # The oldest goes first, so one that had ended by then would have gone before it.
    is_full = len(ended) >= keep - 1
    return is_full and not any((task["finished_at"] or since) < since for task in ended)


def _as_queued(task: Task, node: str) -> responses.Task:
    """Return *task* as the first response had it. Its result is for those who may read the task."""
    fields = ("id", "kind", "subject", "arguments", "holds", "caller", "requester", "created_at")
    return Task(**{name: getattr(task, name) for name in fields}).view(node=node)
