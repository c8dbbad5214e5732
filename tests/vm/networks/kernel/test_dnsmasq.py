"""DHCP, router advertisements and DNS from a real dnsmasq."""

from __future__ import annotations

import os
import re
import signal
import socket
import struct
from ipaddress import ip_address

import pytest

from bench.lab.netns import Namespace
from novacron.vm.networks.description import Gateway, PrivateNetwork
from novacron.vm.networks.kernel.dns_views import MAX_VIEWS, plan_views
from tests.vm.networks.kernel.gateway_fixtures import site as site
from tests.vm.networks.kernel.gateway_fixtures import with_br_netfilter
from tests.vm.networks.kernel.gateway_site import (
    BACKEND,
    OTHER,
    VERSIONS,
    Site,
    eventually,
    gateway,
    lan,
    mac,
    network,
    private,
    received,
    reservation,
)

pytestmark = pytest.mark.slow
UDP = socket.SOCK_DGRAM
A, PTR, AAAA = 1, 12, 28


def labels(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


def question(name: str, kind: int) -> bytes:
    return struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + labels(name) + struct.pack("!HH", kind, 1)


def resolve(site: Site, guest: Namespace, name: str, kind: int = A, version: int = 4) -> bytes:
    """Return the data of the only answer, or nothing."""
    with site.open(guest, private(version, 1), UDP) as client:
        client.connect((private(version, 1), 53))
        client.send(question(name, kind))
        return client.recv(2000)[len(question(name, kind)) + 12 :]


def request_lease(site: Site, guest: Namespace, client_mac: str) -> socket.socket:
    client = site.open(guest, "0.0.0.0", UDP)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
    client.bind(("", 68))
    header = struct.pack("!4BIHH16x", 1, 1, 6, 0, 1, 0, 0x8000) + bytes.fromhex(
        client_mac.replace(":", "")
    )
    options = bytes([99, 130, 83, 99, 53, 1, 1, 55, 6, 1, 3, 6, 12, 15, 119, 255])
    client.sendto(header.ljust(236, b"\0") + options, ("255.255.255.255", 67))
    return client


def offer(site: Site, guest: Namespace, client_mac: str) -> tuple[str, dict[int, bytes]]:
    with request_lease(site, guest, client_mac) as client:
        reply = client.recv(2000)
    options, rest = {}, reply[240:]
    while rest[0] != 255:
        options[rest[0]], rest = rest[2 : 2 + rest[1]], rest[2 + rest[1] :]
    return socket.inet_ntoa(reply[16:20]), options


def server_pid(host: Namespace) -> int:
    def only_pid() -> str | None:
        pids = set(re.findall(r"pid=(\d+)", host.run(["ss", "-lunp", "sport = 67"])))
        return pids.pop() if len(pids) == 1 else None  # it forks for a query over TCP

    return int(eventually(only_pid))


@with_br_netfilter
def test_guests_get_their_addresses_and_options(site: Site) -> None:
    hosts = [reservation("ignore", 5), reservation("db.eu", 6, default_route=False)]
    ports = [{"network": BACKEND, "mac": mac(6), "default_route": False}]
    site.b.describe(network(BACKEND), ports=ports)
    site.a.serve(network(BACKEND, gateway(hosts=hosts), mtu=1400))
    web, db = (site.guest(site.b, number, static=False) for number in (5, 6))
    for guest in (web, db):
        guest.sysctl({"net.ipv4.conf.all.rp_filter": 0, "net.ipv4.conf.eth0.rp_filter": 0})
        guest.configure("link set eth0 up")
    eventually(lambda: "proto ra" in web.run(["ip", "-6", "route", "show", "default"]))
    assert re.search("via fe80::1 .*mtu 1400", web.run(["ip", "-6", "route", "show", "default"]))
    eventually(lambda: "fd00:7::/64" in db.run(["ip", "-6", "route"]))
    assert db.run(["ip", "-6", "route", "show", "default"]) == ""

    address, options = offer(site, web, mac(5))
    router = socket.inet_aton(private(4, 1))
    assert (address, options[3], options[6], options[12]) == (
        private(4, 5),
        router,
        router,
        b"ignore",
    )
    assert (int.from_bytes(options[26]), int.from_bytes(options[51])) == (1400, 7 * 86400)
    assert (options[15], options[119]) == (b"backend.internal", labels("backend.internal"))
    with request_lease(site, web, mac(99)) as unknown:
        address, options = offer(site, db, mac(6))
        assert [reply for reply in received(unknown) if reply[33] == 99] == []
    assert (address, options[12], 3 in options) == (private(4, 6), b"db.eu", False)

    client = site.listen(web, 546, UDP)
    with web.entered():
        servers = ("ff02::1:2", 547, 0, socket.if_nametoindex("eth0"))
    identity = struct.pack("!HH", 1, 10) + b"\0\x04anything"
    client.sendto(b"\x01abc" + identity + struct.pack("!HH12x", 3, 12), servers)
    assert ip_address(private(6, 5)).packed in client.recv(2000)


def test_names_resolve_beside_the_hosts_own_dns_server(site: Site) -> None:
    web, host = site.guest(site.b, 5), site.a.namespace
    for kind in (UDP, socket.SOCK_STREAM):
        site.listen(host, 53, kind)
    hosts = [reservation("web", 5), reservation("DB.eu", 6)]
    site.a.serve(network(BACKEND, gateway(hosts=hosts)))
    assert resolve(site, web, "web") == ip_address(private(4, 5)).packed
    assert resolve(site, web, "db.eu.backend.internal", AAAA, 6) == ip_address(private(6, 6)).packed
    for version in (4, 6):
        reverse = ip_address(private(version, 5)).reverse_pointer
        assert resolve(site, web, reverse, PTR) == labels("web.backend.internal")
    assert resolve(site, web, "localhost") == resolve(site, web, "cache.backend.internal") == b""
    with site.open(web, private(4, 1)) as stream:
        stream.connect((private(4, 1), 53))
        stream.sendall(len(question("web", A)).to_bytes(2) + question("web", A))
        assert stream.recv(2000).endswith(ip_address(private(4, 5)).packed)
    upstream = site.listen(site.outside, 53, UDP)
    site.send(web, private(4, 1), 53, question("db.eu", A))
    assert labels("db.eu") in upstream.recv(2000)

    pid = server_pid(host)
    assert os.stat(f"/proc/{pid}").st_uid != 0
    site.a.describe(network(BACKEND, gateway(hosts=[*hosts, reservation("cache", 7)])))
    eventually(lambda: resolve(site, web, "cache"))
    assert server_pid(host) == pid
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: not os.path.exists(f"/proc/{pid}"))
    assert site.a.sync() == {}
    assert resolve(site, web, "cache")

    # An address that passes to another NIC; and a second network's server beside the first.
    successor = {**reservation("new", 5), "mac": mac(50)}
    other = network(OTHER, {"dns": [lan(4, 1)]})
    assert site.a.describe(network(BACKEND, gateway(hosts=[successor])), other) == {}
    assert offer(site, web, mac(50))[0] == private(4, 5)
    assert resolve(site, web, "web") == b""


