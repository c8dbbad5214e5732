"""The peer calls by which nodes learn of each other's hosts, and forward API calls."""

from __future__ import annotations

from typing import Annotated, Any, Final

from pydantic import BeforeValidator

from novacron.orchestration.peer_calls import Empty, PeerCall, PeerMessage
from novacron.security import Role


def _named_vms(listed: object) -> object:
    """Drops the entries that cannot be found and named, so that one of them does not hide a node's others."""
    if not isinstance(listed, list | tuple):
        return ()
    return [
        vm
        for vm in listed
        if isinstance(vm, dict)
        and all(isinstance(vm.get(name), str) for name in ("id", "name", "state"))
    ]


ListedVms = Annotated[list[dict[str, Any]], BeforeValidator(_named_vms)]
"""VMs as their node's API lists them."""


class HostQuery(PeerMessage):
    """Without a field: the host, its VMs and their version number."""

    number: int | None = None
    """The version that the caller has; the VMs are left out while it is current."""
    changes_only: bool | None = None
    """What has changed since :attr:`number` will do. Earlier releases answer with all VMs."""
    find: str | None = None
    """Only the VMs that this name or id may mean."""
    about: tuple[str, ...] | None = None
    """Only what the node has heard from the nodes with these ids."""


class Hearsay(PeerMessage):
    """What a node last heard from a third one."""

    id: str
    heard_at: float
    host: dict[str, Any]
    vms: ListedVms


class HostReport(PeerMessage):
    host: dict[str, Any] | None = None
    """For :func:`novacron.orchestration.hosts.status.read_host`."""
    number: int = 0
    vms: ListedVms | None = None
    changed: ListedVms | None = None
    """With :attr:`removed`, instead of :attr:`vms`: what differs from the version that the caller has."""
    removed: tuple[str, ...] | None = None
    reserving: str | None = None
    """Id of the VM that is about to get the name that was searched for."""
    about: tuple[Hearsay, ...] | None = None


class Room(PeerMessage):
    """All that release 0.1.0 reports of its host."""

    cordoned: bool
    free_bytes: int


class ForwardedCaller(PeerMessage):
    kind: str
    name: str
    role: Role
    resources: tuple[str, ...]
    address: str = ""
    """Of the client, as the forwarding node saw it or its trusted proxy reported it."""


class ForwardedRequest(PeerMessage):
    name: str
    """Of the API operation or stream."""
    request: dict[str, Any]
    caller: ForwardedCaller


class ForwardedResponse(PeerMessage):
    """Has one of the two."""

    answer: dict[str, Any] | None = None
    problem: dict[str, Any] | None = None


# Earlier releases test for the presence of a key, so unset fields are left out.
HOST_READ: Final = PeerCall("host.read", HostQuery, HostReport, omit_none=True)
ROOM: Final = PeerCall("vm.room", Empty, Room)
CALL: Final = PeerCall("operation.call", ForwardedRequest, ForwardedResponse, omit_none=True)
STREAM: Final = PeerCall("operation.stream", ForwardedRequest, ForwardedResponse, omit_none=True)
