"""Forwards an API call to the node that owns its subject.

Only requests of authenticated callers are forwarded, with the caller's identity, role and resource
scope. The target node authorises the call again and audits it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.component import JsonObject
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.errors import (
    ConflictError,
    DeniedError,
    InvalidError,
    LimitError,
    NetworkError,
    NotFoundError,
    NovaCronError,
    RemoteProtocolError,
    TransientError,
    UnansweredError,
)
from novacron.orchestration.hosts.calls import (
    CALL,
    STREAM,
    ForwardedCaller,
    ForwardedRequest,
    ForwardedResponse,
)
from novacron.orchestration.hosts.missing import MissingNode, missing_after, timed_out
from novacron.orchestration.hosts.neighbours import PATIENCE, Neighbours
from novacron.orchestration.peer_calls import Empty, PeerCall
from novacron.orchestration.peers import KINDS, Node, Peers, UnknownRequestError
from novacron.orchestration.references import ID_LENGTH
from novacron.security import Principal
from novacron.units import MIB
from novacron.vm.errors import VmError, VmUnavailableError, VmUnresponsiveError

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.orchestration.hosts.names import NameRegistry
    from novacron.orchestration.tasks.queue import Tasks
    from novacron.orchestration.vms.service import Machines
    from novacron.orchestration.vms.trash.service import Trash

ANSWER_WITHIN: Final = 28.0
"""Shorter than ``api.request_timeout``, so that the caller learns which node timed out."""
AT_ONCE: Final = 32
"""Concurrent calls per node: half a session's limit, leaving room for migrations and others."""
HELD_AT_ONCE: Final = 24
"""Above this many calls to a node, long polls become short ones, leaving room for e.g. a cancel."""
POLL_INTERVAL_SECONDS: Final = 0.5
WINDOW: Final = 4 * MIB
_TASKS: Final = 4096

_BY_STATUS: Final[dict[int, type[NovaCronError]]] = {
    403: DeniedError,
    404: NotFoundError,
    409: ConflictError,
    422: InvalidError,
    429: LimitError,
    502: RemoteProtocolError,
    503: TransientError,
}


class PeerUnansweredError(VmUnresponsiveError, UnansweredError):
    """A peer may have received a call but did not respond."""


