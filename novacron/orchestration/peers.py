"""Orchestration's interface to other nodes: requests and byte streams."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import trio

from novacron.component import JsonObject
from novacron.dwcp import Dwcp
from novacron.dwcp.amst.transfers.byte_streams import ByteStream, StreamHandler
from novacron.dwcp.amst.transfers.transfers import Transfers
from novacron.dwcp.pba.service import Pba
from novacron.errors import NetworkError, NovaCronError
from novacron.network import Network
from novacron.network.errors import RequestFailedError
from novacron.network.fragments import Fragments, room
from novacron.network.session import STATUS_UNKNOWN_METHOD, PeerSession
from novacron.orchestration import peer_messages
from novacron.record import Record
from novacron.units import MIB
from novacron.vm import errors
from novacron.vm.errors import VmError, VmNotFoundError, VmUnavailableError

NO_DWCP = "the dwcp component is not running"

WINDOW = 32 * MIB
"""Bytes in flight per stream. Streams are ordered, so a lost packet delays all that follows."""
WITHIN = 90.0
"""The peer may have to start a QEMU on a busy host before it responds."""
REST: Final = "peers.rest"
"""The method that fetches the remaining fragments of a long message."""
LONG: Final = frozenset({"host.read", "vm.obstacles", "operation.call", "operation.stream"})
"""Only methods unknown to release 0.1.0, which cannot read compressed messages."""
UNANSWERED: Final = 2.5
"""Ping intervals of silence after which a peer counts as disconnected."""
KINDS = {
    kind.code: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, VmError)
}


class UnknownRequestError(VmUnavailableError):
    """The peer does not support the request: its release is older, or it is still starting."""


class Node(Record):
    id: str
    name: str


Answer = Callable[[str, JsonObject], Awaitable[JsonObject]]
"""Handles a request, given the calling node's id."""


class Peers(Protocol):
    """Requests and streams to other nodes. A peer's errors are raised here as if local."""

    @property
    def pba(self) -> Pba | None:
        """The service that predicts and allocates link bandwidth, if it is running."""
        ...

    async def find(self, reference: str) -> Node:
        """Resolve a node by name, id or address. Raises NetworkError or VmNotFoundError."""
        ...

    def all(self) -> list[Node]:
        """Return all other known nodes."""
        ...

    def sees(self) -> dict[str, float | None]:
        """Return the round-trip time in seconds to each connected peer, by node id."""
        ...

    async def ask(
        self, node: str, method: str, body: JsonObject, *, within: float = WITHIN
    ) -> JsonObject:
        """Send a request to a peer and return its response.

        Raises NetworkError on timeout (the request may have been carried out), UnknownRequestError
        if the peer lacks the method, and VmError if it refused.
        """
        ...

    def answer(self, method: str, handler: Answer) -> None: ...

    async def open_stream(
        self, node: str, service: str, window_bytes: int = WINDOW
    ) -> ByteStream: ...

    def serve_streams(self, service: str, handler: StreamHandler) -> None: ...

    def stop_streams(self, service: str) -> None: ...


