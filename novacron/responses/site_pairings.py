"""Responses of the operations on pairings with other sites."""

from typing import Annotated, Literal, TypedDict

from novacron.responses.links import RateBand
from novacron.responses.plans import Planned


class SiteGrants(TypedDict):
    """What one site allows the other."""

    storage_bytes: Annotated[int, "Space for copies and their history; 0 allows none."]
    pools: Annotated[list[str], "Empty: only the default pool."]
    networks: list[str]
    projects: Annotated[list[str], "The granting site's own projects that copies may enter."]
    may_start: Annotated[bool, "Whether the other site may start VMs."]
    min_history_seconds: Annotated[int, "The other site cannot delete rounds that are younger."]


class SiteAddress(TypedDict):
    """An address at which this cluster dials a site."""

    address: str
    problem: Annotated[str, "Why this node's last attempt failed; empty if it did not."]


class SiteMember(TypedDict):
    """A node of another site, as that site reports it."""

    id: str
    name: str
    up: bool


class Site(Planned):
    """A pairing, and how the responding node reaches the other site."""

    name: str
    id: str
    state: Literal["invited", "paired", "revoked"]
    reachable: bool
    problem: Annotated[str, "Why a paired site is unreachable."]
    through: Annotated[str | None, "The node of this cluster that relays; null if none does."]
    last_contact_at: float | None
    round_trip_seconds: float | None
    clock_offset_seconds: Annotated[float | None, "The other site's clock minus this one's."]
    bandwidth: Annotated[RateBand | None, "Predicted towards the site; null until it is measured."]
    addresses: list[SiteAddress]
    listens: Annotated[bool, "Whether the other site may dial this cluster."]
    listener: Annotated[str | None, "Where this node listens for it."]
    listener_problem: str
    nodes: list[SiteMember]
    authorities: Annotated[list[str], "The key hashes of its CAs."]
    grants: Annotated[SiteGrants, "What it may do here."]
    granted: Annotated[SiteGrants | None, "What this site may do there; null before a contact."]
    created_at: float
    paired_at: float | None
    revoked_at: float | None
    token_expires_at: float | None


class SiteList(TypedDict):
    """The pairings, by name."""

    sites: list[Site]


class SiteInvitation(TypedDict):
    """A token for `site.join` on the other cluster."""

    name: str
    token: Annotated[str, "Shown only once, and good for one cluster."]
    expires_at: float
    addresses: Annotated[list[str], "Where the other site will dial this one."]
    warnings: list[str]
