"""NAT, isolation, leases and forwarding, with real packets."""

from __future__ import annotations

import socket

import pytest

from bench.lab.netns import Namespace
from novacron.vm.networks.description import gateway_mac, port_name
from novacron.vm.networks.kernel import gateway as gateway_module
from novacron.vm.networks.kernel import isolation
from novacron.vm.qemu.access import DEFAULT_USER
from tests.vm.networks.kernel.gateway_fixtures import (
    require_programs,
    with_and_without_br_netfilter,
    with_br_netfilter,
)
from tests.vm.networks.kernel.gateway_fixtures import site as site
from tests.vm.networks.kernel.gateway_site import (
    BACKEND,
    OTHER,
    VERSIONS,
    Site,
    eventually,
    exchange,
    forward,
    gateway,
    lan,
    mac,
    network,
    outside_address,
    peer_of,
    private,
    received,
    reservation,
)
from tests.vm.networks.reconciled_hosts import as_user
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow
UDP = socket.SOCK_DGRAM


def addresses(where: Namespace) -> list[str]:
    return [word.split("/")[0] for word in where.run(["ip", "-brief", "address"]).split()]


@with_and_without_br_netfilter
def test_nat_and_published_ports(site: Site) -> None:
    web, neighbour = site.guest(site.b, 5), site.guest(site.b, 6)
    stranger = site.guest(site.b, 5, OTHER)
    other = network(OTHER, gateway(outside_addresses=[], forwards=[]))
    site.a.serve(network(BACKEND, gateway()), other)
    inside, outside = site.listen(web, 80), site.listen(site.outside, 9000)

    def seen_as(client: Namespace, address: str, port: int, listener: socket.socket) -> str:
        ends = site.connect(client, address, port, listener)
        exchange(*ends)
        return peer_of(ends[1])

    for v in VERSIONS:
        assert seen_as(web, lan(v, 1), 9000, outside) == outside_address(v)
        assert seen_as(stranger, lan(v, 1), 9000, outside) == lan(v, 11)
        assert seen_as(site.a.namespace, lan(v, 1), 9000, outside) == lan(v, 11)
        assert seen_as(neighbour, private(v, 5), 80, inside) == private(v, 6)
        assert seen_as(site.a.namespace, private(v, 5), 80, inside) == private(v, 1)
        for address in (outside_address(v), lan(v, 11)):
            assert seen_as(site.outside, address, 8080, inside) == lan(v, 1)
            assert seen_as(site.a.namespace, address, 8080, inside) == address
            for guest in (web, neighbour, stranger):
                assert seen_as(guest, address, 8080, inside) == private(v, 1)

    # The ports that another node's gateway publishes are exempt from the ban on nodes.
    published = [{"protocol": "tcp", "listen": "0.0.0.0", "port": 8080}]
    site.a.describe(network(BACKEND, gateway()), network(OTHER))
    site.b.serve(network(BACKEND), other, peers=[{"address": lan(4, 11), "published": published}])
    assert seen_as(stranger, lan(4, 11), 8080, inside) == lan(4, 12)

    # A guest whose default route is elsewhere would not send its reply to the gateway.
    site.a.describe(network(BACKEND, gateway(hosts=[reservation("web", 5, default_route=False)])))
    web.configure("route delete default")
    assert seen_as(site.outside, outside_address(4), 8080, inside) == private(4, 1)


