"""Asks every node whether it could have a network, before the network is created or changed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, Peers, PeerStartingError, UnknownRequestError
from novacron.orchestration.networks.host_description import describe_lan
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.underlay import find_overlap
from novacron.record import Record
from novacron.vm.errors import VmUnavailableError
from novacron.vm.networks.host_service import NetworkService
from novacron.vm.networks.messages import Status

if TYPE_CHECKING:
    from novacron.orchestration.networks.underlay import Underlay

TIMEOUT_SECONDS: Final = 30.0
"""A node may have to start its network service."""
UNCONNECTED_TIMEOUT_SECONDS: Final = 5.0


class NodeSurvey(Record):
    node: Node
    reachable: bool
    """False also for a node whose release has no guest networks."""
    problem: str = ""
    """Why the node cannot have the network; the other fields may then be unset."""
    mtu: int = 0
    """Of the lan's bridge, or of the underlay."""
    ipv6_underlay: bool = False
    wireguard: bool = False
    vhost_net: bool = False
    overlap: str = ""
    """A route or address of the host that overlaps a private network's subnet."""
    own_addresses: tuple[str, ...] = ()
    """Those of a private network's outside addresses that the host has."""


class _Findings(PeerMessage):
    problem: str = ""
    mtu: int = 0
    ipv6_underlay: bool = False
    wireguard: bool = False
    vhost_net: bool = False
    overlap: str = ""
    own_addresses: tuple[str, ...] = ()


SURVEY: Final = PeerCall("network.survey", GuestNetwork, _Findings)


class Surveyor:
    def __init__(
        self,
        own: Node,
        service: NetworkService,
        peers: Peers,
        find_underlay: Callable[[], Awaitable[Underlay]],
    ) -> None:
        self._own = own
        self._service = service
        self._peers = peers
        self._find_underlay = find_underlay
        SURVEY.serve(peers, self._examine_host)

    async def survey(self, candidate: GuestNetwork) -> list[NodeSurvey]:
        """Return what this node, which is first, and every other one offers to *candidate*."""
        nodes = [self._own, *self._peers.all_nodes()]
        found: dict[str, NodeSurvey] = {}

        async def ask(node: Node) -> None:
            found[node.id] = await self._ask_node(node, candidate)

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(ask, node)
        return [found[node.id] for node in nodes]

    async def _ask_node(self, node: Node, candidate: GuestNetwork) -> NodeSurvey:
        if node == self._own:
            return NodeSurvey(node, True, **dict(await self._examine_host(node.id, candidate)))
        try:
            with trio.fail_after(UNCONNECTED_TIMEOUT_SECONDS):
                if node.id not in self._peers.round_trips():
                    await self._peers.find_node(node.id)
            findings = await SURVEY.call(
                self._peers, node.id, candidate, timeout_seconds=TIMEOUT_SECONDS
            )
        except (UnknownRequestError, PeerStartingError) as exc:
            return NodeSurvey(node, False, exc.why)
        except (NetworkError, trio.TooSlowError):
            return NodeSurvey(node, False, "the node is unreachable")
        except NovaCronError as exc:
            return NodeSurvey(node, True, str(exc))
        return NodeSurvey(node, True, **dict(findings))

    async def _examine_host(self, caller: str, candidate: GuestNetwork) -> _Findings:
        try:
            status = await self._service.status()
            require_features(status, candidate)
            offers = _Findings(wireguard=bool(status.wireguard_key), vhost_net=status.vhost_net)
            if candidate.kind == "lan":
                mtu = await self._service.check_lan(describe_lan(candidate))
                return offers.model_copy(update={"mtu": mtu})
            underlay = await self._find_underlay()
            overlap = await trio.to_thread.run_sync(find_overlap, candidate.subnets)
        except (NovaCronError, ValueError) as exc:
            return _Findings(problem=str(exc))
        return offers.model_copy(
            update={
                "problem": underlay.problem,
                "mtu": underlay.mtu,
                "ipv6_underlay": underlay.is_ipv6,
                "overlap": overlap,
                "own_addresses": tuple({*underlay.host_addresses} & {*candidate.outside_addresses}),
            }
        )


def require_features(status: Status, network: GuestNetwork) -> None:
    """Raise VmUnavailableError if the host lacks a program or kernel feature for *network*."""
    packages = {"ip": "iproute2", "bridge": "iproute2", "tc": "iproute2", "nft": "nftables"}
    if network.kind == "private":
        packages |= {"dnsmasq": "dnsmasq-base"}
    if missing := [name for name in packages if name in status.missing]:
        raise VmUnavailableError(
            f"network {network.name} needs programs that the host lacks",
            why=f"not installed: {', '.join(missing)}",
            remedy=f"apt install {' '.join(sorted({packages[name] for name in missing}))}",
        )
    if network.kind == "private" and not status.vxlan:
        raise VmUnavailableError(
            f"network {network.name} needs VXLAN",
            why="the host's kernel does not have it",
            remedy="run `modprobe vxlan`, or use a lan",
        )
