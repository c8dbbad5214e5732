"""What guest networks need of a full kernel: VLANs, WireGuard, vhost-net, and Debian's netfilter."""

from __future__ import annotations

import contextlib
import fcntl
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.lab.netns import Lab
from novacron.vm.networks.description import Lan, Peer
from novacron.vm.networks.kernel.port_filter import PortFilter
from tests.lab.guest.commands import run
from tests.vm.networks.kernel import gateway_site as gs
from tests.vm.networks.kernel.test_dnsmasq import AAAA, offer, resolve
from tests.vm.networks.reconciled_hosts import Host, port, private

_ALL_PROTOCOLS = 3
_VHOST_GET_FEATURES = 0x8008AF00


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[tuple[Host, Host]]:
    """Two hosts, joined by cable0 between 10.77.0.1 and 10.77.0.2."""
    run("modprobe", "-a", "tun", "vhost_net")  # elsewhere, udev creates their devices beforehand
    with Lab() as lab:
        a, b = Host(lab, "a", tmp_path), Host(lab, "b", tmp_path)
        lab.veth(a.namespace, b.namespace)
        yield a, b


def test_vlans_are_apart_and_cross_between_both_kinds_of_bridge(hosts: tuple[Host, Host]) -> None:
    filtering, plain = hosts
    for host, option in (filtering, 1), (plain, 0):
        host.namespace.configure(
            f"link add br0 up type bridge vlan_filtering {option}", "link set cable0 master br0"
        )
    filtering.namespace.run(["bridge", "vlan", "add", "vid", "19-21", "dev", "cable0"])
    vlans = {1: None, 2: 20, 3: 30}
    lans = [Lan(id=id, name="lan", bridge="br0", vlan=vlan) for id, vlan in vlans.items()]
    ports = [port(1, 1), port(2, 2), port(1, 3), port(2, 4)]
    [(id, problem)] = filtering.apply(networks=lans, ports=ports[:2]).items()
    assert (id, "no uplink" in problem.why) == (3, True)
    assert plain.apply(networks=lans[:2], ports=ports[2:]) == {}
    untagged_a, tagged_a = map(filtering.plug, ports[:2])
    untagged_b, tagged_b = map(plain.plug, ports[2:])

    def received(payload: bytes) -> list[bool]:
        return [one.has_received(payload) for one in (untagged_a, tagged_a, untagged_b, tagged_b)]

    assert received(untagged_a.reach(untagged_b)) == [False, False, True, False]
    assert received(tagged_a.reach(tagged_b)) == [False, False, False, True]
    assert received(tagged_b.reach(tagged_a)) == [False, True, False, False]
    tagged_a.reach(tagged_b, bytes(1500 - 16), unicast=True)


def test_an_encrypted_network_has_nothing_in_clear_text_on_the_wire(
    hosts: tuple[Host, Host],
) -> None:
    addresses, ports = ("10.77.0.1", "10.77.0.2"), (port(1, 1), port(1, 2))
    peers = [
        Peer(address=address, wireguard_key=host.reconciler.wireguard.public_key)
        for host, address in zip(hosts, addresses, strict=True)
    ]
    networks = [private(1, encrypted=True)]
    for host, address, own in zip(hosts, addresses, ports, strict=True):
        assert host.apply(address=address, peers=peers, networks=networks, ports=[own]) == {}
    a, b = hosts
    assert stat.S_IMODE((a.directory / "wireguard.key").stat().st_mode) == 0o600
    web, db = a.plug(ports[0], queues=2), b.plug(ports[1])
    assert (len(web.taps), len(web.vhosts)) == (2, 2)
    assert any(fcntl.ioctl(web.vhosts[1], _VHOST_GET_FEATURES, bytes(8)))

    with a.namespace.entered():
        wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    with wire:
        wire.bind(("cable0", _ALL_PROTOCOLS))
        web.reach(db, b"secret")
        db.reach(web, b"secret".ljust(1370 - 16), unicast=True)
        a.namespace.configure("link set ncwg down")
        web.send(b"secret")
        web.send(b"secret", db.mac)
        a.restart()
        web.reach(db, b"secret", unicast=True)
        wire.setblocking(False)
        packets = []
        with contextlib.suppress(BlockingIOError):
            while True:
                packets.append(wire.recv(65536))
    assert max(map(len, packets)) > 1370 + 100, "the largest frame crossed in one packet"
    assert not any(b"secret" in packet or web.mac in packet for packet in packets)

    assert a.apply(address=addresses[0], networks=networks, ports=ports[:1]) == {}
    assert a.tunnel_entries("ncx1") == set()
    assert a.namespace.run(["wg", "show", "ncwg", "peers"]) == ""


