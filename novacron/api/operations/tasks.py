"""Operations on tasks and events."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, members, operation
from novacron.tasks.visibility import event_filter

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.frame import requests


class Tasks(Group):
    orchestrated = True

    @operation("task.list", "GET /tasks", action="task.read")
    @members("state", shows="tasks")
    async def list_tasks(self, caller: Caller, request: requests.ListTasks) -> responses.TaskList:
        """List active and recently finished tasks, newest first."""
        return {"tasks": list(self._host.tasks.list(request.state))}

    @operation("task.read", "GET /tasks/{task}", lasts="wait")
    @members("task:task wait version", shows="task")
    async def watch(self, caller: Caller, request: requests.WatchTask) -> responses.Task:
        """Get one task. With `wait`, block until it ends or its `version` exceeds the given one."""
        return await self._host.tasks.watch(request.task, request.version, request.wait)

    @operation("task.cancel", "POST /tasks/{task}/cancel")
    @members("task:task", shows="task")
    async def cancel(self, caller: Caller, request: requests.OfTask) -> responses.Task:
        """Cancel a task and roll back its changes."""
        return await self._host.tasks.cancel(request.task)

    @operation("event.list", "GET /events", action="vm.read", lasts="wait")
    @members("name:event kind after wait", shows="events")
    async def list_events(
        self, caller: Caller, request: requests.ReadEvents
    ) -> responses.EventList:
        """List the events after a given number; pass `next` as `after` to continue. With `wait`,
        block until an event occurs. `lost` means that some were discarded. With `kind=task` and a
        task id as `name`, follow that task on whichever node it runs."""
        from novacron.api.operations.task_events import TaskEvents

        if task := await TaskEvents.find(self._orchestration, caller, request):
            return await task.read(request.after, request.wait)
        return await self._host.events.read(
            request.after, request.wait, request.kind, request.name, event_filter(caller.scope)
        )
