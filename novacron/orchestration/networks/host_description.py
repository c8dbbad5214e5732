"""Derives what this host's guest networks should look like from the records and the local NICs.

An invalid record costs only what depends on it: a NIC whose firewall cannot be described is closed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from ipaddress import ip_address, ip_interface, ip_network

from pydantic import ValidationError

from novacron.orchestration.networks.addresses import allowed_vlans
from novacron.orchestration.networks.checkpoints import checkpoints_of, needs_checkpoints
from novacron.orchestration.networks.effective_firewall import (
    CLOSED,
    Directory,
    effective_firewall,
)
from novacron.orchestration.networks.local_nics import LocalNic
from novacron.orchestration.networks.records import (
    GatewayRecord,
    GuestNetwork,
    NicRecord,
    NodeRecord,
)
from novacron.orchestration.networks.vm_filters import VmFilter
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.networks.description import (
    Checkpoint,
    Forward,
    Gateway,
    Host,
    HostDescription,
    Lan,
    Listener,
    Peer,
    Port,
    PrivateNetwork,
    Zone,
)
from novacron.vm.spec import Firewall, Nic


class Described(Record):
    description: HostDescription
    invalid_networks: Mapping[str, str]
    """Why each network that is left out cannot be described, by name."""
    faults: Sequence[str]
    """The other records that were invalid."""


def describe_host(
    networks: Mapping[str, GuestNetwork],
    reservations: Mapping[str, NicRecord],
    peers: Mapping[str, NodeRecord],
    owners: Mapping[str, GatewayRecord],
    local_nics: Iterable[LocalNic],
    gateways: Collection[str],
    address: str | None,
    *,
    nodes: Iterable[NodeRecord] = (),
    vms: Mapping[VmId, VmFilter] | None = None,
) -> Described:
    """Describe the host at the tunnel *address*, which serves the networks named in *gateways*.

    *nodes* and *vms* are those of the whole cluster, for the firewalls.
    """
    builder = _Builder(Directory(networks, reservations, nodes, vms or {}))
    described: dict[str, Lan | PrivateNetwork] = {}
    invalid = {}
    for name, network in sorted(networks.items()):
        try:
            if any(other.id == network.id for other in described.values()):
                raise ValueError(f"another network has the id {network.id}")
            described[name] = builder.network(network, is_gateway=name in gateways)
        except ValueError as exc:
            invalid[name] = f"the network's record is invalid: {_first_cause(exc)}"
    ports = []
    for local in sorted(local_nics, key=lambda one: one.nic.mac):
        if local.nic.network in described:
            with builder.skipping(f"NIC {local.nic.mac}"):
                ports.append(builder.port(described[local.nic.network].id, local))
    own = None if address is None else ip_address(address)
    tunnels = {}
    for id, node in sorted(peers.items()):
        if own is not None and node.address is not None:
            with builder.skipping(f"node {node.name}"):
                served = [name for name in described if name in owners and owners[name].node == id]
                peer = builder.peer(node, served)
                if peer.address.version == own.version and peer.address != own:
                    tunnels[peer.address] = peer
    description = HostDescription(
        address=own,
        peers=tuple(tunnels.values()),
        networks=tuple(described.values()),
        ports=tuple(ports),
        checkpoints=tuple(builder.checkpoints(gateways)),
    )
    return Described(description, invalid, builder.faults)


def describe_ports(
    nics: Iterable[Nic], firewall: Firewall, directory: Directory
) -> list[tuple[Nic, Port, PrivateNetwork | None]]:
    """Return those of a VM's *nics* that get a port, each with it and with its private network."""
    builder, found = _Builder(directory), []
    for nic in nics:
        if (record := directory.networks.get(nic.network or "")) is not None:
            with builder.skipping(f"NIC {nic.mac}"):
                network = builder.network(record, is_gateway=False)
                port = builder.port(network.id, LocalNic(nic, firewall))
                found.append((nic, port, network if isinstance(network, PrivateNetwork) else None))
    return found


def describe_lan(network: GuestNetwork) -> Lan:
    """Raises ValueError if the record is invalid."""
    return Lan(id=network.id, name=network.name, bridge=network.bridge or "", vlan=network.vlan)


