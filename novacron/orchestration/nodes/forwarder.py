"""Forwards an API call to the node that owns its subject.

Only requests of authenticated callers are forwarded, with the caller's identity, role and resource
scope. The target node authorises the call again and audits it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from functools import lru_cache, partial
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
    StaleETagError,
    TransientError,
    UnansweredError,
)
from novacron.orchestration.frame.cluster_records import current_trial
from novacron.orchestration.frame.hardware_requests import NewHardware
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, ask_each
from novacron.orchestration.frame.peers import ERRORS_BY_CODE, Node, Peers, UnknownRequestError
from novacron.orchestration.frame.requests import WatchTask
from novacron.orchestration.host.vm_references import matching_vms
from novacron.orchestration.nodes import vm_lookup
from novacron.orchestration.nodes.calls import (
    CALL,
    IF_MATCH,
    IF_NONE_MATCH,
    KEYED_CALL,
    OF_MEMBER,
    STREAM,
    ForwardedCaller,
    ForwardedRequest,
    ForwardedResponse,
)
from novacron.orchestration.nodes.missing import (
    MissingNode,
    check_all_responded,
    missing_from_error,
    missing_from_timeout,
)
from novacron.orchestration.nodes.neighbours import QUERY_TIMEOUT_SECONDS, Neighbours
from novacron.pacing.timeouts import hang_timeout
from novacron.security import Principal
from novacron.security.access.resources import is_member
from novacron.security.access.scope import ProjectScope
from novacron.tasks import conditions
from novacron.tasks.references import ID_LENGTH, as_name, matching_ids
from novacron.tasks.requesters import requester_of
from novacron.tasks.visibility import allows_task
from novacron.units import MIB
from novacron.vm.errors import VmError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.versions import TEMPLATE_SPEC_VERSION

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.orchestration.host.inventory import Inventory
    from novacron.orchestration.nodes.names import VmNameRegistry
    from novacron.orchestration.vms.trash.store import TrashStore
    from novacron.tasks.queue import Tasks

TIMEOUT_SECONDS: Final = hang_timeout(28.0)
"""Shorter than ``api.request_timeout``, so that the caller learns which node timed out."""
MAX_CALLS: Final = 32
"""Concurrent calls per node: half a session's limit, leaving room for migrations and others."""
MAX_LONG_POLLS: Final = 24
"""Above this many calls to a node, long polls become short ones, leaving room for e.g. a cancel."""
POLL_INTERVAL_SECONDS: Final = 0.5
WINDOW_BYTES: Final = 4 * MIB
_MAX_CACHED_TASKS: Final = 4096
_PEER_FACTS: Final = ("name", "id", "new_name", "new_id")
"""All that another node may write into this node's audit log."""