def test_on_a_shared_network_a_guest_resolves_only_its_own_project(site: Site) -> None:
    shop, blog, stranger = (site.guest(site.b, number) for number in (5, 6, 8))
    hosts = [reservation("shop_web", 5), reservation("shop_db", 7)]
    site.a.serve(network(BACKEND, gateway(hosts=hosts)))
    assert resolve(site, shop, "db") == socket.inet_aton(private(4, 7))

    site.a.serve(network(BACKEND, gateway(hosts=[*hosts, reservation("blog_web", 6)])))
    for version, kind in (4, A), (6, AAAA):
        for guest, number in (shop, 5), (blog, 6):
            own = ip_address(private(version, number)).packed
            assert resolve(site, guest, "web.backend.internal", kind, version) == own
        reverse = ip_address(private(version, 7)).reverse_pointer
        assert resolve(site, shop, reverse, PTR) == labels("db.backend.internal")
        assert resolve(site, blog, reverse, PTR) == b""
    for name in "db", "db.backend.internal", "shop_db", "shop_db.backend.internal":
        assert resolve(site, blog, name) == b""
    eventually(lambda: resolve(site, stranger, "db") == b"")
    assert offer(site, blog, mac(6))[1][12] == b"web"


def test_a_guest_resolves_the_names_of_its_own_networks_and_no_others(site: Site) -> None:
    web, proxy = site.guest(site.b, 5), site.guest(site.b, 6)
    upstream = site.listen(site.outside, 53, UDP)
    # Like a host's firewall that admits only the documented port.
    site.a.namespace.run(
        [
            "nft",
            "add table inet host; add chain inet host input { type filter hook input priority 10; };"
            'add rule inet host input iifname "ncb*" meta l4proto { tcp, udp } th dport != 10053 drop',
        ]
    )

    def in_other(name: str, number: int) -> dict:
        addresses = [private(version, number, OTHER) for version in VERSIONS]
        return {"name": name, "mac": mac(number, OTHER), "addresses": addresses}

    def networks(*others: str, zone: tuple[dict, ...] = ()) -> tuple[PrivateNetwork, ...]:
        hosts = [reservation("web", 5, other_networks=others), reservation("proxy", 6)]
        zones = [{"network": "other", "hosts": [in_other("web", 5), in_other("db", 9), *zone]}]
        return network(BACKEND, gateway(hosts=hosts, other_zones=zones)), network(OTHER)

    def servers() -> set[str]:
        return set(re.findall(r'"dnsmasq",pid=(\d+)', site.a.namespace.run(["ss", "-lunp"])))

    site.a.serve(*networks("other"))
    for version, kind in (4, A), (6, AAAA):
        db = ip_address(private(version, 9, OTHER))
        for name in "db", "db.other.internal":
            assert resolve(site, web, name, kind, version) == db.packed
            assert resolve(site, proxy, name, kind, version) == b""
        assert resolve(site, web, db.reverse_pointer, PTR) == labels("db.other.internal")
        assert resolve(site, proxy, db.reverse_pointer, PTR) == b""
    assert resolve(site, web, "web") == socket.inet_aton(private(4, 5)), "its own network's wins"
    assert resolve(site, web, "proxy.backend.internal") == socket.inet_aton(private(4, 6))
    assert resolve(site, web, "missing.other.internal") == b""
    with site.open(web, private(4, 1)) as stream:
        stream.connect((private(4, 1), 53))
        stream.sendall(len(question("db", A)).to_bytes(2) + question("db", A))
        assert stream.recv(2000).endswith(socket.inet_aton(private(4, 9, OTHER)))
    # The first question that leaves is about the site's own domain.
    for guest in web, proxy:
        site.send(guest, private(4, 1), 53, question("wiki.corp.internal", A))
        assert labels("wiki.corp.internal") in upstream.recv(2000)

    eventually(lambda: len(servers()) == 2)
    before = servers()
    site.a.restart()
    site.a.serve(*networks("other", zone=(in_other("cache", 10),)))
    eventually(lambda: resolve(site, web, "cache.other.internal"))
    assert servers() == before
    assert site.a.describe(*networks()) == {}
    assert resolve(site, web, "db.other.internal") == b""
    assert len(servers()) == 1


def test_each_set_of_further_networks_gets_one_view_up_to_the_limit() -> None:
    names = [f"net{number}" for number in range(MAX_VIEWS + 1)]
    hosts = [reservation("vm", n, other_networks=[name]) for n, name in enumerate(names, 2)]
    hosts += [reservation("twin", 200, other_networks=names[:1]), reservation("alone", 201)]
    zones = [{"network": name, "hosts": []} for name in names]
    views = plan_views(Gateway.model_validate({"hosts": hosts, "other_zones": zones}))
    assert len({view.port for view in views}) == len(views) == MAX_VIEWS
    assert list(map(str, views[0].clients)) == [private(v, n) for n in (2, 200) for v in VERSIONS]


def test_a_server_that_cannot_start_is_reported_and_retried(site: Site) -> None:
    site.a.renew()
    with site.open(site.a.namespace, "0.0.0.0", UDP) as rival:
        rival.bind(("", 67))
        assert "in use" in site.a.describe(network(BACKEND, gateway()))[BACKEND].why
    assert site.a.sync() == {}
