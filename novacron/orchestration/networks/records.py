"""The records of guest networks in the cluster state."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from pydantic import Field

from novacron.cluster.collections.collection import Collection, SharedRecord
from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.units import VmId
from novacron.vm.spec import Publish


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


class NicRecord(SharedRecord):
    """The reservation of a NIC's MAC, addresses and published ports. The key is its MAC."""

    vm_id: VmId
    vm_name: str
    network: str | None = None
    """None for a NIC on a host bridge, which reserves only its MAC."""
    addresses: tuple[str, ...] = ()
    publish: tuple[Publish, ...] = ()
    default_route: bool = True
    """False if an earlier NIC of the VM provides the default route."""
    node: str = ""
    """The id of the node that maintains this record: the one that has or is creating the VM."""
    generation: int = 0
    """The VM's generation on that node; a node with a later one takes the record over."""


class Claim(SharedRecord):
    """Makes an address or a published port unique. The key is NETWORK/ADDRESS or PROTOCOL:PORT."""

    holders: dict[str, str]
    """MACs by address, or by listen address. One counts only while its NIC's record agrees."""


class Guard(SharedRecord):
    """Rewritten with each change of a set of records, so that a commit can require none."""


class NodeRecord(SharedRecord):
    """A node's tunnel endpoint and the networks that it has. The key is its id; only it writes."""

    name: str
    address: str | None = None
    wireguard_key: str | None = None
    vhost_net: bool = False
    ready: tuple[int, ...] = ()
    """The ids of the networks to which it can attach a NIC."""
    problems: dict[str, str] = Field(default_factory=dict)
    """Why it lacks a network, by the network's name."""
    gateway_problems: dict[str, str] = Field(default_factory=dict)
    """Why it fails, or last failed, as the gateway of a network that it has."""
    obstacles: dict[str, str] = Field(default_factory=dict)
    """What on its host cuts off the guests of a network that it has, or collides with that."""
    other_addresses: tuple[str, ...] = ()
    """The host's remaining addresses, which guests must not reach either."""
    cordoned: bool = False
    shuts_down: bool = False


class GatewayRecord(SharedRecord):
    """The node that owns a private network's gateway. The key is the network's name."""

    node: str  # its id
    node_name: str
    since: float  # seconds since the epoch


NETWORKS: Final = Collection("networks", GuestNetwork)
NICS: Final = Collection("nics", NicRecord)
CLAIMS: Final = Collection("nic-claims", Claim)
GUARDS: Final = Collection("network-guards", Guard)
"""The key ``networks`` guards the set of networks, and ``nics/NAME`` the NICs in one."""
NODES: Final = Collection("network-nodes", NodeRecord)
GATEWAYS: Final = Collection("gateways", GatewayRecord)