class Forwarder:
    def __init__(
        self,
        peers: Peers,
        neighbours: Neighbours,
        names: NameRegistry,
        machines: Machines,
        tasks: Tasks,
        trash: Trash,
    ) -> None:
        self._names = names
        self._trash = trash
        self._peers = peers
        self._neighbours = neighbours
        self._machines = machines
        self._own_tasks = tasks
        self._tasks: OrderedDict[str, Node] = OrderedDict()
        self._turns: dict[str, trio.CapacityLimiter] = {}

    async def owner(self, request: BaseModel, principal: Principal, node: str = "") -> Node | None:
        """Return the node that should handle *request*, or None for this node (the default).

        *node* is the caller's explicit choice. Raises VmError if it is unknown or the VM is
        ambiguous.
        """
        if node:
            found = self._neighbours.find(node)
            return None if found.id == self._neighbours.own.id else found
        if vm := getattr(request, "vm", None):
            await self._names.check_unambiguous(vm)
            if self._machines.has(vm) or not self._peers.all():
                return None
            neighbour = await self._neighbours.owner(vm, self._names.still_has_name)
            return neighbour.node if neighbour else None
        if task := getattr(request, "task", None):
            return await self.owner_of_task(task, principal)
        if entry := getattr(request, "entry", None):
            return await self._owner_of_trash_entry(entry, principal)
        return None

    async def _owner_of_trash_entry(self, reference: str, principal: Principal) -> Node | None:
        if self._trash.has(reference) or not self._peers.all():
            return None
        for node, answer in await self.ask_each("trash.list", Empty(), principal):
            if any(entry["id"].startswith(reference.lower()) for entry in answer["entries"]):
                return node
        return None

    async def ask(
        self,
        node: Node,
        operation: str,
        request: BaseModel,
        principal: Principal,
        *,
        lasts: float = 0.0,
    ) -> JsonObject:
        """Forward an API *operation* to *node*, adding *extra_seconds* to the timeout.

        Raises:
          PeerUnansweredError: No response; the operation may have been carried out.
          NovaCronError: The operation's own error.
        """
        limiter = self._turns.setdefault(node.id, trio.CapacityLimiter(AT_ONCE))
        if limiter.borrowed_tokens >= HELD_AT_ONCE and (wait := getattr(request, "wait", 0)):
            await trio.sleep(min(wait, POLL_INTERVAL_SECONDS))
            request = request.model_copy(update={"wait": 0.0})
        async with limiter:
            answer: JsonObject = await self._ask(
                node, CALL, _call(operation, request, principal), ANSWER_WITHIN + lasts
            )
        for task in (answer.get("task"), *(answer.get("tasks") or ())):
            if isinstance(task, dict) and "id" in task:
                self._remember(task["id"], node)
        return answer

    async def ask_each(
        self, operation: str, request: BaseModel, principal: Principal
    ) -> list[tuple[Node, JsonObject]]:
        """Call *operation* on all other nodes; return the responses that arrive within a second."""
        found, _ = await self.gather(operation, request, principal)
        return found

    async def gather(
        self, operation: str, request: BaseModel, principal: Principal
    ) -> tuple[list[tuple[Node, JsonObject]], list[MissingNode]]:
        """Call *operation* on all other nodes; return the responses and the nodes without one."""
        found: list[tuple[Node, JsonObject]] = []
        missing: list[MissingNode] = []

        async def ask(node: Node) -> None:
            answer = await self.try_ask(node, operation, request, principal, PATIENCE)
            if isinstance(answer, MissingNode):
                missing.append(answer)
            else:
                found.append((node, answer))

        async with trio.open_nursery() as nursery:
            for node in self._peers.all():
                nursery.start_soon(ask, node)
        return found, sorted(missing, key=lambda one: one.node.name)

    async def try_ask(
        self,
        node: Node,
        operation: str,
        request: BaseModel,
        principal: Principal,
        timeout_seconds: float,
    ) -> JsonObject | MissingNode:
        """Return *node*'s response, or why there is none. Fails fast if the node is known down."""
        if why := self._neighbours.why_down(node.id):
            return MissingNode(node, "unreachable", why)
        with trio.move_on_after(timeout_seconds):
            try:
                return await self.ask(node, operation, request, principal)
            except NovaCronError as exc:
                return missing_after(node, exc)
        return timed_out(node, timeout_seconds)

    async def open(
        self, node: Node, stream: str, request: BaseModel, principal: Principal
    ) -> ByteStream:
        """Open an API *stream* on *node*. Raises the same errors as :meth:`forward`."""
        said = await self._ask(node, STREAM, _call(stream, request, principal), ANSWER_WITHIN)
        return await self._peers.open_stream(node.id, str(said["service"]), WINDOW)

    async def _ask(
        self,
        node: Node,
        call: PeerCall[ForwardedRequest, ForwardedResponse],
        request: ForwardedRequest,
        timeout_seconds: float,
    ) -> JsonObject:
        try:
            response = await call.call(
                self._peers, node.id, request, timeout_seconds=timeout_seconds
            )
        except UnknownRequestError as exc:
            raise VmUnavailableError(
                f"{node.name} does not accept forwarded calls",
                why=exc.why,
                remedy="upgrade that node, or run the command on it directly or with --address",
            ) from exc
        except NetworkError as exc:
            raise PeerUnansweredError(
                f"{node.name} did not respond",
                why=str(exc),
                remedy="check whether the operation took effect; `novacron nodes` shows which peers reach that node",
            ) from exc
        if response.problem is not None:
            raise error_of(response.problem)
        return response.answer or {}

    # --- Tasks -----------------------------------------------------------------------------------

    def _remember(self, task: str, node: Node) -> None:
        self._tasks[task] = node
        self._tasks.move_to_end(task)
        while len(self._tasks) > _TASKS:
            self._tasks.popitem(last=False)

    async def owner_of_task(self, reference: str, principal: Principal) -> Node | None:
        """Return the other node that has a task, or None if it is local or unknown.

        Raises VmUnresponsiveError if *reference* is a full id that an unreachable node may have.
        """
        if self._own_tasks.has(reference) or not self._peers.all():
            return None
        if reference in self._tasks:
            return self._tasks[reference]
        # This node has restarted since, or the task was submitted through another node.
        from novacron.orchestration.requests import WatchTask

        found, missing = await self.gather("task.read", WatchTask(task=reference), principal)
        for node, task in found:
            self._remember(task["id"], node)
        silent = [one.node.name for one in missing if not one.refused]
        # A client must retry rather than conclude that its task is gone. A short id may be a typo.
        if silent and not found and len(reference) == ID_LENGTH:
            raise VmUnresponsiveError(
                f"cannot find task {reference}",
                why=f"no reachable node has the task; unreachable: {', '.join(silent)}",
                remedy="try again; `novacron nodes` shows which nodes are up",
            )
        return found[0][0] if found else None


def _call(name: str, request: BaseModel, principal: Principal) -> ForwardedRequest:
    return ForwardedRequest(
        name=name,
        # The target fills in omitted fields: its release may have different defaults.
        request=request.model_dump(mode="json", exclude_unset=True),
        caller=ForwardedCaller(
            kind=principal.kind,
            name=principal.name,
            role=principal.role,
            resources=tuple(principal.resources),
            address=principal.address,
        ),
    )


def error_of(told: Mapping[str, Any]) -> NovaCronError:
    """Convert another node's error response to a local exception."""
    code = str(told["code"])
    known = code in KINDS and told["status"] in _BY_STATUS
    kind = KINDS[code] if known else _kind(int(told["status"]), code)
    return kind(
        str(told["what"]), why=str(told["why"]), remedy=str(told["remedy"]), key=str(told["key"])
    )


@lru_cache(maxsize=64)
def _kind(status: int, code: str) -> type[NovaCronError]:
    """Return an exception class for an HTTP *status* and a peer's error *code*."""
    base = _BY_STATUS.get(status, RemoteProtocolError)
    return type(base.__name__, (VmError, base), {"code": code})
