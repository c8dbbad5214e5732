"""The component for guest networks, their gateways, and the NICs and firewalls of VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.host.guest_networks import networks_of
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.networks.wiring import NetworkServices


class GuestNetworks(Feature["NetworkServices"]):
    name: ClassVar[str] = "guest_networks"
    loads: ClassVar[Loads] = Loads.AFTER_READY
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
        self._promise(lambda services: services.port_promises)
        self._provide(orchestration.hooks.nic_claims, lambda services: services.reservations)
        self._provide(orchestration.hooks.network_checks, lambda services: services.availability)
        self._provide(orchestration.hooks.taps, lambda services: services.host_networks)
        self._provide(
            orchestration.hooks.connect_port, lambda services: services.guest_ports.connect
        )

    async def is_needed_by_running_vms(self) -> bool:
        """Guests need their networks, and any member may hold a gateway."""
        return not self.context.is_standalone or any(
            map(networks_of, self.host.inventory.vms.values())
        )

    def build(self) -> NetworkServices:
        from novacron.orchestration.networks.wiring import NetworkServices

        return NetworkServices(self.host, self.context, self._services_of(Vms))