@with_and_without_br_netfilter
def test_guests_nodes_and_the_outside_are_isolated(site: Site) -> None:
    web, stranger = site.guest(site.b, 5), site.guest(site.a, 5, OTHER)
    for host in (site.a, site.b):  # no setting of the host may be what stops the packets
        host.namespace.sysctl({"net.ipv4.ip_forward": 1, "net.ipv6.conf.all.forwarding": 1})
    closed = gateway(nat=False, outside_addresses=[], forwards=[])
    closed["forwards"] = [
        {**forward(v, 8081, 5, 80), "target": private(v, 5, OTHER)} for v in VERSIONS
    ]
    site.a.serve(network(BACKEND, gateway()), network(OTHER, closed))
    site.outside.configure(
        "address add 169.254.7.7/32 dev eth0",
        f"route add 10.0.0.0/8 via {lan(4, 11)}",
        f"route add fd00::/16 via {lan(6, 11)}",
    )
    everyone = (web, stranger, site.outside, site.a.namespace, site.b.namespace)
    listeners = [site.listen(namespace, 7000, UDP) for namespace in everyone]
    inside, outside = site.listen(stranger, 80), site.listen(site.outside, 9000)
    for v in VERSIONS:
        # These resolve the neighbours, so that nothing below is merely late.
        exchange(*site.connect(site.outside, lan(v, 11), 8081, inside))
        exchange(*site.connect(web, lan(v, 1), 9000, outside))
        forbidden = (
            lan(v, 11),
            lan(v, 12),
            outside_address(v),
            private(v, 1),
            private(v, 1, OTHER),
        )
        for address in (*forbidden, private(v, 5, OTHER)):
            site.send(web, address, 7000)
        for address in (lan(v, 1), private(v, 5)):
            site.send(stranger, address, 7000)
        for address in (private(v, 5), private(v, 1), outside_address(v)):
            site.send(site.outside, address, 7000)
    site.send(web, "169.254.7.7", 7000)
    # Straight to the bridge of a node that is not the gateway.
    web.configure(
        "neighbour add 10.7.0.99 lladdr fe:00:00:00:07:12 dev eth0",
        f"route add {lan(4, 0)}/24 via 10.7.0.99",
    )
    for number in (1, 12):
        site.send(web, lan(4, number), 7000)
    site.send(web, lan(6, 1), 7000, b"allowed")
    assert listeners[2].recv(100) == b"allowed"
    assert [received(listener) for listener in listeners] == [[]] * 5


def test_the_user_network_reaches_only_published_ports(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert isolation.QEMU_USER == DEFAULT_USER
    monkeypatch.setattr(isolation, "QEMU_USER", "daemon")
    web = site.guest(site.a, 5)
    site.a.serve(network(BACKEND, gateway()))
    listener = site.listen(web, 80)
    for v in VERSIONS:
        with site.a.namespace.entered(), as_user("daemon"):
            family = socket.AF_INET if v == 4 else socket.AF_INET6
            direct, published = socket.socket(family, UDP), socket.socket(family)
        with direct, published:
            with pytest.raises(PermissionError):
                direct.sendto(b"x", (private(v, 5), 7000))
            published.settimeout(DEADLINE)
            published.connect((lan(v, 11), 8080))
            listener.accept()[0].close()


def test_tunnels_accept_only_peers(site: Site) -> None:
    web = site.guest(site.a, 5)
    site.a.namespace.configure(
        "link add foreign up master ncb7 type vxlan id 99 dstport 4789",
        f"link add ncwg up type veth peer name tunnel netns {site.outside.name}",
        "address add 198.51.100.1/24 dev ncwg",
    )
    site.outside.configure("link set tunnel up", "address add 198.51.100.2/24 dev tunnel")
    with web.entered():
        wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x88B5))

    def send(sender: Namespace, vni: int, text: bytes, to: str = lan(4, 11)) -> None:
        frame = b"\xff" * 6 + b"\x02\0\0\0\0\x01\x88\xb5" + text
        site.send(sender, to, 4789, b"\x08\0\0\0" + vni.to_bytes(3) + b"\0" + frame)

    with wire:
        wire.settimeout(DEADLINE)
        send(site.outside, BACKEND, b"stranger")
        send(site.outside, 99, b"not ours")
        assert wire.recv(100)[14:] == b"not ours"
        with pytest.raises(PermissionError):  # a process of a node cannot pose as its tunnel
            send(site.b.namespace, BACKEND, b"process")
        as_peer = [{"address": lan(4, 1)}]
        site.a.describe(network(BACKEND), peers=as_peer)
        send(site.outside, BACKEND, b"peer")
        assert wire.recv(100)[14:] == b"peer"
        site.a.describe(network(BACKEND, encrypted=True), peers=as_peer)
        send(site.outside, BACKEND, b"plain")
        send(site.outside, BACKEND, b"tunnel", to="198.51.100.1")
        assert wire.recv(100)[14:] == b"tunnel"
        assert received(wire) == []


