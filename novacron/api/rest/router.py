"""The table of operations as calls by HTTP: which one a call is, and its answer."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

import trio

from novacron.api.errors import MethodError, NotHereError, PolicyError, RouteNotFoundError
from novacron.api.operations import Operation, table
from novacron.api.operations.caller import Caller
from novacron.api.operations.operation import Handler, matched, named_node, opened
from novacron.api.rest.problems import problem_of, status_of
from novacron.component import JsonObject
from novacron.errors import NovaCronError
from novacron.http.asgi import Receive, Scope, Send, respond
from novacron.http.server import Stopping
from novacron.security.access.policy import RULES

if TYPE_CHECKING:
    from collections.abc import Iterable

    from novacron.api.component import Services
    from novacron.api.operations import requests

PREFIX = "/api/v1"
READ_PATIENCE_SECONDS = 4.0
"""How long a VM's node may take before the VM is shown as the cluster has it on record."""
_JSON = json.JSONEncoder(allow_nan=False, separators=(",", ":"))


class Router:
    """Every operation of a node.

    Raises:
      PolicyError: an operation declares no role; the release is broken.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self.operations = (
            *table(services),
            Operation(
                "interface.read",
                "access.read",
                "GET",
                "/openapi.json",
                self._describe,
                answer="Interface",
                forgiving=True,
            ),
        )
        check_policy(self.operations)
        self._describing = trio.CapacityLimiter(1)
        self._by_first_part: dict[str, list[Operation]] = {}
        for operation in self.operations:
            self._by_first_part.setdefault(operation.path.split("/")[1], []).append(operation)

    def find(self, method: str, path: str) -> tuple[Operation, dict[str, str]]:
        """The operation, and what the path holds.

        Raises:
          MethodError: the path is served, with other methods.
          RouteNotFoundError: nothing is served there.
        """
        allowed: set[str] = set()
        first = path.removeprefix(PREFIX + "/").partition("/")[0]
        for operation in self._by_first_part.get(first, ()):
            found = matched(PREFIX + operation.path, path)
            if found is not None:
                if operation.method == method:
                    return operation, found
                allowed.add(operation.method)
        if not allowed:
            raise RouteNotFoundError(
                f"there is nothing at {path[:200]}",
                remedy="/api/v1/openapi.json lists what there is",
            )
        if "GET" in allowed:
            allowed.add("HEAD")
        raise MethodError(f"{path} does not take {method[:16]}", allowed=", ".join(sorted(allowed)))

    async def answer(
        self,
        operation: Operation,
        in_path: dict[str, str],
        scope: Scope,
        receive: Receive,
        send: Send,
    ) -> None:
        """Do what a call asks for, and answer it. Raises what is a fault of ours."""
        # Here: it imports records, which no boot needs.
        from novacron.api.rest.validation import read

        state = scope["state"]
        try:
            query = parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True)
            # The gate has read it, in one piece.
            body: bytes = (await receive())["body"]
            in_path, node = named_node(in_path, state.get("node", ""))
            check_node(operation, node)
            request = read(operation, in_path, query, body)
            content = await self.perform(operation, request, node, state)
        except NovaCronError as exc:
            if status_of(exc) == 500:
                raise
            await problem_of(exc).respond(send, state["request_id"])
            return
        text = _JSON.encode(content)
        await respond(send, operation.status, text.encode(), b"application/json")

    async def perform(
        self, operation: Operation, request: Any, node: str, state: dict[str, Any]
    ) -> JsonObject:
        """The answer to a call that the gate has let through, from this node or the one it is about."""
        caller: Caller = state["caller"]
        handler = operation.handler
        if operation.orchestrated or node:
            await opened(self._services)
            handler = await self._placed(operation, caller, request, node)
        if operation.lasts:
            state["deadline"].deadline += getattr(request, operation.lasts)
        if operation.lasts == "wait" and "stopping" in state:
            return await _unless_stopping(handler, caller, request, state["stopping"])
        return await handler(caller, request)

    async def _placed(
        self, operation: Operation, caller: Caller, request: Any, node: str
    ) -> Handler:
        """The operation's own handler, or one that forwards to the node which the call is about."""
        orchestration = self._services.orchestration
        if orchestration is None or not orchestration.available:
            if not operation.orchestrated:
                # Its own handler would pass this node's answer off as another's.
                raise NotHereError(
                    "this node cannot forward calls",
                    why="its component orchestration does not serve",
                    remedy="ask the other node itself",
                )
            return operation.handler
        forwarder = orchestration.forwarder
        stranded, vm = orchestration.failover.stranded, getattr(request, "vm", "")

        def from_catalog(id: str) -> Handler:
            if operation.name != "vm.read":
                raise stranded.refusal(id)
            by_id = request.model_copy(update={"vm": id})
            return lambda caller, request: operation.handler(caller, by_id)

        # Only such a call can be about a VM whose node is down; others must not pay for the search.
        doubtful = vm and (node or not orchestration.machines.has(vm))
        if doubtful and (id := await stranded.find(vm, node)):
            return from_catalog(id)
        owner = await forwarder.owner(request, caller.principal, node)
        if owner is None:
            caller.here = bool(node)
            return operation.handler

        async def ask(caller: Caller, request: Any) -> JsonObject:
            lasts = getattr(request, operation.lasts) if operation.lasts else 0.0
            return await forwarder.ask(
                owner, operation.name, request, caller.principal, lasts=lasts
            )

        async def read(caller: Caller, request: Any) -> JsonObject:
            # The session of a host that has lost power lingers.
            with trio.move_on_after(READ_PATIENCE_SECONDS):
                return await ask(caller, request)
            id = await stranded.find(vm, node, live_first=False)
            return await (from_catalog(id) if id else ask)(caller, request)

        return read if operation.name == "vm.read" else ask

    async def _describe(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """This interface as an OpenAPI 3.1 document."""
        path_prefix = self._services.configuration.loaded.settings.api.path_prefix

        def describe() -> JsonObject:
            from novacron.api.rest.served_openapi import served_document

            return served_document(self.operations, path_prefix)

        # It takes most of a second.
        return await trio.to_thread.run_sync(describe, limiter=self._describing)


def check_node(operation: Operation, node: str) -> None:
    """Raises RouteNotFoundError: the caller names a *node* for what only this one can answer."""
    if node and not operation.forwardable:
        raise RouteNotFoundError(
            f"{operation.name} is not passed on to other nodes",
            remedy="ask that node itself, with its own token",
        )


def check_policy(operations: Iterable[Operation]) -> None:
    """Hold *operations* against the table of roles.

    Raises:
      PolicyError: nobody may do one, or the two disagree on whether it changes anything.
    """
    for operation in operations:
        rule = RULES.get(operation.action)
        if rule is None:
            raise PolicyError(
                f"no rule says who may do {operation.action}, which is what {operation.name} does",
                remedy="add it to novacron/security/access/policy.py",
            )
        if operation.gathered and rule.changes:
            raise PolicyError(
                f"{operation.name} changes something, and so may not be gathered by other nodes",
                remedy="remove `gathered` from it",
            )
        if (operation.method == "GET") == rule.changes:
            raise PolicyError(
                f"the rule of {operation.action} and {operation.name} disagree on whether it changes"
                " anything",
                remedy="name an action that changes something exactly for the methods that do",
            )


async def _unless_stopping(
    handler: Handler, caller: Caller, request: Any, stopping: Stopping
) -> JsonObject:
    """Answer a call that waits for something at once when the node stops."""
    answer: JsonObject | None = None
    with stopping.interrupts():
        answer = await handler(caller, request)
    if answer is None:
        answer = await handler(caller, request.model_copy(update={"wait": 0.0}))
    return answer
