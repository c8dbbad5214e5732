"""This node's replica of the guest networks' records, which needs no quorum and may be stale."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from novacron.cluster.collections.collection import Collection, T
from novacron.orchestration.catalog.records import VMS, VmRecord
from novacron.orchestration.networks.records import (
    CLAIMS,
    GATEWAYS,
    NETWORKS,
    NICS,
    NODES,
    Claim,
    GatewayRecord,
    GuestNetwork,
    NicRecord,
    NodeRecord,
)
from novacron.vm.errors import VmNotFoundError, VmUnavailableError

if TYPE_CHECKING:
    from novacron.cluster.collections.service import Collections
    from novacron.cluster.state.component import StateComponent


class NetworkCatalog:
    """Live views by key; never iterate one across ``await``. They are empty until :meth:`load`."""

    def __init__(self, state: StateComponent | None) -> None:
        self.state = state

    async def load(self) -> None:
        """Wait for the saved replica, without starting the cluster state on a standalone node."""
        if self.state is not None and not self.state.is_standalone:
            await self.state.service()

    async def collections(self) -> Collections:
        """Return the cluster's records for a write, starting the cluster state if necessary."""
        if self.state is None:
            raise VmUnavailableError(
                "guest networks are unavailable",
                why="the state component is not running",
                remedy="see `novacron status`",
            )
        return await self.state.collections()

    @property
    def networks(self) -> Mapping[str, GuestNetwork]:
        return self._view(NETWORKS)

    @property
    def nics(self) -> Mapping[str, NicRecord]:
        return self._view(NICS)

    @property
    def claims(self) -> Mapping[str, Claim]:
        return self._view(CLAIMS)

    @property
    def vms(self) -> Mapping[str, VmRecord]:
        return self._view(VMS)

    @property
    def own_id(self) -> str:
        """This node's id in the records; empty while the cluster state is not running."""
        service = self.state.started_service if self.state is not None else None
        return "" if service is None else service.node_id

    @property
    def is_complete(self) -> bool:
        """Whether a record that the replica lacks does not exist, as far as this node can know."""
        if self.state is None or self.state.is_standalone:
            return True
        service = self.state.started_service
        return service is not None and service.collections.synchronized.is_set()

    @property
    def nodes(self) -> Mapping[str, NodeRecord]:
        return self._view(NODES)

    @property
    def gateways(self) -> Mapping[str, GatewayRecord]:
        return self._view(GATEWAYS)

    def find(self, name: str) -> GuestNetwork:
        """Return the network *name*, in any letter case. Raises VmNotFoundError."""
        network = self.networks.get(name.lower())
        if network is None:
            raise VmNotFoundError(
                f"network {name} does not exist",
                remedy="see `novacron network list`, or create it with `novacron network create`",
            )
        return network

    def _view(self, collection: Collection[T]) -> Mapping[str, T]:
        service = self.state.started_service if self.state is not None else None
        return {} if service is None else service.collections.view(collection)
