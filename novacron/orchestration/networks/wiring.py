"""Constructs the services for guest networks."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from novacron.cluster.state.tolerance import why_no_failover
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork, Loop
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.networks.availability import NetworkAvailability
from novacron.orchestration.networks.firewall import Firewalls
from novacron.orchestration.networks.gateways import GatewayOwnership
from novacron.orchestration.networks.guest_ports import GuestPorts
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.host_watch import HostWatch
from novacron.orchestration.networks.listeners import Listeners
from novacron.orchestration.networks.local_nics import LocalNics
from novacron.orchestration.networks.nics import Nics
from novacron.orchestration.networks.port_settings import PortSettings
from novacron.orchestration.networks.promises import port_promises
from novacron.orchestration.networks.reservations import NicReservations
from novacron.orchestration.networks.saved_networks import SavedNetworks
from novacron.orchestration.networks.service import NetworkAdministration
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.tunnel_probe import TunnelProbe
from novacron.orchestration.vms.wiring import VmServices
from novacron.vm.networks.host_service import NetworkService


class NetworkServices(FeatureServices):
    def __init__(self, host: Host, context: NodeContext, vms: VmServices) -> None:
        inventory, own, peers = host.inventory, context.own, context.peers
        topology = self.topology = NetworkTopology(context.cluster)
        self.availability = NetworkAvailability(topology)
        local_nics = self.local_nics = LocalNics(inventory, host.hypervisor, host.power)
        listeners = Listeners(own, peers, local_nics)
        self.reservations = NicReservations(topology, inventory, host.tasks, listeners)
        self.saved_networks = SavedNetworks(topology, inventory, host.records)
        service = NetworkService(context.vm_settings, context.data)
        self.host_networks = HostNetworks(own, service, topology, inventory, local_nics, peers)
        self.guest_ports = GuestPorts(own, topology, host.hypervisor, peers)
        self.tunnel_probe = TunnelProbe(topology, self.host_networks, peers)
        self.gateways = GatewayOwnership(
            topology,
            self.host_networks,
            host.events,
            lambda: host.admission.view([])["cordoned"],
            why_no_failover,
        )
        self.port_promises = partial(port_promises, lambda name: name in self.gateways.missing)
        self.host_watch = HostWatch(
            topology,
            self.host_networks,
            self.tunnel_probe,
            context.vm_settings.bridges,
            self.gateways.serves,
        )
        ports = PortSettings(host, Fence(context.hooks), self.host_networks.sync)
        self.firewalls = Firewalls(inventory, topology, ports, self.host_networks, context)
        self.nics = Nics(host, vms.overlays, topology, self.reservations, ports, vms.vms.view)
        self.networks = NetworkAdministration(
            context, topology, inventory, self.reservations, self.host_networks, self.gateways
        )

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            Loop("apply the guest networks", self.host_networks.run),
            Loop("hold gateways", self.gateways.run),
            Loop("watch the host's network", self.host_watch.run),
            Loop("relay connections to guests", self._relay_to_guests),
            self.reservations.publisher.controller,
            self.saved_networks.controller,
        )

    async def _relay_to_guests(self) -> None:
        await self.host_networks.wait_in_use()
        await self.guest_ports.serve()

    async def leave(self) -> None:
        await self.gateways.leave()

    @property
    def health_problem(self) -> str:
        return self.host_networks.health_problem or self.gateways.health_problem
