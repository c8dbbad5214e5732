"""Operations on tasks, and the feed of what changes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration import requests


class Tasks(Group):
    orchestrated = True

    @operation("task.list", "GET /tasks", action="task.read", answer="TaskList")
    async def all(self, caller: Caller, request: requests.ListTasks) -> JsonObject:
        """Tasks under way and the last that ended, newest first."""
        return {"tasks": list(self._orchestration.tasks.list(request.state))}

    @operation("task.read", "GET /tasks/{task}", answer="Task", lasts="wait")
    async def watch(self, caller: Caller, request: requests.WatchTask) -> JsonObject:
        """One task. With `wait`, the answer is held until the task's `version` is above the one given,
        or it has ended."""
        return await self._orchestration.tasks.watch(request.task, request.version, request.wait)

    @operation("task.cancel", "POST /tasks/{task}/cancel", answer="Task")
    async def cancel(self, caller: Caller, request: requests.OfTask) -> JsonObject:
        """End a task, and take back what it made."""
        return await self._orchestration.tasks.cancel(request.task)

    @operation("event.list", "GET /events", action="vm.read", answer="EventList", lasts="wait")
    async def events(self, caller: Caller, request: requests.ReadEvents) -> JsonObject:
        """What changed after a number: ask again with `next` as `after`. With `wait`, the answer is held
        until there is something. `lost` says that the node no longer has all that came since.
        With `kind=task` and a task's id as `name`, it follows that task on whichever node it runs."""
        # Here: no boot needs it.
        from novacron.api.task_events import TaskEvents

        if task := await TaskEvents.find(self._orchestration, caller, request):
            return await task.read(request.after, request.wait)
        return await self._orchestration.events.read(
            request.after, request.wait, request.kind, request.name
        )
