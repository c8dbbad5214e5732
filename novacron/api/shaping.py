"""What the node that has the client adds to a response: filters, pages and typed tasks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from novacron.api.list_selection import select
from novacron.api.typed_tasks import with_typed_tasks

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Operation, Response

WITH_TASKS: Final = frozenset(
    {"Task", "TaskStarted", "TaskList", "ClusterTasks", "EventList", "ClusterEvents"}
)
"""The responses that have tasks or their events."""


async def shaped(
    operation: Operation,
    caller: Caller,
    request: Any,
    perform: Callable[[Any], Awaitable[Response]],
) -> Response:
    """Return the response of *perform*, which gets *request* without the parameters of lists."""
    if operation.method == "GET" and type(request) is not operation.handler_record():
        response = await select(operation, caller, request, perform)
    else:
        response = await perform(request)
    if operation.answer not in WITH_TASKS:
        return response
    return with_typed_tasks(response)