class _Builder:
    def __init__(self, directory: Directory) -> None:
        self.faults: list[str] = []
        self._directory = directory
        self._by_network = directory.by_network
        self._reservations = directory.reservations
        networks = directory.networks.values()
        self._outside = {one for network in networks for one in network.outside_addresses}
        self._private_by_vm: dict[str, set[str]] = defaultdict(set)
        for network in (one for one in networks if one.kind == "private"):
            for _, record in self._by_network[network.name]:
                self._private_by_vm[record.vm_id].add(network.name)

    @contextmanager
    def skipping(self, subject: str) -> Iterator[None]:
        try:
            yield
        except ValueError as exc:
            self.faults.append(f"{subject}: {_first_cause(exc)}")

    def network(self, network: GuestNetwork, *, is_gateway: bool) -> Lan | PrivateNetwork:
        if network.kind == "lan":
            return describe_lan(network)
        prefixes = {one.version: one.prefixlen for one in map(ip_network, network.subnets)}
        routers = [one for one in map(ip_address, network.gateways) if one.version in prefixes]
        return PrivateNetwork(
            id=network.id,
            name=network.name,
            mtu=network.mtu,
            encrypted=network.encrypted,
            routers=tuple(ip_interface((one, prefixes[one.version])) for one in routers),
            gateway=self._gateway(network) if is_gateway else None,
        )

    def _gateway(self, network: GuestNetwork) -> Gateway:
        hosts = []
        forwards: dict[object, Forward] = {}
        for mac, record in self._by_network[network.name]:
            if not record.addresses:
                continue
            with self.skipping(f"the reservation of NIC {mac}"):
                host = Host(
                    name=record.vm_name,
                    mac=mac,
                    addresses=tuple(map(ip_address, record.addresses)),
                    default_route=record.default_route,
                    other_networks=tuple(
                        sorted(self._private_by_vm[record.vm_id] - {network.name})
                    ),
                )
                hosts.append(host)
                for port in record.publish:
                    with self.skipping(f"published port {port.host_port} of {record.vm_name}"):
                        listen = ip_address(port.host_address)
                        for target in host.addresses:
                            if target.version == listen.version:
                                forwards[port.protocol, listen, port.host_port] = Forward(
                                    protocol=port.protocol,
                                    listen=listen,
                                    port=port.host_port,
                                    target=target,
                                    target_port=port.guest_port,
                                )
        return Gateway(
            nat=network.nat,
            outside_addresses=tuple(map(ip_address, network.outside_addresses)),
            dns=tuple(map(ip_address, network.dns)),
            hosts=tuple(hosts),
            forwards=tuple(forwards.values()),
            other_zones=tuple(
                map(self._zone, sorted({name for host in hosts for name in host.other_networks}))
            ),
        )

    def _zone(self, network: str) -> Zone:
        hosts = []
        for mac, record in self._by_network[network]:
            with self.skipping(f"the reservation of NIC {mac}"):
                addresses = tuple(map(ip_address, record.addresses))
                hosts.append(Host(name=record.vm_name, mac=mac, addresses=addresses))
        return Zone(network=network, hosts=tuple(hosts))

    def peer(self, node: NodeRecord, gateways: Iterable[str]) -> Peer:
        published = []
        for name in gateways:
            for mac, record in self._by_network[name]:
                for port in record.publish:
                    with self.skipping(f"the reservation of NIC {mac}"):
                        listen = ip_address(port.host_address)
                        published.append(
                            Listener(protocol=port.protocol, listen=listen, port=port.host_port)
                        )
        others = (one for one in node.other_addresses if one not in self._outside)
        return Peer(
            address=ip_address(node.address or ""),
            wireguard_key=node.wireguard_key,
            other_addresses=tuple(map(ip_address, others)),
            published=tuple(published),
        )

    def port(self, network: int, local: LocalNic) -> Port:
        nic = local.nic
        try:
            firewall = effective_firewall(local.firewall, [nic], self._directory)
        except ValueError as exc:
            self.faults.append(f"the firewall of NIC {nic.mac}: {_first_cause(exc)}")
            firewall = CLOSED
        rules = tuple(one.rule for one in firewall.rules)
        reservation = self._reservations.get(nic.mac)
        return Port(
            network=network,
            mac=nic.mac.lower(),
            addresses=tuple(ip_address(one) for one in (nic.ipv4, nic.ipv6) if one),
            default_route=reservation is None or reservation.default_route,
            anti_spoofing=nic.anti_spoofing,
            limit_bits_per_second=nic.limit_bits_per_second,
            # Whatever way the NIC came by, and whenever the network's list was narrowed.
            trunk=allowed_vlans(nic.trunk, self._directory.networks[nic.network or ""]),
            inbound=firewall.inbound,
            outbound=firewall.outbound,
            rules=rules,
        )

    def checkpoints(self, gateways: Collection[str]) -> Iterator[Checkpoint]:
        for id, vm in sorted(self._directory.vms.items()) if gateways else ():
            for nic in vm.nics:
                record = self._reservations.get(nic.mac.lower())
                if record and record.vm_id == id and needs_checkpoints(vm.firewall, nic):
                    with self.skipping(f"the firewall of NIC {nic.mac}"):
                        yield from checkpoints_of(
                            vm.firewall, nic, record, self._directory, gateways
                        )


def _first_cause(exc: ValueError) -> str:
    if not isinstance(exc, ValidationError):
        return str(exc)
    first = exc.errors()[0]
    return f"{'.'.join(map(str, first['loc']))}: {first['msg']}"
