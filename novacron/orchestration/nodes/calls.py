"""The peer calls by which nodes learn of each other's hosts, and forward API calls."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

from pydantic import BeforeValidator, Field

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.security import Role
from novacron.units import VmId


def _named_vms(listed: object) -> object:
    """Drop VM entries without an id, name or state, so that they do not invalidate the list."""
    if not isinstance(listed, list | tuple):
        return ()
    return [
        vm
        for vm in listed
        if isinstance(vm, dict)
        and all(isinstance(vm.get(name), str) for name in ("id", "name", "state"))
    ]


if TYPE_CHECKING:
    from novacron import responses

    ListedVms = list[responses.VmSummary]
else:
    # Not validated as that type: other releases list more or fewer fields.
    ListedVms = Annotated[list[dict[str, Any]], BeforeValidator(_named_vms)]


class HostQuery(PeerMessage):
    """A query for a node's status. With no field set: the host, its VMs and the list's version."""

    number: int | None = None
    """The version that the caller has; the VMs are left out while it is current."""
    changes_only: bool | None = None
    """Request only the changes since :attr:`number`. Earlier releases return all VMs."""
    find: str | None = None
    """Return only the VMs that match this name or id."""
    projects: tuple[str, ...] | None = None
    """Return only the host and the VMs of these projects. Earlier releases ignore this."""
    about: tuple[str, ...] | None = None
    """Return only the node's cached reports of the nodes with these ids."""
    version: str | None = None
    """The id of the :class:`ListVersion` that the caller has, or empty: return every difference
    from it, even without an event. Earlier releases return all VMs, and no version."""
    host_number: int | None = None
    """Leave the host out if the report has this number. Earlier releases ignore this."""


class ListVersion(PeerMessage):
    id: str
    count: int
    """Of the VMs in the whole list."""
    time: float = Field(allow_inf_nan=False)
    """The node's clock, from which the uptimes of unchanged VMs follow."""


class Hearsay(PeerMessage):
    """A node's cached report of a third node."""

    id: str
    heard_at: float
    host: dict[str, Any]
    vms: ListedVms


class HostReport(PeerMessage):
    host: dict[str, Any] | None = None
    """For :func:`novacron.orchestration.nodes.status.read_host`."""
    number: int = 0
    vms: ListedVms | None = None
    changed: ListedVms | None = None
    """With :attr:`removed`, replaces :attr:`vms`: the changes since the caller's version."""
    removed: tuple[VmId, ...] | None = None
    version: ListVersion | None = None
    of_projects: ListedVms | None = None
    reserving: VmId | None = None
    """Id of the VM that is reserving the searched name."""
    about: tuple[Hearsay, ...] | None = None


class Room(PeerMessage):
    """All that the first release reports of its host."""

    cordoned: bool
    free_bytes: int


class ForwardedCaller(PeerMessage):
    kind: str
    name: str
    role: Role
    resources: tuple[str, ...]
    address: str = ""
    """The client's address, as seen by the forwarding node or its trusted proxy."""
    project: str | None = None
    """The call's project, for lists. The request's names are full ones already."""
    requester: dict[str, str] | None = None
    """The person behind a change; see :mod:`novacron.tasks.requesters`. Release 290191266 ignores it."""


OF_MEMBER: Final = "member:"
"""Precedes the name of a call by a project's member. An earlier release would not filter its
response, and so must take it for an unknown operation."""
IF_MATCH: Final = "if-match:"
"""Precedes the name of a conditional change, whose condition an earlier release would ignore."""
IF_NONE_MATCH: Final = "if-none-match:"
"""Precedes the name of a change that may only create. Release 290191266 would overwrite."""


class ForwardedRequest(PeerMessage):
    name: str
    """Name of the API operation or stream."""
    request: dict[str, Any]
    caller: ForwardedCaller
    if_match: tuple[str, ...] | None = None
    assumed: dict[str, Any] | None = None
    """For a step of a sequence of dry runs. The response's facts then have its ``outcome``."""


class ForwardedResponse(PeerMessage):
    """Holds either a response or an error."""

    answer: dict[str, Any] | None = None
    problem: dict[str, Any] | None = None
    facts: dict[str, Any] | None = None
    """What the names in a change have meant on that node, for the audit log of the first; and
    the response's ``etag``."""


class HeldKey(PeerMessage):
    """The entry of an ``Idempotency-Key`` in the cluster state; see :mod:`novacron.api.repeats`."""

    name: str
    record: str
    revision: tuple[int, int]


class KeyedRequest(ForwardedRequest):
    """It has a method of its own, because b6d326f0 would ignore a further field."""

    key: HeldKey


class AttemptQuery(PeerMessage):
    attempt: str
    tasks_since: float | None = None
    """When the attempt began, if its change is a task."""


class AttemptReport(PeerMessage):
    state: Literal["running", "queued", "unchanged", "unknown"]
    task: dict[str, Any] | None = None  # If queued.


SendCall = Callable[[PeerCall[Any, ForwardedResponse], ForwardedRequest], Awaitable[dict[str, Any]]]
KEYED_CALL: Final[
    ContextVar[Callable[[str, ForwardedRequest, SendCall], Awaitable[dict[str, Any]]] | None]
] = ContextVar("keyed_call", default=None)
"""Sends the forwarded calls, given their operation's name, while a request with a key runs."""

# Earlier releases test for the presence of a key, so unset fields are left out.
HOST_READ: Final = PeerCall("host.read", HostQuery, HostReport, omit_none=True)
ROOM: Final = PeerCall("vm.room", Empty, Room)
CALL: Final = PeerCall("operation.call", ForwardedRequest, ForwardedResponse, omit_none=True)
CALL_ONCE: Final = PeerCall("operation.once", KeyedRequest, ForwardedResponse, omit_none=True)
ATTEMPT: Final = PeerCall("operation.attempt", AttemptQuery, AttemptReport)
STREAM: Final = PeerCall("operation.stream", ForwardedRequest, ForwardedResponse, omit_none=True)
