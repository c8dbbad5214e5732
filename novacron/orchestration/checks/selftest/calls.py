"""Calls the operations of the API as a client does, and follows their tasks on any node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.nodes.forwarder import error_from_problem
from novacron.pacing.timeouts import hang_timeout
from novacron.security import Principal, Role
from novacron.tasks.record import ENDED
from novacron.vm.errors import VmUnresponsiveError

if TYPE_CHECKING:
    from novacron import responses

STALL_SECONDS: Final = hang_timeout(900.0)
"""How long a task may show no progress. It may wait for other tasks, or for a backup's lock."""
RETRY_SECONDS: Final = hang_timeout(60.0)
"""How long a read is repeated after transient errors."""
LONG_POLL_SECONDS: Final = 10.0
PAUSE_SECONDS: Final = 1.0


class Calls:
    """Each call is authorised and audited as one of the administrator *caller*, ``KIND:NAME``."""

    def __init__(self, hooks: Hooks, caller: str) -> None:
        kind, _, name = caller.partition(":")
        self.caller = caller
        self._principal = Principal(kind, name, Role.ADMIN)
        self._hooks = hooks

    async def call(self, operation: str, *, at: str = "", **fields: object) -> Any:
        """Return the response of *operation* on the node *at*, by default that of its subject."""
        return await self._hooks.call_operation(self._principal, operation, fields, at)

    async def read(self, operation: str, *, at: str = "", **fields: object) -> Any:
        """Like :meth:`call`, for an operation that changes nothing and so can be repeated."""
        deadline = trio.current_time() + RETRY_SECONDS
        while True:
            try:
                return await self.call(operation, at=at, **fields)
            except NovaCronError as exc:
                if not exc.retryable or trio.current_time() > deadline:
                    raise
            await trio.sleep(PAUSE_SECONDS)

    async def task(self, operation: str, *, at: str = "", **fields: object) -> Any:
        """Run the task that *operation* starts, and return its result or raise its error."""
        return await self.follow((await self.call(operation, at=at, **fields))["task"])

    async def follow(self, task: responses.Task) -> Any:
        changed_at = trio.current_time()
        while task["state"] not in ENDED:
            version = task["version"]
            task = await self.read(
                "task.read", task=task["id"], version=version, wait=LONG_POLL_SECONDS
            )
            if task["version"] != version:
                changed_at = trio.current_time()
            elif trio.current_time() - changed_at > STALL_SECONDS:
                raise VmUnresponsiveError(
                    f"{task['title']} made no progress for {STALL_SECONDS:g} s",
                    why=task["progress"]["text"] or task["state"],
                    remedy="see `novacron task list` for what it waits for",
                )
        if task["state"] != "done":
            cancelled = {"what": f"{task['title']} was cancelled", "code": "task.cancelled"}
            blank = {"why": "", "remedy": "", "key": "", "status": 409}
            raise error_from_problem({**blank, **cancelled, **(task["error"] or {})})
        return task["result"]
