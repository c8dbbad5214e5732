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

NO_DWCP = "its component dwcp does not serve"

WINDOW = 32 * MIB
"""Bytes on their way in one stream: it is in order, and a packet that was lost holds up what follows."""
WITHIN = 90.0
"""Seconds for an answer: the other node may have to start a QEMU on a busy host."""
REST: Final = "peers.rest"
"""Asks for what follows the beginning of a long message."""
LONG: Final = frozenset({"host.read", "vm.obstacles", "operation.call", "operation.stream"})
"""Methods whose messages are compressed wherever that helps. Release 0.1.0 knows none of them, and reads
nothing compressed."""
UNANSWERED: Final = 2.5
"""Ping intervals without a word after which a node is not seen any more."""
KINDS = {
    kind.code: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, VmError)
}
"""Errors that come as they were, by their codes."""


class UnknownRequestError(VmUnavailableError):
    """The other node has no such request: its release is older, or it is just starting."""


class Node(Record):
    id: str
    name: str


Answer = Callable[[str, JsonObject], Awaitable[JsonObject]]
"""Serves a request of the node with that id."""


class Peers(Protocol):
    """Errors of the other node are raised here as its own would be."""

    @property
    def pba(self) -> Pba | None:
        """The service that predicts and shares the links; None where nothing does."""
        ...

    async def find(self, reference: str) -> Node:
        """Raises NetworkError or VmNotFoundError: there is no such node, or it cannot be reached."""
        ...

    def all(self) -> list[Node]:
        """The other nodes that are known."""
        ...

    def sees(self) -> dict[str, float | None]:
        """Ids of the nodes that this one has a session with, and the seconds there and back."""
        ...

    async def ask(
        self, node: str, method: str, body: JsonObject, *, within: float = WITHIN
    ) -> JsonObject:
        """Raises:
        NetworkError: no answer *within* so many seconds. It may have been done.
        UnknownRequestError: the other node knows no such request.
        VmError: the other node refused.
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
            # A name that nobody has was taken for that of a host.
            raise VmNotFoundError(
                f"there is no node {reference}",
                why=f"no node that is known here has this name, and {exc.what}",
                remedy="`novacron nodes` lists them; one that is not there can be named by its address",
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
                    "the other node takes no virtual machines",
                    why="its release is older, or it is just starting",
                    remedy="upgrade it, or try again in a moment",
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

        # The component may be started again in one run of the node.
        self._network.remove_handler(method)
        self._network.register_handler(method, serve)

    def sees(self) -> dict[str, float | None]:
        now = trio.current_time()
        return {
            session.node_id: session.machine.link.round_trip.smoothed
            for session in self._network.sessions()
            # A host that lost its power ends no session.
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
        """Raises NovaCronError: nothing can be moved now."""
        if self._dwcp is None:
            raise VmUnavailableError("this node opens no streams to others", why=NO_DWCP)
        return self._dwcp.transfers


def short_window(round_trip: float | None) -> int:
    """A window for a guest's memory. The guest stands still until all that is on its way has arrived, so
    this is no more than 20 Gbit/s need."""
    if round_trip is None:
        return WINDOW
    return min(WINDOW, max(4, round(round_trip * 2.5e9 / MIB)) * MIB)


async def answered(handler: Answer, node: str, body: JsonObject) -> JsonObject:
    """The answer or the error of *handler*, packed for :func:`raised` at the other end."""
    try:
        return {"answer": await handler(node, body)}
    except NovaCronError as exc:
        return {"error": told(exc)}


def told(exc: NovaCronError) -> JsonObject:
    return {"code": exc.code, "what": exc.what, "why": exc.why, "remedy": exc.remedy}


def raised(said: JsonObject) -> JsonObject:
    """The answer in *said*. Raises the VmError in it."""
    if "error" in said:
        error = said["error"]
        kind = KINDS.get(error["code"], VmError)
        raise kind(error["what"], why=error["why"], remedy=error["remedy"])
    answer: JsonObject = said["answer"]
    return answer
