"""Orchestration's interface to other nodes: requests and byte streams."""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import trio

from novacron.component import JsonObject
from novacron.dwcp import Dwcp
from novacron.dwcp.amst.transfers.byte_streams import ByteStream, SocketSupplier, StreamHandler
from novacron.dwcp.amst.transfers.transfers import Transfers
from novacron.errors import NetworkError, NovaCronError, missing_of
from novacron.network import Network
from novacron.network.errors import NotServingYetError, PeerIsSelfError, RequestFailedError
from novacron.network.fragments import Fragments, max_fragment_bytes
from novacron.network.session import STATUS_UNKNOWN_METHOD, PeerSession
from novacron.network.starting import find_not_serving, retry_while_starting
from novacron.orchestration.frame import peer_messages
from novacron.pacing.timeouts import hang_timeout
from novacron.protocol.codes import FEATURE_LZ4
from novacron.record import Record
from novacron.units import MIB
from novacron.vm import errors
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError, VmUnavailableError

if TYPE_CHECKING:
    from novacron.dwcp.pba.service import BandwidthService

NO_DWCP = "the dwcp component is not running"

WINDOW_BYTES = 32 * MIB
"""Bytes in flight per stream. Streams are ordered, so a lost packet delays all that follows."""
TIMEOUT_SECONDS = hang_timeout(90.0)
"""The peer may have to start a QEMU on a busy host before it responds."""
CONTINUATION_METHOD: Final = "peers.rest"
"""The method that fetches the remaining fragments of a long message."""
COMPRESSED_METHODS: Final = frozenset(
    {"host.read", "vm.obstacles", "vm.promises", "operation.call", "operation.stream"}
)
"""Only methods unknown to the first release, which cannot read compressed messages."""
MAX_SILENT_PINGS: Final = 2.5
"""Ping intervals of silence after which a peer counts as disconnected."""
ERRORS_BY_CODE = {
    kind.code: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, VmError)
}


class UnknownRequestError(VmUnavailableError):
    """The peer's release lacks the request. A peer that is starting never causes this."""


class PeerStartingError(VmUnavailableError):
    """A node, or the component that serves a request, is starting; nothing was carried out.

    A request handler raises it before it changes anything, and the caller then waits and repeats
    the request. The caller gets it only when its own deadline has passed.
    """


class PeerStillStartingError(PeerStartingError):
    """What the caller gets at its deadline.

    A handler that lets it pass has already run, so its own caller does not repeat the request.
    """


class Node(Record):
    id: str
    name: str


RequestHandler = Callable[[str, JsonObject], Awaitable[JsonObject]]
"""Handles a request, given the calling node's id."""


class Peers(Protocol):
    """Requests and streams to other nodes. A peer's errors are raised here as if local."""

    @property
    def pba(self) -> BandwidthService | None:
        """The service that predicts and allocates link bandwidth, if it is running."""

    @property
    def migration_lanes(self) -> int:
        """The most lanes that this node uses for one guest's memory."""

    async def find_node(self, reference: str) -> Node:
        """Resolve a node by name, id or address. Raises NetworkError or VmNotFoundError."""

    def all_nodes(self) -> list[Node]:
        """Return all other known nodes."""

    def round_trips(self) -> dict[str, float | None]:
        """Return the round-trip time in seconds to each connected peer, by node id."""

    async def request(
        self, node: str, method: str, body: JsonObject, *, within: float = TIMEOUT_SECONDS
    ) -> JsonObject:
        """Send a request to a peer and return its response.

        Waits for a peer that is starting, at most *within* seconds or until an enclosing deadline.

        Raises NetworkError (it may have run), UnknownRequestError (an older release),
        PeerStartingError (still starting) or VmError (refused).
        """

    def register_handler(self, method: str, handler: RequestHandler) -> None: ...

    async def open_stream(
        self,
        node: str,
        service: str,
        window_bytes: int = WINDOW_BYTES,
        *,
        compress: bool = False,
        lane: int = 0,
        attach: socket.socket | None = None,
        buffers: bool = False,
    ) -> ByteStream:
        """Open a byte stream; see :meth:`ByteStreams.open`."""

    async def supports_lanes(self, node: str) -> bool:
        """Return whether streams to *node* can carry buffers."""

    def data_fallback(self, node: str, since: float) -> str:
        """Return a warning if data for *node* has left the data network since that Trio time."""

    def detours(self) -> dict[str, str]:
        """Return the ids of the nodes to which only one of two networks is left, each with why."""

    def serve_streams(
        self,
        service: str,
        handler: StreamHandler,
        *,
        compress: bool = False,
        attach: SocketSupplier | None = None,
        buffers: bool = False,
    ) -> None: ...

    def stop_serving_streams(self, service: str) -> None: ...


