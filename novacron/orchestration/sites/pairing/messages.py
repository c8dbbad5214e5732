"""The messages between sites, and those with which a cluster's nodes relay for each other.

Another site may be hostile, so every field has a limit, and its text is made printable.
"""

from typing import Annotated, Final, Literal

from pydantic import AfterValidator, Field

from novacron.component import JsonObject
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.records.pairings import Grants
from novacron.orchestration.sites.pairing.site_peers import MAX_WINDOW_BYTES

MAX_ROOTS: Final = 16
MAX_BUNDLES: Final = 9
MAX_WAIT_SECONDS: Final = 86_400.0


def printable(text: str) -> str:
    return "".join(one if one.isprintable() else " " for one in text[:1000])


def _bounded(grants: Grants) -> Grants:
    """Drop unknown fields too, which a record would keep."""
    return Grants(
        storage_bytes=min(max(grants.storage_bytes, 0), 2**63 - 1),
        pools=tuple(map(printable, grants.pools[:256])),
        networks=tuple(map(printable, grants.networks[:256])),
        projects=tuple(map(printable, grants.projects[:256])),
        may_start=grants.may_start,
        min_history_seconds=min(max(grants.min_history_seconds, 0), 2**31 - 1),
    )


Text = Annotated[str, AfterValidator(printable)]
NodeId = Annotated[str, Field(pattern=r"^[0-9A-Za-z-]{0,64}$")]
TicketName = Annotated[str, Field(pattern=r"^ticket\.[0-9a-f]{32}$")]
Time = Annotated[float, Field(ge=0, lt=2**35)]
Number = Annotated[int, Field(ge=0, lt=2**63)]


class Failure(PeerMessage):
    kind: str = ""
    """Names the class of an error that has no code of its own, or what a not-found error misses."""
    code: str = ""
    what: Text
    why: Text = ""
    remedy: Text = ""
    node: Text = ""


class Authorities(PeerMessage):
    """A site's CAs. ``bundles`` are the signed lists that lead there from earlier ones."""

    roots: tuple[str, ...] = Field((), max_length=MAX_ROOTS)
    number: Number = 0
    is_external: bool = False
    bundles: tuple[str, ...] = Field((), max_length=MAX_BUNDLES)


class Introduction(PeerMessage):
    chain: str
    """The node's certificate and any intermediates, in PEM."""
    authorities: Authorities
    time: Time


class Greeting(Introduction):
    """The accepting node's first message."""

    version: Literal[1] = 1
    nonce: str = Field(max_length=64)


class Claim(Introduction):
    """The dialling node's answer. ``secret`` is that of the token, at the first contact."""

    wire_id: str = Field(max_length=64)
    signature: str = Field(pattern=r"^([0-9a-f]{2}){1,1024}$")
    secret: str = Field("", pattern=r"^[0-9a-f]{0,64}$")


class Verdict(PeerMessage):
    refusal: Failure | None = None


class Inquiry(PeerMessage):
    """Asks for a :class:`Report`, with the numbers of the lists that the asker already has."""

    roots_number: Number
    revoked_number: Number


class SiteNode(PeerMessage):
    id: NodeId
    name: Text
    is_up: bool


class Report(PeerMessage):
    time: Time
    nodes: tuple[SiteNode, ...] = Field(max_length=1024)
    grants: Annotated[Grants, AfterValidator(_bounded)]
    authorities: Authorities | None = None
    revocations: str = ""


class StreamOptions(PeerMessage):
    window_bytes: int = Field(ge=1 << 16, le=MAX_WINDOW_BYTES)
    compress: bool = False
    lane: int = Field(0, ge=0, lt=64)


class Envelope(PeerMessage):
    """A request for ``method``; with ``stream``, for a ticket to the service of that name."""

    source: NodeId
    target: NodeId
    method: str = Field(pattern=r"^[a-z][a-z0-9._-]{0,63}$")
    body: JsonObject = Field(default_factory=dict)
    within: float = Field(gt=0, le=MAX_WAIT_SECONDS)
    stream: StreamOptions | None = None


class Ticket(PeerMessage):
    """A service of the next node, which takes one stream and leads it to ``node``."""

    service: TicketName
    node: NodeId
    compress: bool
    """Whether what comes back is to be compressed."""


class Break(PeerMessage):
    """Tells the next node that the stream of a ticket has broken further along."""

    site: str = ""
    """Only within a cluster."""
    ticket: TicketName


class Reply(PeerMessage):
    answer: JsonObject = Field(default_factory=dict)
    failure: Failure | None = None


class Forward(PeerMessage):
    site: str
    is_outbound: bool
    envelope: Envelope


class ReachQuery(PeerMessage):
    site: str
    size_bytes: float | None = None
    """Asks for a prediction too."""


class Reach(PeerMessage):
    """What one node knows of a site from its own sessions."""

    is_connected: bool = False
    problem: str = ""
    last_contact_at: float | None = None
    round_trip_seconds: float | None = None
    clock_offset_seconds: float | None = None
    granted: Grants | None = None
    nodes: tuple[SiteNode, ...] = ()
    rate: tuple[float, float, float] | None = None


FORWARD: Final = PeerCall("site.forward", Forward, Reply)
BREAK: Final = PeerCall("site.break", Break, Empty)
REACH: Final = PeerCall("site.reach", ReachQuery, Reach)
