"""The record of one guest network. ``records.py`` has its collection."""

from __future__ import annotations

from typing import Annotated, Literal

from novacron.cluster.collections.collection import SharedRecord
from novacron.files.stored import OMITTED_IF_EMPTY


class GuestNetwork(SharedRecord):
    """A network. The key is its name, in lower case."""

    name: str
    id: int
    """Unique; names the network's interfaces, and is its VXLAN network identifier."""
    kind: Literal["lan", "private"]
    created_at: float
    bridge: str | None = None
    vlan: int | None = None
    trunk: Annotated[str | None, OMITTED_IF_EMPTY] = None
    """The VLANs that the NICs of an untagged lan may carry tagged, such as ``10,20-29``."""
    subnets: tuple[str, ...] = ()
    """At most one per IP version, IPv4 first; so are the gateways and outside addresses."""
    gateways: tuple[str, ...] = ()
    dns: tuple[str, ...] = ()
    mtu: int
    nat: bool = False
    outside_addresses: tuple[str, ...] = ()
    encrypted: bool = False
    encryption_why: str = ""
    """Why a private network is not encrypted."""
    default: bool = False
    managed_by: Annotated[str | None, OMITTED_IF_EMPTY] = None
    """The name of the apply file that created it."""
