"""Synthesises the events of a task on another node, or for a position that predates a restart.

Events are numbered by the task's ``version``, so a client can resume on any node. Each has the
task's current state; a slow client skips intermediate states.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, cast

import trio

from novacron.api.typed_tasks import resource_in
from novacron.orchestration.frame.requests import FollowEvents, WatchTask
from novacron.orchestration.nodes.component import Nodes
from novacron.pacing import clock
from novacron.tasks.events import Event
from novacron.tasks.record import ENDED
from novacron.tasks.resources import for_event
from novacron.tasks.visibility import allows_task
from novacron.tasks.wording import event_words

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.component import Orchestration
    from novacron.orchestration.frame.peers import Node

_TASK_ID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class TaskEvents:
    """The events of one task, which runs on the node *owner*, or on this node if that is None."""

    def __init__(
        self, orchestration: Orchestration, caller: Caller, id: str, owner: Node | None
    ) -> None:
        self._orchestration = orchestration
        self._caller = caller
        self._id = id
        self._owner = owner
        self.ended = False

    @classmethod
    async def find(
        cls, orchestration: Orchestration, caller: Caller, request: FollowEvents
    ) -> TaskEvents | None:
        """Return the event source for the requested task, or None to use this node's feed.

        None if the caller named a node. Raises VmUnresponsiveError if a possible owner is down.
        """
        id, after = (request.name or "").lower(), request.after
        if request.kind != "task" or caller.here or not _TASK_ID.fullmatch(id):
            return None
        local = orchestration.host.tasks.matching(id)
        if not any(
            allows_task(caller.scope, one.kind, one.subject, one.created_at) for one in local
        ):
            nodes = await orchestration.feature(Nodes).use()
            owner = await nodes.forwarder.owner_of_task(id, caller.principal)
            return None if owner is None else cls(orchestration, caller, id, owner)
        feed = orchestration.host.events
        if after is not None and not feed.missed(after) and (after or feed.since(0, "task", id)):
            return None
        return cls(orchestration, caller, id, None)

    async def read(self, after: int | None, wait_seconds: float) -> responses.EventList:
        """Read like :meth:`Events.read`. Raises NovaCronError if the task's node is unreachable."""
        deadline = trio.current_time() + wait_seconds
        task = await self._wait_for_task_update(0, 0.0)
        # Any other number, such as a feed position, means the client lacks the current state.
        if task["version"] == after and wait_seconds:
            if task["state"] in ENDED:
                await trio.sleep_until(deadline)
            else:
                task = await self._wait_for_task_update(task["version"], wait_seconds)
        self.ended = task["state"] in ENDED
        data = {"task": task["kind"], "state": task["state"]}
        at = task["finished_at"] or clock.wall()
        resource = for_event(resource_in(task), task["subject"])
        node, subject = task["node"], task["subject"]
        words = event_words(task["kind"], subject, node, task["state"], task["result"])
        event = Event(task["version"], at, "task", self._id, subject, data, resource, words)
        events = [] if event.number == after else [event.view()]
        return {"events": events, "next": event.number, "lost": False}

    async def _wait_for_task_update(self, version: int, wait_seconds: float) -> responses.Task:
        if self._owner is None:
            return await self._orchestration.host.tasks.watch(self._id, version, wait_seconds)
        request = WatchTask(task=self._id, version=version, wait=wait_seconds)
        nodes = await self._orchestration.feature(Nodes).use()
        task = await nodes.forwarder.forward(
            self._owner, "task.read", request, self._caller.principal, extra_seconds=wait_seconds
        )
        return cast("responses.Task", task)