@with_br_netfilter
def test_a_connection_between_guests_survives_a_move(site: Site) -> None:
    web, db = site.guest(site.b, 5), site.guest(site.b, 6)
    site.a.serve(network(BACKEND, gateway()))
    # A host firewall; the new node has not seen the handshake.
    site.a.namespace.sysctl({"net.netfilter.nf_conntrack_tcp_loose": 0})
    rule = "chain forward { type filter hook forward priority 0; ct state invalid drop; }"
    site.a.namespace.run(["nft", f"table inet host {{ {rule}; }}"])
    listener = site.listen(db, 5432)
    pairs = [site.connect(web, private(v, 6), 5432, listener) for v in VERSIONS]
    port = port_name(mac(6))
    site.b.namespace.configure(f"link set {port} netns {site.a.namespace.name}")
    site.a.namespace.configure(f"link set {port} up master ncb7")
    for client, server in pairs:
        exchange(server, client)


def test_the_kernel_ends_a_lease_that_nobody_renews(site: Site) -> None:
    web = site.guest(site.b, 5)
    host = site.a.namespace
    assert site.a.describe(network(BACKEND, gateway())) == {}
    assert private(4, 1) not in addresses(host)
    assert site.a.gateways.next_expiry() is None
    site.a.renew()
    listener = site.listen(site.outside, 9000)
    client, server = site.connect(web, lan(4, 1), 9000, listener)
    site.a.renew(1)
    gone = {address for v in VERSIONS for address in (private(v, 1), outside_address(v))}
    eventually(lambda: not gone & set(addresses(host)))

    # Even with the addresses, nothing is forwarded or answered.
    host.configure("address add 10.7.0.1/24 dev ncb7", f"address add {outside_address(4)} dev eth0")
    site.outside.configure("neighbour flush all")
    far, near = site.listen(site.outside, 7000, UDP), site.listen(web, 7000, UDP)
    site.send(web, lan(4, 1), 7000)
    site.send(host, private(4, 5), 7000)
    site.send(site.outside, outside_address(4), 7000)
    assert received(far) == received(near) == []
    assert "lladdr" not in site.outside.run(["ip", "neighbour", "show", outside_address(4)])
    eventually(lambda: "dnsmasq" not in host.run(["ss", "-lunp"]))

    site.a.sync()
    assert not gone & set(addresses(host))
    assert gateway_mac(BACKEND) not in host.run(["bridge", "fdb"]) + host.run(["ip", "link"])
    assert site.a.gateways.next_expiry() is None
    site.a.renew()
    exchange(client, server)


def test_a_new_service_adopts_the_gateway_and_repairs_damage(site: Site) -> None:
    web, host = site.guest(site.b, 5), site.a.namespace
    site.a.serve(network(BACKEND, gateway()))
    listener = site.listen(site.outside, 9000)
    ends = site.connect(web, lan(4, 1), 9000, listener)
    server = host.run(["ss", "-lunp", "sport = 67"])
    with host.entered():
        changes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
    with changes:
        changes.bind((0, 0x110))  # the groups of IPv4 and IPv6 addresses
        site.a.restart()
        site.a.renew(1e9)
        assert site.a.sync() == {}
        assert {message[4] for message in received(changes)} == {20}  # RTM_NEWADDR only
    assert host.run(["ss", "-lunp", "sport = 67"]) == server
    exchange(*ends)

    host.run(["nft", "flush ruleset"])
    host.configure("address flush dev ncb7")
    assert site.a.sync() == {}
    exchange(*site.connect(web, lan(6, 1), 9000, listener))

    site.a.restart()
    site.a.describe()
    assert host.run(["nft", "list ruleset"]) == ""
    assert "dnsmasq" not in host.run(["ss", "-lunp"])
    assert not {outside_address(v) for v in VERSIONS} & set(addresses(host))
    assert (
        site.a.sysctl("ipv4/conf/eth0/forwarding")
        == site.a.sysctl("ipv6/conf/all/forwarding")
        == "0"
    )