def test_the_gateway_and_the_port_filter_work_on_debians_kernel(tmp_path: Path) -> None:
    run("modprobe", "-a", "tun", "br_netfilter")  # the latter needs the most rules
    with Lab() as lab, contextlib.closing(gs.Site(lab, tmp_path, br_netfilter=True)) as site:
        a, b, web = site.a, site.b, site.guest(site.b, 5)
        nic = gs.reservation("web", 5)
        served, unserved = gs.network(gs.BACKEND, gs.gateway(hosts=[nic])), gs.network(gs.BACKEND)
        filtered = {
            "network": gs.BACKEND,
            "mac": nic["mac"],
            "addresses": nic["addresses"],
            "inbound": "deny",
            "limit_bits_per_second": 10**9,
            "rules": [{"action": "allow", "direction": "in", "protocol": "any", "ports": (80, 80)}],
        }
        b.describe(unserved, ports=[filtered])
        handles = set()
        for _ in range(2):
            with b.namespace.entered():
                PortFilter().sync(b.description)
            listed = b.namespace.run(["nft", "--handle", "list table bridge novacron"])
            handles.add(listed.splitlines()[0])
        assert len(handles) == 1, "a table that is rewritten in place keeps its flows"
        a.serve(served)
        assert offer(site, web, gs.mac(5))[0] == gs.private(4, 5)
        assert resolve(site, web, "web") == socket.inet_aton(gs.private(4, 5))

        inside, outside = site.listen(web, 80), site.listen(site.outside, 9000)
        connections = []
        for version in gs.VERSIONS:
            address = gs.outside_address(version)
            connections += [
                site.connect(site.outside, address, 8080, inside),
                site.connect(web, address, 8080, inside),
                site.connect(web, gs.lan(version, 1), 9000, outside),
            ]
            assert gs.peer_of(connections[-1][1]) == address

        # Only the firewall stops the first datagram, and only anti-spoofing the second.
        allowed, denied = (site.listen(web, number, socket.SOCK_DGRAM) for number in (80, 81))
        far = site.listen(site.outside, 7000, socket.SOCK_DGRAM)
        b.namespace.configure("link add other up master ncb7 type veth peer name eth1")
        b.namespace.configure(f"link set eth1 netns {site.outside.name}")
        site.outside.configure("link set eth1 up", "address add 10.7.0.9/24 dev eth1")
        for number in (81, 80):
            site.send(site.outside, gs.private(4, 5), number, b"in")
        assert (allowed.recv(100), gs.received(denied)) == (b"in", [])
        web.configure("address add 10.7.0.6/24 dev eth0")
        for source in ("10.7.0.6", "10.7.0.5"):
            with site.open(web, source, socket.SOCK_DGRAM) as sender:
                sender.bind((source, 0))
                sender.sendto(source.encode(), ("10.7.0.9", 7000))
        assert far.recv(100) == b"10.7.0.5"

        assert b.describe(served, ports=[filtered]) == {}
        a.describe(unserved)
        exported = a.export()
        assert sum(one.protocol == "tcp" for one in exported) == len(connections)
        b.take(exported)
        b.renew()
        for client, server in connections:
            gs.exchange(server, client)

        b.renew(1)
        gs.eventually(lambda: "10.7.0.1/" not in b.namespace.run(["ip", "address"]))
        leased = ["nft", "list set inet novacron leased"]
        gs.eventually(lambda: "ncb7" not in b.namespace.run(leased))
        site.send(web, gs.lan(4, 1), 7000)
        assert gs.received(far) == []


def test_dns_views_and_checkpoints_work_on_debians_kernel(tmp_path: Path) -> None:
    with Lab() as lab, contextlib.closing(gs.Site(lab, tmp_path, br_netfilter=False)) as site:
        web, proxy = site.guest(site.b, 5), site.guest(site.b, 6)
        hosts = [gs.reservation("web", 5, other_networks=["other"]), gs.reservation("proxy", 6)]
        addresses = [gs.private(version, 9, gs.OTHER) for version in gs.VERSIONS]
        db = {"name": "db", "mac": gs.mac(9, gs.OTHER), "addresses": addresses}
        gateway = gs.gateway(
            hosts=hosts,
            other_zones=[{"network": "other", "hosts": [db]}],
            forwards=[
                gs.forward(version, number, 5, number, protocol="udp")
                for version in gs.VERSIONS
                for number in (80, 81, 82)
            ],
        )
        guarded = {"addresses": hosts[0]["addresses"], "policy": "deny"}
        rule = {"action": "allow", "direction": "in", "protocol": "udp", "ports": (80, 81)}
        checkpoints = [guarded | {"rules": [rule]}, guarded | {"port": ("udp", 81)}]
        site.a.serve(gs.network(gs.BACKEND, gateway), gs.network(gs.OTHER), checkpoints=checkpoints)

        assert resolve(site, web, "db.other.internal") == socket.inet_aton(addresses[0])
        assert resolve(site, web, "db", AAAA, 6) == socket.inet_pton(socket.AF_INET6, addresses[1])
        assert resolve(site, proxy, "db.other.internal") == b""

        allowed, *denied = (site.listen(web, number, socket.SOCK_DGRAM) for number in (80, 81, 82))
        for version in gs.VERSIONS:
            for number in (82, 81, 80):
                site.send(site.outside, gs.outside_address(version), number, b"in")
            assert (allowed.recv(100), list(map(gs.received, denied))) == (b"in", [[], []])
