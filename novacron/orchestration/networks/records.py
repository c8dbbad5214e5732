"""The records of guest networks in the cluster state."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pydantic import Field

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
    T,
)
from novacron.orchestration.networks.definition import check_new, is_default_beside
from novacron.orchestration.networks.guest_network import GuestNetwork as GuestNetwork
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Publish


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


def _restore_network(restore: Restore, name: str, network: GuestNetwork) -> Decision:
    """A network does not return beside a newer one that has replaced it."""
    others = list(restore.live(NETWORKS).values())
    if why := _conflict(network, others):
        return Decision(None, skipped=(f"network {name}: {why}",))
    if network.default and any(is_default_beside(name, other) for other in others):
        network = network.model_copy(update={"default": False})
    return Decision(network, Note(f"network {name}"))


def _conflict(network: GuestNetwork, others: list[GuestNetwork]) -> str:
    try:
        check_new(network, others, "")
    except VmConflictError as exc:
        return exc.why or exc.what
    except ValueError as exc:
        return f"its record is invalid: {exc}"
    return next((f"network {one.name} has its id" for one in others if one.id == network.id), "")


def _with_network(network_of: Callable[[str, T], str]) -> Saved[T]:
    """Return the rule of records that do not return if their network is skipped."""

    def if_missing(restore: Restore, key: str, record: T) -> Decision:
        network = restore.decision(NETWORKS, network_of(key, record))
        return Decision(None if network is not None and network.record is None else record)

    return Saved(if_missing)


NETWORKS: Final = Collection("networks", GuestNetwork, Saved(_restore_network))
NICS: Final = Collection("nics", NicRecord, _with_network(lambda mac, nic: nic.network or ""))
CLAIMS: Final = Collection(
    "nic-claims", Claim, _with_network(lambda key, _: key.rpartition("/")[0])
)
GUARDS: Final = Collection(
    "network-guards", Guard, _with_network(lambda key, _: key.partition("/")[2])
)
"""The key ``networks`` guards the set of networks, and ``nics/NAME`` the NICs in one."""
NODES: Final = Collection("network-nodes", NodeRecord, BOOKKEEPING)
GATEWAYS: Final = Collection("gateways", GatewayRecord, _with_network(lambda key, _: key))