_BY_STATUS: Final[dict[int, type[NovaCronError]]] = {
    403: DeniedError,
    404: NotFoundError,
    409: ConflictError,
    412: StaleETagError,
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
        names: VmNameRegistry,
        inventory: Inventory,
        tasks: Tasks,
        trash: TrashStore,
    ) -> None:
        self._names = names
        self._trash = trash
        self._peers = peers
        self._neighbours = neighbours
        self._inventory = inventory
        self._own_tasks = tasks
        self._tasks: OrderedDict[str, tuple[Node, str, str]] = OrderedDict()
        """The node, kind and subject of other nodes' tasks, by id."""
        self._limiters: dict[str, trio.CapacityLimiter] = {}

    async def find_owner(
        self, request: BaseModel, principal: Principal, node: str = ""
    ) -> Node | None:
        """Return the node that should handle *request*, or None for this node (the default).

        *node* is the caller's choice. Raises VmError if it is unknown or the VM is ambiguous.
        """
        if node:
            found = self._neighbours.find(node)
            return None if found.id == self._neighbours.own.id else found
        if vm := getattr(request, "vm", None):
            await self._names.check_unambiguous(as_name(vm))
            if matching_vms(self._inventory, vm) or not self._peers.all_nodes():
                return None
            holder = self._names.recorded_holder(vm)
            if holder and (
                neighbour := await vm_lookup.confirm_owner(self._neighbours, vm, holder)
            ):
                return neighbour.node
            neighbour = await self._names.find_owner(vm)
            return neighbour.node if neighbour else None
        if task := getattr(request, "task", None):
            return await self.owner_of_task(task, principal)
        if entry := getattr(request, "entry", None):
            return await self._owner_of_trash_entry(entry, principal)
        return None

    async def _owner_of_trash_entry(self, reference: str, principal: Principal) -> Node | None:
        scope, entries = ProjectScope.of(principal), self._trash.entries()
        own = {one.id for one in entries if scope.allows_trash(one.vm_name, one.reason)}
        if matching_ids(reference, own) or not self._peers.all_nodes():
            return None
        anywhere = principal._replace(project="")
        found, missing = await self.gather("trash.list", Empty(), anywhere)
        for node, response in found:
            if any(entry["id"].startswith(reference.lower()) for entry in response["entries"]):
                return node
        check_all_responded(f"trash entry {reference}", missing)
        return None

    async def forward(
        self,
        node: Node,
        operation: str,
        request: BaseModel,
        principal: Principal,
        *,
        extra_seconds: float = 0.0,
        facts: JsonObject | None = None,
        only_reads: bool = False,
    ) -> JsonObject:
        """Forward an API *operation* to *node*, adding *extra_seconds* to the timeout.

        *facts* gets the full name and the id of what a change has meant there. Unless the call
        *only_reads*, the next placement asks that node instead of trusting its last report.

        Raises the operation's error, or PeerUnansweredError (it may have been carried out).
        """
        limiter = self._limiters.setdefault(node.id, trio.CapacityLimiter(MAX_CALLS))
        if limiter.borrowed_tokens >= MAX_LONG_POLLS and (wait := getattr(request, "wait", 0)):
            await trio.sleep(min(wait, POLL_INTERVAL_SECONDS))
            request = request.model_copy(update={"wait": 0.0})
        if isinstance(request, NewHardware) and self._knows_image_defaults(node):
            request = request.as_chosen()
        message = _build_forwarded_request(operation, request, principal)
        timeout_seconds = TIMEOUT_SECONDS + extra_seconds
        send = partial(self._call_peer, node, timeout_seconds=timeout_seconds, facts=facts)
        async with limiter:
            keyed = KEYED_CALL.get()
            response = await (keyed(operation, message, send) if keyed else send(CALL, message))
        if not only_reads:
            self._neighbours.note_call(node.id)
        for task in (response.get("task"), *(response.get("tasks") or ())):
            if isinstance(task, dict) and "id" in task:
                self._cache_task_owner(task, node)
                _name_node(task, node)
        if operation in ("task.read", "task.cancel"):
            _name_node(response, node)
        return response

    def _knows_image_defaults(self, node: Node) -> bool:
        """A node that has not reported its release counts as up to date."""
        return all(
            one.host.spec_version >= TEMPLATE_SPEC_VERSION if one.host else one.state != "older"
            for one in self._neighbours.cached()
            if one.node.id == node.id
        )

    async def broadcast(
        self, operation: str, request: BaseModel, principal: Principal
    ) -> list[tuple[Node, JsonObject]]:
        """Call *operation* on all other nodes; return the responses that arrive within a second."""
        found, _ = await self.gather(operation, request, principal)
        return found

    async def gather(
        self, operation: str, request: BaseModel, principal: Principal
    ) -> tuple[list[tuple[Node, JsonObject]], list[MissingNode]]:
        """Call *operation* on all other nodes; return the responses and the nodes without one."""
        results, _ = await ask_each(
            self._peers.all_nodes(),
            lambda node: self.try_forward(
                node, operation, request, principal, QUERY_TIMEOUT_SECONDS
            ),
        )
        found = [(node, got) for node, got in results.items() if not isinstance(got, MissingNode)]
        missing = [got for got in results.values() if isinstance(got, MissingNode)]
        return found, sorted(missing, key=lambda one: one.node.name)

    async def try_forward(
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
                return await self.forward(node, operation, request, principal, only_reads=True)
            except NovaCronError as exc:
                return missing_from_error(node, exc)
        return missing_from_timeout(node, timeout_seconds)

    async def open(
        self,
        node: Node,
        stream: str,
        request: BaseModel,
        principal: Principal,
        facts: JsonObject | None = None,
    ) -> ByteStream:
        """Open an API *stream* on *node*. Raises the same errors as :meth:`forward`."""
        response = await self._call_peer(
            node,
            STREAM,
            _build_forwarded_request(stream, request, principal),
            TIMEOUT_SECONDS,
            facts,
        )
        return await self._peers.open_stream(node.id, str(response["service"]), WINDOW_BYTES)

    async def _call_peer(
        self,
        node: Node,
        call: PeerCall[Any, ForwardedResponse],
        request: ForwardedRequest,
        timeout_seconds: float,
        facts: JsonObject | None,
    ) -> JsonObject:
        if tags := conditions.take_for_peer(request.name.rpartition(":")[2]):
            request = request.model_copy(update={"name": IF_MATCH + request.name, "if_match": tags})
        elif conditions.only_creates(request.name.rpartition(":")[2]):
            request = request.model_copy(update={"name": IF_NONE_MATCH + request.name})
        trial = current_trial() if request.name.rpartition(":")[2].startswith("plan.") else None
        if trial is not None:
            assumed = trial.assumptions.model_dump(mode="json")
            request = request.model_copy(update={"assumed": assumed})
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
        if facts is not None and (told := response.facts):
            facts.update({key: str(told[key])[:200] for key in _PEER_FACTS if key in told})
        if response.problem is not None:
            raise error_from_problem(response.problem).on_node(node.name)
        if trial is not None:
            trial.take_outcome((response.facts or {}).get("outcome"))
        conditions.show_forwarded((response.facts or {}).get("etag"))
        return response.answer or {}

    def _cache_task_owner(self, task: JsonObject, node: Node) -> None:
        self._tasks[task["id"]] = node, task.get("kind", ""), task.get("subject", "")
        self._tasks.move_to_end(task["id"])
        while len(self._tasks) > _MAX_CACHED_TASKS:
            self._tasks.popitem(last=False)

    async def owner_of_task(self, reference: str, principal: Principal) -> Node | None:
        """Return the other node that has a task, or None if it is local or unknown.

        Raises VmUnresponsiveError if *reference* is a full id that an unreachable node may have.
        """
        # A task of another project must take the same way as one that does not exist.
        allows = partial(allows_task, ProjectScope.of(principal))
        own = any(allows(one.kind, one.subject) for one in self._own_tasks.matching(reference))
        if own or not self._peers.all_nodes():
            return None
        if (known := self._tasks.get(reference)) and allows(known[1], known[2]):
            return known[0]
        # This node has restarted since, or the task was submitted through another node.
        found, missing = await self.gather("task.read", WatchTask(task=reference), principal)
        for node, task in found:
            self._cache_task_owner(task, node)
        silent = [one.node.name for one in missing if not one.refused]
        # A client must retry rather than conclude that its task is gone. A short id may be a typo.
        if silent and not found and len(reference) == ID_LENGTH:
            raise VmUnresponsiveError(
                f"cannot find task {reference}",
                why=f"no reachable node has the task; unreachable: {', '.join(silent)}",
                remedy="try again; `novacron nodes` shows which nodes are up",
            )
        return found[0][0] if found else None


def _name_node(task: JsonObject, node: Node) -> None:
    """Add the node to a task that an earlier release has run, and to its error."""
    task.setdefault("node", node.name)
    if isinstance(error := task.get("error"), dict):
        error.setdefault("node", node.name)


def _build_forwarded_request(
    name: str, request: BaseModel, principal: Principal
) -> ForwardedRequest:
    return ForwardedRequest(
        name=OF_MEMBER + name if is_member(principal.resources) else name,
        # The target fills in omitted fields: its release may have different defaults.
        request=request.model_dump(mode="json", exclude_unset=True),
        caller=ForwardedCaller(
            kind=principal.kind,
            name=principal.name,
            role=principal.role,
            resources=tuple(principal.resources),
            address=principal.address,
            project=principal.project or None,
            requester=requester_of(f"{principal.kind}:{principal.name}") or None,
        ),
    )


def error_from_problem(problem: Mapping[str, Any]) -> NovaCronError:
    """Convert another node's error response to a local exception."""
    code = str(problem["code"])
    known = code in ERRORS_BY_CODE and problem["status"] in _BY_STATUS
    kind = ERRORS_BY_CODE[code] if known else _error_class(int(problem["status"]), code)
    return kind(
        str(problem["what"]),
        why=str(problem["why"]),
        remedy=str(problem["remedy"]),
        key=str(problem["key"]),
        missing=problem.get("missing"),
    ).on_node(problem.get("node"))


@lru_cache(maxsize=64)
def _error_class(status: int, code: str) -> type[NovaCronError]:
    """Return an exception class for an HTTP *status* and a peer's error *code*."""
    base = _BY_STATUS.get(status, RemoteProtocolError)
    return type(base.__name__, (VmError, base), {"code": code})