class NodePeers:
    def __init__(self, network: Network, dwcp: Dwcp | None) -> None:
        self._network = network
        self._dwcp = dwcp
        self._fragments = Fragments(CONTINUATION_METHOD)
        self._nodes: tuple[object, list[Node]] = None, []
        """The other nodes, and the version of the member list that they are from."""
        network.remove_handler(CONTINUATION_METHOD)
        network.register_handler(CONTINUATION_METHOD, self._fragments.serve_fragment)

    async def find_node(self, reference: str) -> Node:
        try:
            session = await self._network.reach(reference)
        except PeerIsSelfError as exc:
            raise VmConflictError(
                f"node {reference} is both the source and the destination",
                remedy="name another node; `novacron vm list` shows where each VM is",
            ) from exc
        except NetworkError as exc:
            if ":" in reference or any(reference in (one.name, one.id) for one in self.all_nodes()):
                raise
            # An unknown node name was tried as a host name.
            raise VmNotFoundError(
                f"node {reference} not found",
                why=f"no known node has this name, and {exc.what}",
                remedy="list the nodes with `novacron nodes`, or specify an unlisted node by its address",
                missing="node",
            ) from exc
        names = {node["node_id"]: node["name"] for node in self._network.nodes()}
        return Node(session.node_id, names.get(session.node_id) or session.node_id[:8])

    async def request(
        self, node: str, method: str, body: JsonObject, *, within: float = TIMEOUT_SECONDS
    ) -> JsonObject:
        """Send a request to a peer and return its response; its errors are raised here."""
        with self._report_starting(node):
            session, response = await retry_while_starting(
                partial(self._request_once, node, method, body), within
            )
        decoded = peer_messages.decode(await self._fragments.reassemble(session, response, within))
        return unwrap_response(
            decoded, name_of(self, session.node_id) if "error" in decoded else ""
        )

    async def _request_once(
        self, node: str, method: str, body: JsonObject, within: float
    ) -> tuple[PeerSession, bytes]:
        session = self._network.session(node) or await self._network.reach(node)
        message = self._encode_message(session, method, body)
        try:
            return session, await session.request(method, message, within=within)
        except RequestFailedError as exc:
            # Or the copies left by repeated requests would displace other long messages.
            self._fragments.discard(message)
            if exc.status == STATUS_UNKNOWN_METHOD:
                raise UnknownRequestError(
                    "the peer does not support this VM request",
                    why="the peer runs an older release",
                    remedy="upgrade the peer",
                ) from exc
            raise

    @contextlib.contextmanager
    def _report_starting(self, node: str) -> Iterator[None]:
        """Raise PeerStillStartingError in place of the last "starting" response of *node*."""
        try:
            yield
        except NovaCronError as exc:
            response = find_not_serving(exc)
            if response is None:
                raise
            name = next((one.name for one in self.all_nodes() if one.id == node), node)
            raise PeerStillStartingError(
                f"{name} is not ready",
                why=response.why,
                remedy=f"retry in a moment; `novacron components` on {name} shows what it waits for",
            ) from exc

    def _encode_message(self, session: PeerSession, method: str, content: JsonObject) -> bytes:
        message = json.dumps(content).encode()
        if method in COMPRESSED_METHODS or len(message) > max_fragment_bytes(session):
            lz4 = bool(session.peer and session.peer.features & FEATURE_LZ4)
            message = peer_messages.encode(content, lz4=lz4)
        return self._fragments.split(session, message)

    def register_handler(self, method: str, handler: RequestHandler) -> None:
        async def handle_peer_request(session: PeerSession, body: bytes) -> bytes:
            request = peer_messages.decode(
                await self._fragments.reassemble(session, body, TIMEOUT_SECONDS)
            )
            try:
                response = {"answer": await handler(session.node_id, request)}
            except NovaCronError as exc:
                if isinstance(exc, PeerStartingError) and not isinstance(
                    exc, PeerStillStartingError
                ):
                    raise NotServingYetError(exc.what) from exc
                response = {"error": encode_error(exc)}
            return self._encode_message(session, method, response)

        # The component may be restarted while the node runs.
        self._network.remove_handler(method)
        self._network.register_handler(method, handle_peer_request)

    def round_trips(self) -> dict[str, float | None]:
        """Return the round-trip time in seconds to each responsive peer, by node id."""
        now = trio.current_time()
        return {
            session.node_id: session.protocol.link.round_trip.smoothed
            for session in self._network.sessions()
            # A host that lost power does not close its sessions.
            if session.protocol.idle_seconds(now)
            < MAX_SILENT_PINGS * session.protocol.local.ping_interval
        }

    def all_nodes(self) -> list[Node]:
        version = self._network.members_version
        if version != self._nodes[0]:
            rows = self._network.nodes()[1:]
            nodes = [Node(row["node_id"], row["name"] or row["node_id"][:8]) for row in rows]
            self._nodes = version, nodes
        return self._nodes[1].copy()

    async def open_stream(
        self,
        node: str,
        service: str,
        window_bytes: int = WINDOW_BYTES,
        *,
        compress: bool = False,
        lane: int = 0,
        attach: socket.socket | None = None,
        buffers: bool = False,
    ) -> ByteStream:
        if self._dwcp is None and attach is not None:
            attach.close()
        with self._report_starting(node):
            stream = await self._transfers.streams.open(
                node,
                service,
                window_bytes=window_bytes,
                compress=compress,
                lane=lane,
                attach=attach,
                buffers=buffers,
            )
        if self.pba is not None:
            self.pba.attach_stream(stream)
        return stream

    async def supports_lanes(self, node: str) -> bool:
        with self._report_starting(node):
            return await self._transfers.streams.supports_lanes(node)

    def data_fallback(self, node: str, since: float) -> str:
        return "" if self._dwcp is None else self._dwcp.data_paths().fallback_since(node, since)

    def detours(self) -> dict[str, str]:
        return {} if self._dwcp is None else self._dwcp.data_paths().detours()

    @property
    def pba(self) -> BandwidthService | None:
        """The service that predicts and allocates link bandwidth, if it is running."""
        return self._dwcp.pba if self._dwcp is not None else None

    @property
    def migration_lanes(self) -> int:
        return self._dwcp.migration_lanes if self._dwcp is not None else 0

    def serve_streams(
        self,
        service: str,
        handler: StreamHandler,
        *,
        compress: bool = False,
        attach: SocketSupplier | None = None,
        buffers: bool = False,
    ) -> None:
        self._transfers.streams.register(
            service, handler, compress=compress, attach=attach, buffers=buffers
        )

    def stop_serving_streams(self, service: str) -> None:
        with contextlib.suppress(NovaCronError):
            self._transfers.streams.remove_handler(service)

    @property
    def _transfers(self) -> Transfers:
        """The transfer service. Raises NovaCronError if it is unavailable."""
        if self._dwcp is None:
            raise VmUnavailableError("cannot open data streams to other nodes", why=NO_DWCP)
        return self._dwcp.transfers


