"""What the other parts use of a pairing: the partner's nodes, and handlers for its calls."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, Protocol

from novacron.component import JsonObject
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.orchestration.frame.peer_calls import PeerCall, Request, Response
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.frame.records.pairings import Grants, Pairing
from novacron.record import Record
from novacron.units import MIB

if TYPE_CHECKING:
    from novacron.dwcp.pba.forecasts import Band

ANY_NODE: Final = ""
"""In place of a node's id: whichever node of the other site is reached first."""
MAX_MESSAGE_BYTES: Final = 8 * MIB
"""The longest request or response between sites, as JSON. Anything longer needs a stream."""
MAX_MESSAGE_VALUES: Final = 1 << 18
"""The most JSON values in one. Commas and opening brackets within strings count too."""
MAX_WINDOW_BYTES: Final = 8 * MIB
"""A stream between sites gets at most this window, which the sender can make the receiver hold."""


class SiteStatus(Record):
    """How this node reaches a site now."""

    is_reachable: bool
    problem: str = ""
    """Why it is unreachable."""
    last_contact_at: float | None = None
    """By this node's clock; None if there was none since this node started."""
    round_trip_seconds: float | None = None
    clock_offset_seconds: float | None = None
    """The partner's clock minus this site's."""
    granted: Grants | None = None
    """What the partner last said that it grants this site; only for messages and early checks."""


class SitePeers(Peers, Protocol):
    """The nodes of one other site. It stays valid across outages, edits and pairing again.

    A request or stream raises SiteUnreachableError, a NetworkError, if no connection leads there,
    and SiteRefusedError if the pairing is revoked. ``all_nodes`` is empty until the first contact,
    and ``round_trips`` lists the nodes that are up. Handlers that are registered here serve this
    site alone, and take precedence over those of :class:`Sites`.
    """

    @property
    def name(self) -> str: ...

    def status(self) -> SiteStatus: ...

    async def predict_rate(self, size_bytes: float) -> Band | None:
        """Predict the bytes per second towards the site, over the WAN hop.

        None until a node of this site has filled the link for three seconds in the last hour.
        May ask the other nodes of this cluster, for at most two seconds.
        """

    def link_peer(self, node: str) -> str:
        """Return the id by which ``pba`` knows the link that streams to *node* leave on."""


class SiteCaller(Record):
    """Who calls a handler. All that it sends is untrusted, including which of its nodes it is."""

    pairing: Pairing
    """As recorded at the time of the call; ``pairing.grants`` is what the caller may do."""
    node: Node
    peers: SitePeers
    """For calls back."""


SiteHandler = Callable[[SiteCaller, JsonObject], Awaitable[JsonObject]]
SiteStreamHandler = Callable[[SiteCaller, ByteStream], Awaitable[None]]
SiteSocketSupplier = Callable[[SiteCaller], Awaitable[socket.socket]]


class Sites(Protocol):
    """All pairings of this cluster. Another site reaches only what is registered here."""

    def pairings(self) -> list[Pairing]:
        """Return the pairings in every state, by name."""

    def pairing(self, name: str) -> Pairing:
        """Return a pairing in any state, by its name or id. Raises VmNotFoundError."""

    def peers(self, name: str) -> SitePeers:
        """Return the nodes of a site, by its name or id. Raises VmNotFoundError."""

    def register_handler(self, method: str, handler: SiteHandler) -> None:
        """Serve *method* to every paired site. The caller gets the text of a NovaCronError."""

    def serve(
        self,
        call: PeerCall[Request, Response],
        handler: Callable[[SiteCaller, Request], Awaitable[Response]],
    ) -> None:
        """Like :meth:`register_handler`, for a typed call."""

    def serve_streams(
        self,
        service: str,
        handler: SiteStreamHandler,
        *,
        compress: bool = False,
        attach: SiteSocketSupplier | None = None,
        buffers: bool = False,
    ) -> None:
        """Serve byte streams to every paired site; the options are those of ``Peers``."""

    def stop_serving_streams(self, service: str) -> None: ...