class NodePeers:
    """The other nodes of the cluster, over their sessions and links."""

    def __init__(self, network: Network, dwcp: Dwcp | None) -> None:
        self._network = network
        self._dwcp = dwcp
        self._fragments = Fragments(REST)
        network.remove_handler(REST)
        network.register_handler(REST, self._fragments.tell_rest)

    async def find(self, reference: str) -> Node:
        try:
            session = await self._network.reach(reference)
        except NetworkError as exc:
            if ":" in reference or any(reference in (one.name, one.id) for one in self.all()):
                raise
            # An unknown node name was tried as a host name.
            raise VmNotFoundError(
                f"node {reference} not found",
                why=f"no known node has this name, and {exc.what}",
                remedy="list the nodes with `novacron nodes`, or specify an unlisted node by its address",
            ) from exc
        names = {node["node_id"]: node["name"] for node in self._network.nodes()}
        return Node(session.node_id, names.get(session.node_id) or session.node_id[:8])

    async def ask(
        self, node: str, method: str, body: JsonObject, *, within: float = WITHIN
    ) -> JsonObject:
        session = self._network.session(node) or await self._network.reach(node)
        try:
            said = await session.request(method, self._packed(session, method, body), within=within)
        except RequestFailedError as exc:
            if exc.status == STATUS_UNKNOWN_METHOD:
                raise UnknownRequestError(
                    "the peer does not support this VM request",
                    why="the peer runs an older release, or is still starting",
                    remedy="upgrade the peer, or retry in a moment",
                ) from exc
            raise
        return raised(peer_messages.decode(await self._fragments.whole(session, said, within)))

    def _packed(self, session: PeerSession, method: str, content: JsonObject) -> bytes:
        message = json.dumps(content).encode()
        if method in LONG or len(message) > room(session):
            message = peer_messages.encode(content)
        return self._fragments.first(session, message)

    def answer(self, method: str, handler: Answer) -> None:
        async def serve(session: PeerSession, body: bytes) -> bytes:
            asked = peer_messages.decode(await self._fragments.whole(session, body, WITHIN))
            said = await answered(handler, session.node_id, asked)
            return self._packed(session, method, said)

        # The component may be restarted while the node runs.
        self._network.remove_handler(method)
        self._network.register_handler(method, serve)

    def sees(self) -> dict[str, float | None]:
        now = trio.current_time()
        return {
            session.node_id: session.machine.link.round_trip.smoothed
            for session in self._network.sessions()
            # A host that lost power does not close its sessions.
            if session.machine.silent_for(now) < UNANSWERED * session.machine.local.ping_interval
        }

    def all(self) -> list[Node]:
        return [
            Node(node["node_id"], node["name"] or node["node_id"][:8])
            for node in self._network.nodes()[1:]
        ]

    async def open_stream(self, node: str, service: str, window_bytes: int = WINDOW) -> ByteStream:
        stream = await self._transfers.streams.open(node, service, window_bytes=window_bytes)
        if self.pba is not None:
            self.pba.attach(stream)
        return stream

    @property
    def pba(self) -> Pba | None:
        return self._dwcp.pba if self._dwcp is not None else None

    def serve_streams(self, service: str, handler: StreamHandler) -> None:
        self._transfers.streams.register(service, handler)

    def stop_streams(self, service: str) -> None:
        with contextlib.suppress(NovaCronError):
            self._transfers.streams.remove(service)

    @property
    def _transfers(self) -> Transfers:
        """The transfer service. Raises NovaCronError if it is unavailable."""
        if self._dwcp is None:
            raise VmUnavailableError("cannot open streams to other nodes", why=NO_DWCP)
        return self._dwcp.transfers


def short_window(round_trip: float | None) -> int:
    """Return the stream window for migrating RAM: just enough for 20 Gbit/s, to limit downtime."""
    if round_trip is None:
        return WINDOW
    return min(WINDOW, max(4, round(round_trip * 2.5e9 / MIB)) * MIB)


async def answered(handler: Answer, node: str, body: JsonObject) -> JsonObject:
    """Call *handler* and wrap its response or error for :func:`unwrap_response` on the peer."""
    try:
        return {"answer": await handler(node, body)}
    except NovaCronError as exc:
        return {"error": told(exc)}


def told(exc: NovaCronError) -> JsonObject:
    return {"code": exc.code, "what": exc.what, "why": exc.why, "remedy": exc.remedy}


def raised(said: JsonObject) -> JsonObject:
    """Return the result in a peer's response, or raise the VmError that it carries."""
    if "error" in said:
        error = said["error"]
        kind = KINDS.get(error["code"], VmError)
        raise kind(error["what"], why=error["why"], remedy=error["remedy"])
    result: JsonObject = said["answer"]
    return result
