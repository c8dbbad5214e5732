"""Two hosts with real bridges, tunnels, gateways and filters, whose guests are packet sockets.

The guests have no network stack. So nothing is sent that a test did not send, and nothing is retried.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.lab.netns import Lab
from novacron.cli.vm.firewall import format_firewall
from novacron.orchestration.networks.effective_firewall import Directory
from novacron.orchestration.networks.firewall_view import firewall_view
from novacron.orchestration.networks.host_description import describe_host
from novacron.orchestration.networks.local_nics import LocalNic
from novacron.orchestration.networks.records import (
    GatewayRecord,
    GuestNetwork,
    NicRecord,
    NodeRecord,
)
from novacron.orchestration.networks.vm_filters import VmFilter
from novacron.vm.networks.description import gateway_mac, port_name
from novacron.vm.networks.kernel.port_filter import PortFilter
from novacron.vm.spec import Firewall, Nic, Publish, Vm
from tests.orchestration.networks.simulation import private_network
from tests.vm.networks.kernel.frames import octets
from tests.vm.networks.kernel.gateway_site import (
    BACKEND,
    OTHER,
    PATIENCE_SECONDS,
    VERSIONS,
    Site,
    eventually,
    lan,
    private,
)

_SO_RCVBUFFORCE = 33
_ALL_PROTOCOLS = 3


def _private_network(id: int, name: str, outside: int) -> GuestNetwork:
    return private_network(
        id,
        name=name,
        nat=True,
        subnets=(f"{private(4, 0, id)}/24", f"{private(6, 0, id)}/64"),
        gateways=tuple(private(version, 1, id) for version in VERSIONS),
        outside_addresses=tuple(lan(version, outside) for version in VERSIONS),
        dns=(lan(4, 1),),
    )


NETWORKS = {
    "backend": _private_network(BACKEND, "backend", 100),
    "other": _private_network(OTHER, "other", 101),
    "lan": GuestNetwork(
        name="lan",
        id=9,
        kind="lan",
        created_at=0,
        mtu=1500,
        bridge="br0",
        subnets=("192.0.2.0/24",),
    ),
}
GATEWAY_NODES = {"backend": "a", "other": "b"}
NODES = {
    name: NodeRecord(name=name, address=lan(4, number), other_addresses=(lan(6, number),))
    for name, number in (("a", 11), ("b", 12))
}


@dataclass(frozen=True)
class End:
    """A NIC of a VM, the gateway of backend, or a machine on the LAN."""

    name: str
    network: str
    node: str | None
    number: int

    @property
    def mac(self) -> str:
        return gateway_mac(BACKEND) if self.number == 1 else f"52:54:00:00:00:{self.number:02x}"

    @property
    def interface(self) -> str:
        return f"ncb{BACKEND}" if self.number == 1 else f"end{self.number}"

    def address(self, version: int) -> str:
        if self.network == "lan":
            return lan(version, self.number)
        return private(version, self.number, NETWORKS[self.network].id)


GATEWAY, CLIENT = End("gateway", "backend", None, 1), End("client", "lan", None, 20)
DB, DB_LAN = End("db", "backend", "b", 5), End("db", "lan", "b", 50)
WEB, WEB_LAN = End("web", "backend", "a", 6), End("web", "lan", "a", 60)
APP, VPN = End("app", "backend", "b", 7), End("vpn", "backend", "a", 8)
FAR = End("far", "other", "a", 9)
NICS = (DB, DB_LAN, WEB, WEB_LAN, APP, VPN, FAR)
PUBLISHED = {DB: {("tcp", 8080): 80, ("udp", 5353): 53}, WEB: {("tcp", 9090): 81}}


def _nic(end: End) -> Nic:
    """On the lan, db has only an IPv4 address reserved, and web none."""
    return Nic(
        id=end.mac,
        kind=NETWORKS[end.network].kind,
        network=end.network,
        mac=end.mac,
        ipv4=None if end == WEB_LAN else end.address(4),
        ipv6=None if end.network == "lan" else end.address(6),
        anti_spoofing=end != VPN,
        publish=tuple(
            Publish(protocol=protocol, host_address=listen, host_port=port, guest_port=target)
            for (protocol, port), target in PUBLISHED.get(end, {}).items()
            for listen in ("0.0.0.0", lan(6, 100))
        ),
    )


def nics_of(name: str) -> tuple[Nic, ...]:
    return tuple(_nic(end) for end in NICS if end.name == name)


def host_mac(node: str) -> str:
    return f"02:00:00:00:00:0{node}"


class FirewallSite:
    def __init__(self, lab: Lab, directory: Path, *, br_netfilter: bool) -> None:
        site = lab.enter(contextlib.closing(Site(lab, directory, br_netfilter=br_netfilter)))
        self._hosts = {"a": site.a, "b": site.b}
        self._filters = {name: PortFilter() for name in self._hosts}
        guests = lab.namespace("guests")
        guests.sysctl({"net.ipv6.conf.default.disable_ipv6": 1})
        veth = f"type veth peer name {{}} netns {guests.name}".format
        site.outside.configure(f"link add client up master eth0 {veth(CLIENT.interface)}")
        for name, host in self._hosts.items():
            site.outside.configure(
                f"link add lan{name} up master eth0 type veth peer name up0 netns {host.namespace.name}"
            )
            lines = ["link add br0 up type bridge", "link set up0 up master br0"]
            for end in (one for one in NICS if one.node == name):
                bridge = NETWORKS[end.network].bridge or f"ncb{NETWORKS[end.network].id}"
                lines += [f"link add {port_name(end.mac)} up master {bridge} {veth(end.interface)}"]
            host.namespace.configure(*lines, f"link set eth0 address {host_mac(name)}")
        guests.configure(*(f"link set {end.interface} up" for end in (*NICS, CLIENT)))
        self._sockets = {}
        for end in (*NICS, CLIENT, GATEWAY):
            with (site.a.namespace if end == GATEWAY else guests).entered():
                opened = self._sockets[end] = lab.enter(
                    socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
                )
            opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 24)
            opened.bind((end.interface, _ALL_PROTOCOLS))
        self.enforce({})
        for name, host in self._hosts.items():
            # The frames are hand-made, and have no transport checksums.
            host.namespace.sysctl({"net.netfilter.nf_conntrack_checksum": 0})
            host.namespace.configure(*_neighbours(name))
        for where in site.outside, site.a.namespace, site.b.namespace:
            eventually(lambda where=where: "state disabled" not in where.run(["bridge", "link"]))

    def enforce(
        self, firewalls: Mapping[str, Firewall], *, db_routes_here: bool = True
    ) -> dict[str, str]:
        """Load the firewalls, which are by VM, and return what `vm firewall` prints for each VM.

        Unless *db_routes_here*, the gateway hides every client of db's published ports.
        """
        vms = {
            end.name: Vm(
                id=end.name,
                name=end.name,
                memory_bytes=1 << 26,
                nics=nics_of(end.name),
                firewall=firewalls.get(end.name),
            )
            for end in NICS
        }
        records = {
            nic.mac: NicRecord(
                vm_id=vm.id,
                vm_name=vm.name,
                network=nic.network,
                addresses=tuple(filter(None, (nic.ipv4, nic.ipv6))),
                publish=nic.publish,
                default_route=db_routes_here or vm.name != "db",
            )
            for vm in vms.values()
            for nic in vm.nics
        }
        listed = {id: VmFilter.model_validate(vm.model_dump(mode="json")) for id, vm in vms.items()}
        owners = {
            n: GatewayRecord(node=on, node_name=on, since=0) for n, on in GATEWAY_NODES.items()
        }
        for name, host in self._hosts.items():
            host.description, invalid, faults = describe_host(
                NETWORKS,
                records,
                {id: node for id, node in NODES.items() if id != name},
                owners,
                [LocalNic(_nic(end), firewalls.get(end.name)) for end in NICS if end.node == name],
                [network for network, node in GATEWAY_NODES.items() if node == name],
                NODES[name].address,
                nodes=NODES.values(),
                vms=listed,
            )
            host.renew(3600)
            assert (invalid, faults, host.sync()) == ({}, [], {})
            with host.namespace.entered():
                self._filters[name].sync(host.description)
        directory = Directory(NETWORKS, records, NODES.values(), listed)
        names = {id: id for id in vms}
        return {id: format_firewall(firewall_view(vm, directory, names)) for id, vm in vms.items()}

    def deliver(self, sender: End, receiver: End, frames: Sequence[bytes]) -> dict[bytes, bytes]:
        """Send *frames*; return those that arrive, by the eight bytes with which each ends.

        No filter may drop the last one. As it follows the others on their path, whatever has not
        arrived by then was dropped, however slow the machine is.
        """
        listener, arrived = self._sockets[receiver], {}
        listener.settimeout(PATIENCE_SECONDS)
        with _on_one_cpu():
            for frame in frames:
                self._sockets[sender].send(frame)
        while frames[-1][-8:] not in arrived:
            frame, (_, _, kind, *_) = listener.recvfrom(2000)
            if kind != socket.PACKET_OUTGOING and frame[:6] == octets(receiver.mac):
                arrived[frame[-8:]] = frame
        return arrived


def answer(frame: bytes, tag: bytes) -> bytes:
    """Return the reply to a TCP segment, a UDP datagram or a ping, ending in *tag*."""
    at, size, protocol = (26, 4, frame[23]) if frame[12:14] == b"\x08\x00" else (22, 16, frame[20])
    source, target, rest = struct.unpack(f"{size}s{size}s{len(frame) - at - 2 * size}s", frame[at:])
    echo_reply = {1: b"\x00", 58: b"\x81"}.get(protocol)
    rest = echo_reply + rest[1:] if echo_reply else rest[2:4] + rest[:2] + rest[4:]
    return frame[6:12] + frame[:6] + frame[12:at] + target + source + rest[:-8] + tag


def _neighbours(node: str) -> Iterator[str]:
    """Nobody would answer ARP; and a packet that waited for it could be overtaken."""
    entry = "neighbour replace {} lladdr {} nud permanent dev {}".format
    for version in VERSIONS:
        for end in (*NICS, CLIENT):
            if end.network == "lan":
                yield entry(end.address(version), end.mac, "eth0")
            elif GATEWAY_NODES[end.network] == node:
                yield entry(end.address(version), end.mac, f"ncb{NETWORKS[end.network].id}")
        for network, owner in GATEWAY_NODES.items():
            if owner != node:
                outside = NETWORKS[network].outside_addresses[version == 6]
                for address in outside, lan(version, 11 if owner == "a" else 12):
                    yield entry(address, host_mac(owner), "eth0")


@contextlib.contextmanager
def _on_one_cpu() -> Iterator[None]:
    """The kernel keeps frames in order only there."""
    cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cpus)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, cpus)