def memory_window_bytes(round_trip: float | None) -> int:
    """Return the window of one lane of RAM: just enough for 20 Gbit/s, to limit downtime."""
    if round_trip is None:
        return WINDOW_BYTES
    return min(WINDOW_BYTES, max(4, round(round_trip * 2.5e9 / MIB)) * MIB)


async def call_handler(handler: RequestHandler, node: str, body: JsonObject) -> JsonObject:
    """Call *handler* and wrap its response or error for :func:`unwrap_response` on the peer."""
    try:
        return {"answer": await handler(node, body)}
    except NovaCronError as exc:
        return {"error": encode_error(exc)}


def encode_error(exc: NovaCronError) -> JsonObject:
    fields = {"code": exc.code, "what": exc.what, "why": exc.why, "remedy": exc.remedy}
    fields.update(missing_of(exc))
    return fields | {"node": exc.node} if exc.node else fields


def name_of(peers: Peers, id: str) -> str:
    return next((node.name for node in peers.all_nodes() if node.id == id), id[:8])


def unwrap_response(response: JsonObject, node: str = "") -> JsonObject:
    """Return the result in the response of the peer named *node*, or raise its VmError."""
    if "error" in response:
        error = response["error"]
        kind = ERRORS_BY_CODE.get(error["code"], VmError)
        raised = kind(
            error["what"], why=error["why"], remedy=error["remedy"], missing=error.get("missing")
        )
        raise raised.on_node(error.get("node") or node)
    result: JsonObject = response["answer"]
    return result
