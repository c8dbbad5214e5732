"""Connections through the outside address survive a change of the gateway."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from novacron.vm.errors import VmInvalidError
from novacron.vm.networks.kernel import conntrack
from tests.vm.networks.kernel.gateway_fixtures import site as site
from tests.vm.networks.kernel.gateway_fixtures import with_and_without_br_netfilter
from tests.vm.networks.kernel.gateway_site import (
    BACKEND,
    OTHER,
    VERSIONS,
    Host,
    Site,
    counter,
    eventually,
    exchange,
    forward,
    gateway,
    lan,
    network,
    outside_address,
)

pytestmark = pytest.mark.slow


def hand_over(old: Host, new: Host, *, copy: bool = True) -> None:
    assert new.describe(network(BACKEND, gateway())) == {}
    old.describe(network(BACKEND))
    if copy:
        new.take(
            [conntrack.Connection.model_validate_json(c.model_dump_json()) for c in old.export()]
        )
    new.renew()


class Download:
    """Blocks of 32 KiB in mid-transfer, paced so that they cost little CPU."""

    def __init__(self, sender: socket.socket, receiver: socket.socket) -> None:
        self.sender, self.receiver = sender, receiver
        self.sent = self.received = 0

    def send(self, stop: threading.Event) -> None:
        while not stop.wait(0.005):
            self.sender.sendall(bytes(32768))
            self.sent += 32768
        self.sender.shutdown(socket.SHUT_WR)

    def receive(self) -> None:
        while data := self.receiver.recv(1 << 20):
            self.received += len(data)

    def await_progress(self) -> None:
        goal = self.sent + 200_000  # more than a window without scaling
        eventually(lambda: self.received > goal)


@with_and_without_br_netfilter
def test_connections_survive_handovers_without_a_reset(site: Site) -> None:
    web, neighbour = site.guest(site.a, 5), site.guest(site.b, 6)
    site.a.serve(network(BACKEND, gateway()))
    inside, outside = site.listen(web, 80), site.listen(site.outside, 9000)

    def connections() -> list[tuple[socket.socket, socket.socket]]:
        """Inbound, outbound and hairpin, with either end first."""
        return [
            site.connect(*route)[::order]
            for version in VERSIONS
            for route in (
                (site.outside, outside_address(version), 8080, inside),
                (neighbour, lan(version, 1), 9000, outside),
                (neighbour, outside_address(version), 8080, inside),
            )
            for order in (1, -1)
        ]

    idle, downloads = connections(), [Download(*ends) for ends in connections()]
    stop = threading.Event()
    with ThreadPoolExecutor(2 * len(downloads)) as pool:
        tasks = [t for d in downloads for t in (pool.submit(d.send, stop), pool.submit(d.receive))]
        try:
            for old, new in ((site.a, site.b), (site.b, site.a)):
                downloads[0].await_progress()
                hand_over(old, new)
                for ends in idle:
                    exchange(*ends)
                for download in downloads:
                    download.await_progress()
        finally:
            stop.set()
        for task in tasks:
            task.result()
    assert all(download.received == download.sent for download in downloads)
    everyone = (web, neighbour, site.outside, site.a.namespace, site.b.namespace)
    assert [counter(namespace, "Tcp", "OutRsts") for namespace in everyone] == [0] * 5


def test_connections_resume_without_a_copy_also_over_stale_entries(site: Site) -> None:
    web = site.guest(site.a, 5)
    site.a.serve(network(BACKEND, gateway()))
    inside, outside = site.listen(web, 80), site.listen(site.outside, 9000)
    # Otherwise the kernel would forget the windows when the gateway turns tracking on again.
    rule = "chain input { type filter hook input priority 0; ct state established accept; }"
    site.a.namespace.run(["nft", f"table inet host {{ {rule}; }}"])
    pairs = []
    for version in VERSIONS:
        pairs += [
            site.connect(site.outside, outside_address(version), 8080, inside)[::order]
            for order in (1, -1)
        ]
        pairs.append(site.connect(web, lan(version, 1), 9000, outside))
    unknown = site.connect(web, lan(4, 1), 9000, outside)
    for old, new in ((site.a, site.b), (site.b, site.a)):
        hand_over(old, new, copy=False)
        # Nobody knows where this belongs until the guest speaks, and nobody resets it.
        unknown[1].sendall(b"x")
        for first, second in pairs:
            for _ in range(40):  # beyond any window that the old gateway remembers
                first.sendall(bytes(8192))
                left = 8192
                while left:
                    left -= len(second.recv(left))
            exchange(first, second)
        unknown[0].sendall(b"x")
        assert [end.recv(1) for end in unknown] == [b"x", b"x"]
    everyone = (web, site.outside, site.a.namespace, site.b.namespace)
    assert [counter(namespace, "Tcp", "OutRsts") for namespace in everyone] == [0] * 4


def test_only_movable_connections_of_the_network_are_copied(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    web, stranger = site.guest(site.a, 5), site.guest(site.a, 5, OTHER)
    other = network(OTHER, gateway(outside_addresses=[lan(4, 101)], forwards=[]))
    site.a.serve(network(BACKEND, gateway()), other)
    inside, outside = site.listen(web, 80), site.listen(site.outside, 9000)
    site.a.namespace.sysctl({"net.netfilter.nf_conntrack_udp_timeout": 600})
    site.send(web, lan(4, 1), 9000)
    site.connect(site.outside, lan(4, 11), 8080, inside)  # bound to this host
    for client in (web, stranger, site.a.namespace):
        site.connect(client, lan(4, 1), 9000, outside)
    site.a.renew(0)
    exported = site.a.export()
    assert [(c.protocol, str(c.original.source)) for c in exported] == [
        ("tcp", "10.7.0.5"),
        ("udp", "10.7.0.5"),
    ]
    site.b.take(exported)
    assert [(c.original, c.reply) for c in site.b.export()] == [
        (c.original, c.reply) for c in exported
    ]
    with site.b.namespace.entered(), pytest.raises(VmInvalidError, match="cannot take over"):
        conntrack.import_connections(other, exported)
    monkeypatch.setattr(conntrack, "MAX_CONNECTIONS", 1)
    assert [connection.protocol for connection in site.a.export()] == ["tcp"]


def test_steady_udp_flows_follow_a_change(site: Site) -> None:
    first, second = site.guest(site.a, 5), site.guest(site.a, 6)
    site.a.serve(network(BACKEND, gateway()))
    client = site.listen(site.outside, 5000, socket.SOCK_DGRAM)
    for receiver, guests in ((site.a.namespace, []), (first, [5]), (second, [6])):
        listener = site.listen(receiver, 5000, socket.SOCK_DGRAM)
        forwards = [forward(4, 5000, guest, 5000, "udp") for guest in guests]
        site.a.describe(network(BACKEND, gateway(forwards=forwards)))
        client.sendto(b"x", (f"::ffff:{lan(4, 11)}", 5000))
        assert listener.recv(1) == b"x"
    sender = site.listen(first, 6000, socket.SOCK_DGRAM)
    for address in (lan(6, 100), lan(6, 101)):
        site.a.describe(network(BACKEND, gateway(outside_addresses=[address])))
        sender.sendto(b"x", (lan(6, 1), 5000))
        assert client.recvfrom(1)[1][0] == address