def test_unusable_addresses_are_reported_and_the_rest_works(site: Site) -> None:
    web = site.guest(site.a, 5)
    site.a.renew()
    for fields, why in (
        ({"outside_addresses": ["203.0.113.9"]}, "no interface"),
        ({"outside_addresses": [lan(4, 11)]}, "has that address"),
        (
            {"outside_addresses": [], "forwards": [{**forward(4, 1, 5, 1), "target": lan(4, 1)}]},
            "guest",
        ),
    ):
        assert why in site.a.describe(network(BACKEND, gateway(**fields)))[BACKEND].why
    client, server = site.connect(web, lan(4, 1), 9000, site.listen(site.outside, 9000))
    assert peer_of(server) == lan(4, 11)
    site.a.namespace.configure("link set ncb7 mtu 1200")
    assert "1280" in site.a.describe(network(BACKEND, gateway()))[BACKEND].why
    exchange(client, server)


@with_br_netfilter
def test_the_host_routes_nothing_else_and_keeps_its_advertised_route(site: Site) -> None:
    host = site.a.namespace
    # Two machines on a bridge of the host's own.
    first, second = site.guest(site.a, 5, OTHER), site.guest(site.a, 6, OTHER)
    host.configure(
        "link add br0 up type bridge",
        *(f"link set {port_name(mac(n, OTHER))} master br0" for n in (5, 6)),
        "address add 10.8.0.1/24 dev br0",
        "address add fd00:8::1/64 dev br0 nodad",
        "address add fe80::1/64 dev br0 nodad",
        f"route delete default via {lan(6, 1)}",
    )
    with site.outside.entered(), socket.socket(socket.AF_INET6, socket.SOCK_RAW, 58) as router:
        router.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        to = ("ff02::1", 0, 0, socket.if_nametoindex("eth0"))
        eventually(lambda: "fe80" in site.outside.run(["ip", "address", "show", "eth0"]))
        eventually(
            lambda: (
                router.sendto(b"\x86\0\0\0\x40\0\x23\x28" + bytes(8), to)
                and "proto ra" in host.run(["ip", "-6", "route"])
            )
        )
    site.a.serve(network(BACKEND, gateway()))
    assert "proto ra" in host.run(["ip", "-6", "route"])
    settings = ("ipv4/ip_forward", "ipv6/conf/eth0/forwarding", "ipv6/conf/eth0/accept_ra")
    assert [site.a.sysctl(path) for path in settings] == ["0", "0", "1"]
    near, far = site.listen(second, 80), site.listen(site.outside, 7000, UDP)
    for v in VERSIONS:
        site.send(first, lan(v, 1), 7000)
        exchange(*site.connect(first, private(v, 6, OTHER), 80, near))
    assert received(far) == []

    # Once somebody else turns forwarding on, it is neither limited nor turned off.
    host.sysctl({"net.ipv4.ip_forward": 1, "net.ipv6.conf.all.forwarding": 1})
    site.a.sync()
    for v in VERSIONS:
        site.send(first, lan(v, 1), 7000)
        assert far.recv(100) == lan(v, 1).encode()
    site.a.renew(0)
    assert (
        site.a.sysctl("ipv4/conf/eth0/forwarding")
        == site.a.sysctl("ipv6/conf/all/forwarding")
        == "1"
    )


@with_br_netfilter
@pytest.mark.parametrize(("flavour", "chain"), [("nft", "DOCKER-USER"), ("legacy", "FORWARD")])
def test_two_rules_open_dockers_forward_chain(
    site: Site, flavour: str, chain: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs = [f"iptables-{flavour}", f"ip6tables-{flavour}"]
    require_programs(*programs)
    monkeypatch.setattr(gateway_module, "_RECHECK_SECONDS", 0)
    web, host = site.guest(site.a, 5), site.a.namespace

    def rules() -> list[set[str]]:
        return [set(host.run([program, "-w", "-S"]).splitlines()) for program in programs]

    for program in programs:
        host.run([program, "-w", "-P", "FORWARD", "DROP"])
        if chain != "FORWARD":
            host.run([program, "-w", "-N", chain])
            host.run([program, "-w", "-A", "FORWARD", "-j", chain])
    before = rules()
    site.a.serve(network(BACKEND, gateway()))
    host.run([programs[0], "-w", "-F", chain])
    site.a.sync()
    added = {f"-A {chain} {direction} ncb+ -j ACCEPT" for direction in ("-i", "-o")}
    assert rules() == [listed | added for listed in before]
    listener = site.listen(site.outside, 9000)
    for v in VERSIONS:
        exchange(*site.connect(web, lan(v, 1), 9000, listener))
    site.a.describe()
    assert rules() == before
