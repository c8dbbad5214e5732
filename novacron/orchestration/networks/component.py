"""The component for guest networks, their gateways, and the NICs and firewalls of VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.host.guest_networks import networks_of
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.networks.wiring import NetworkServices


class GuestNetworks(Feature["NetworkServices"]):
    name: ClassVar[str] = "guest_networks"
    peer_calls: ClassVar[tuple[str, ...]] = (
        "gateway.prepare",
        "gateway.import",
        "gateway.activate",
        "gateway.hand_over",
        "network.survey",
        "network.echo",
        "network.listeners",
    )

    def __init__(self, orchestration: Orchestration, vms: Vms) -> None:
        super().__init__(orchestration, vms)
        self._vms = vms
        orchestration.hooks.nic_claims.provide(self, lambda services: services.reservations)
        orchestration.hooks.network_checks.provide(self, lambda services: services.availability)
        orchestration.hooks.taps.provide(self, lambda services: services.host_networks)
        orchestration.hooks.connect_port.provide(
            self, lambda services: services.guest_ports.connect
        )

    async def has_records(self) -> bool:
        return await super().has_records() or any(
            map(networks_of, self.host.inventory.vms.values())
        )

    def build(self) -> NetworkServices:
        from novacron.orchestration.networks.wiring import NetworkServices

        return NetworkServices(self.host, self.context, self._vms.services)
