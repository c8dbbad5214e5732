"""Operations on tasks, and the feed of what changes."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, Operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration import requests


class Tasks(Group):
    async def all(self, caller: Caller, request: requests.ListTasks) -> JsonObject:
        """Tasks under way and the last that ended, newest first."""
        return {"tasks": list(self._orchestration.tasks.list(request.state))}

    async def watch(self, caller: Caller, request: requests.WatchTask) -> JsonObject:
        """One task. With `wait`, the answer is held until the task's `version` is above the one given,
        or it has ended."""
        answer: JsonObject = await self._orchestration.tasks.watch(
            request.task, request.version, request.wait
        )
        return answer

    async def cancel(self, caller: Caller, request: requests.OfTask) -> JsonObject:
        """End a task, and take back what it made."""
        return await self._orchestration.tasks.cancel(request.task)

    async def events(self, caller: Caller, request: requests.ReadEvents) -> JsonObject:
        """What changed after a number: ask again with `next` as `after`. With `wait`, the answer is held
        until there is something. `lost` says that the node no longer has all that came since."""
        answer: JsonObject = await self._orchestration.events.read(
            request.after, request.wait, request.kind, request.name
        )
        return answer

    def table(self) -> tuple[Operation, ...]:
        row = partial(Operation, orchestrated=True)
        one = "/tasks/{task}"
        return (
            row("task.list", "task.read", "GET", "/tasks", self.all, "ListTasks", "TaskList"),
            row(
                "task.read", "task.read", "GET", one, self.watch, "WatchTask", "Task", lasts="wait"
            ),
            row(
                "task.cancel", "task.cancel", "POST", one + "/cancel", self.cancel, "OfTask", "Task"
            ),
            row(
                "event.list",
                "vm.read",
                "GET",
                "/events",
                self.events,
                "ReadEvents",
                "EventList",
                lasts="wait",
            ),
        )
