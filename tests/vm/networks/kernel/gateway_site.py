"""Two hosts on a LAN, with private networks built by hand and namespaces as guests."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from bench.lab.netns import Lab, Namespace
from novacron.vm.errors import VmError
from novacron.vm.networks.description import HostDescription, PrivateNetwork, port_name
from novacron.vm.networks.kernel import conntrack
from novacron.vm.networks.kernel.gateway import Gateways
from tests.waiting import wait_until

PATIENCE_SECONDS = 60.0
VERSIONS = (4, 6)
BACKEND, OTHER = 7, 8


def lan(version: int, number: int) -> str:
    return f"192.0.2.{number}" if version == 4 else f"2001:db8::{number}"


def private(version: int, number: int, network: int = BACKEND) -> str:
    return f"10.{network}.0.{number}" if version == 4 else f"fd00:{network}::{number}"


def outside_address(version: int) -> str:
    return lan(version, 100)


def mac(number: int, network: int = BACKEND) -> str:
    return f"52:54:00:00:{network:02x}:{number:02x}"


def now() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


eventually = partial(wait_until, within=PATIENCE_SECONDS, every=0.02)


def forward(version: int, port: int, guest: int, target_port: int, protocol: str = "tcp") -> dict:
    return {
        "protocol": protocol,
        "listen": "0.0.0.0" if version == 4 else "::",
        "port": port,
        "target": private(version, guest),
        "target_port": target_port,
    }


def reservation(name: str, number: int, **fields: Any) -> dict:
    addresses = [private(version, number) for version in VERSIONS]
    return {"name": name, "mac": mac(number), "addresses": addresses, **fields}


def gateway(**fields: Any) -> dict:
    """Return a gateway that publishes port 80 of guest 5 as 8080."""
    return {
        "outside_addresses": [outside_address(version) for version in VERSIONS],
        "dns": [lan(4, 1)],
        "forwards": [forward(version, 8080, 5, 80) for version in VERSIONS],
        **fields,
    }


def network(identifier: int, served: dict | None = None, **fields: Any) -> PrivateNetwork:
    return PrivateNetwork.model_validate(
        {
            "id": identifier,
            "name": "backend" if identifier == BACKEND else "other",
            "mtu": 1450,
            "encrypted": False,
            "routers": [f"{private(4, 1, identifier)}/24", f"{private(6, 1, identifier)}/64"],
            "gateway": served,
            **fields,
        }
    )


class Host:
    def __init__(self, namespace: Namespace, number: int, directory: Path) -> None:
        self.namespace = namespace
        self.number = number
        self._directory = directory
        self.gateways = Gateways(directory)
        self._predecessors: list[Gateways] = []
        self.description = HostDescription()

    def restart(self) -> None:
        """Go on as a new service would, with nothing but the state directory."""
        self._predecessors.append(self.gateways)
        self.gateways = Gateways(self._directory)

    def close(self) -> None:
        with self.namespace.entered():
            # The predecessors still have children to reap.
            for gateways in (self.gateways, *self._predecessors):
                gateways.sync(HostDescription())

    def describe(self, *networks: PrivateNetwork, **fields: Any) -> dict[int, VmError]:
        other = 23 - self.number
        peer = {"address": lan(4, other), "other_addresses": [lan(6, other)]}
        self.description = HostDescription.model_validate(
            {"address": lan(4, self.number), "peers": [peer], "networks": networks, **fields}
        )
        return self.sync()

    def sync(self) -> dict[int, VmError]:
        with self.namespace.entered():
            return self.gateways.sync(self.description)

    def renew(self, seconds: float = 600) -> None:
        with self.namespace.entered():
            self.gateways.renew(dict.fromkeys((BACKEND, OTHER), now() + seconds))

    def serve(self, *networks: PrivateNetwork, **fields: Any) -> None:
        self.renew()
        assert self.describe(*networks, **fields) == {}

    def export(self) -> list[conntrack.Connection]:
        with self.namespace.entered():
            return conntrack.export_connections(network(BACKEND))

    def take(self, connections: list[conntrack.Connection]) -> None:
        with self.namespace.entered():
            conntrack.import_connections(network(BACKEND), connections)

    def sysctl(self, path: str) -> str:
        with self.namespace.entered():
            return Path("/proc/sys/net", path).read_text().strip()


class Site:
    """The hosts are numbers 11 and 12 on the LAN; ``outside`` is number 1."""

    def __init__(self, lab: Lab, directory: Path, *, br_netfilter: bool) -> None:
        self._lab = lab
        self.outside = self._namespace("outside", br_netfilter=False)
        self.outside.configure("link add eth0 type bridge", *_addresses(lan, 1))
        self.a, self.b = (
            Host(self._namespace(label, br_netfilter), number, directory / label)
            for label, number in (("a", 11), ("b", 12))
        )
        for host in (self.a, self.b):
            self.outside.configure(
                f"link add to{host.number} up master eth0 type veth "
                f"peer name eth0 netns {host.namespace.name}"
            )
            lines = _addresses(lan, host.number)
            lines += [f"route add default via {lan(version, 1)}" for version in VERSIONS]
            for n in (BACKEND, OTHER):
                lines += [
                    f"link add ncb{n} up address fe:00:00:00:{n:02x}:{host.number} type bridge",
                    f"link add ncx{n} up master ncb{n} type vxlan id {n} dstport 4789 "
                    f"local {lan(4, host.number)} remote {lan(4, 23 - host.number)} dev eth0",
                ]
            host.namespace.configure(*lines)
            host.describe(network(BACKEND), network(OTHER))

    def _namespace(self, label: str, br_netfilter: bool) -> Namespace:
        namespace = self._lab.namespace(label)
        namespace.sysctl(
            {"net.ipv6.conf.all.disable_ipv6": 0, "net.ipv6.conf.default.accept_dad": 0}
        )
        if Path("/proc/sys/net/bridge").exists():
            names = ("net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables")
            namespace.sysctl(dict.fromkeys(names, int(br_netfilter)))
        return namespace

    def guest(
        self, host: Host, number: int, of: int = BACKEND, *, static: bool = True
    ) -> Namespace:
        guest = self._namespace("guest", br_netfilter=False)
        host.namespace.configure(
            f"link add {port_name(mac(number, of))} up mtu 1450 master ncb{of} type veth "
            f"peer name eth0 mtu 1450 address {mac(number, of)} netns {guest.name}"
        )
        if static:
            guest.sysctl({"net.ipv6.conf.eth0.accept_ra": 0})
            guest.configure(
                *_addresses(lambda version, n: private(version, n, of), number),
                f"route add default via {private(4, 1, of)}",
                "route add default via fe80::1 dev eth0",
            )
            # The bridge drops frames until the kernel has noticed the carrier.
            state = ["bridge", "link", "show", "dev", port_name(mac(number, of))]
            eventually(lambda: "state forwarding" in host.namespace.run(state))
        return guest

    def open(self, where: Namespace, address: str, kind: int = socket.SOCK_STREAM) -> socket.socket:
        """Return a socket of the IP version of *address*, which the lab closes."""
        with where.entered():
            opened = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
        opened.settimeout(PATIENCE_SECONDS)
        return self._lab.enter(opened)

    def listen(self, where: Namespace, port: int, kind: int = socket.SOCK_STREAM) -> socket.socket:
        """Listen on every address of both IP versions."""
        listener = self.open(where, "::", kind)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("::", port))
        if kind == socket.SOCK_STREAM:
            listener.listen()
        return listener

    def connect(
        self, where: Namespace, address: str, port: int, listener: socket.socket
    ) -> tuple[socket.socket, socket.socket]:
        """Return the client's and the server's end of a new connection."""
        client = self.open(where, address)
        client.connect((address, port))
        server = self._lab.enter(listener.accept()[0])
        server.settimeout(PATIENCE_SECONDS)
        return client, server

    def send(self, where: Namespace, address: str, port: int, payload: bytes = b"") -> None:
        with self.open(where, address, socket.SOCK_DGRAM) as sender:
            sender.sendto(payload or address.encode(), (address, port))

    def close(self) -> None:
        for host in (self.a, self.b):
            host.close()


def _addresses(address: Callable[[int, int], str], number: int) -> list[str]:
    return [
        "link set eth0 up",
        f"address add {address(4, number)}/24 dev eth0",
        f"address add {address(6, number)}/64 dev eth0 nodad",
    ]


def peer_of(connection: socket.socket) -> str:
    return connection.getpeername()[0].removeprefix("::ffff:")


def exchange(first: socket.socket, second: socket.socket) -> None:
    for sender, receiver in ((first, second), (second, first)):
        sender.sendall(b"x")
        assert receiver.recv(1) == b"x"


def received(listener: socket.socket) -> list[bytes]:
    """Return the datagrams that arrive until the link has been quiet for a moment."""
    found = []
    listener.settimeout(0.1)
    with contextlib.suppress(TimeoutError):
        while True:
            found.append(listener.recv(2000))
    listener.settimeout(PATIENCE_SECONDS)
    return found


def counter(where: Namespace, group: str, name: str) -> int:
    """Return a counter of /proc/net/snmp."""
    with where.entered():
        lines = Path("/proc/thread-self/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith(f"{group}:"))
    return int(values[names.index(name)])
