"""The component through which the VM layer reaches other nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

import trio

from novacron.component import Component, Criticality, Phase
from novacron.dwcp import Dwcp
from novacron.environment import Identity
from novacron.network import Network
from novacron.orchestration.frame.peers import Node, NodePeers, Peers


class PeerAccess(Component):
    """Joins the network's requests and DWCP's streams into :class:`Peers`."""

    name: ClassVar[str] = "peers"
    phase: ClassVar[Phase] = Phase.SERVICES
    criticality: ClassVar[Criticality] = Criticality.CRITICAL

    own: Node
    peers: Peers

    def __init__(self, identity: Identity, network: Network, dwcp: Dwcp | None) -> None:
        self._identity = identity
        self._network = network
        self._dwcp = dwcp

    async def initialize(self, nursery: trio.Nursery) -> None:
        self.own = Node(self._identity.node_id, self._identity.node_name)
        self.peers = NodePeers(self._network, self._dwcp)

    def follow_data_network(self, named: Callable[[], str]) -> None:
        """Have the data links use the network that *named* returns."""
        if self._dwcp is not None:
            self._dwcp.data_network = named

    async def wait_for_peer(self) -> None:
        """Wait until this node knows another."""
        await self._network.wait_for_member()

    async def shutdown(self) -> None:
        return
