"""The port filter between real network stacks."""

import socket

import pytest

from bench.lab.netns import Lab
from novacron.vm.networks.description import port_name
from novacron.vm.networks.kernel.port_filter import PortFilter
from tests.prerequisites import require_root
from tests.vm.networks.kernel.frames import wait_until_forwarding
from tests.vm.networks.kernel.test_port_filter import DB, WEB, described, rule
from tests.waiting import DEADLINE


@pytest.fixture(scope="module")
def guests():
    """Two guests that believe in an MTU of 1500 and have no offloads."""
    require_root("creates network namespaces")
    with Lab() as lab:
        host, guests = lab.namespace("host"), [lab.namespace("web"), lab.namespace("db")]
        host.configure("link add hub up type bridge")
        for number, (mac, guest) in enumerate(zip((WEB, DB), guests, strict=True), 5):
            peer = f"peer name eth0 address {mac} gso_max_segs 1 netns {guest.name}"
            host.configure(f"link add {port_name(mac)} master hub up type veth {peer}")
            guest.sysctl({"net.ipv6.conf.eth0.disable_ipv6": 0, "net.ipv6.conf.eth0.accept_dad": 0})
            guest.configure(
                f"address add 10.0.0.{number}/24 dev eth0",
                f"address add fd00::{number}/64 dev eth0 nodad",
                "link set eth0 up",
            )
        closed = {"inbound": "deny", "outbound": "deny"}
        with host.entered():
            PortFilter().sync(
                described(
                    closed | {"rules": [rule("allow", "out", "any", (5432, 5432))]},
                    closed | {"rules": [rule("allow", "in", "any", (5432, 5432))]},
                )
            )
            wait_until_forwarding(2)
        yield guests


def open_socket(guest, address, kind):
    with guest.entered():
        opened = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
    opened.settimeout(DEADLINE)
    return opened


@pytest.mark.parametrize(("address", "headers"), [("10.0.0.6", 40), ("fd00::6", 60)])
def test_tcp_segments_fit_the_mtu_of_the_network(guests, address, headers):
    client, server = (open_socket(guest, address, socket.SOCK_STREAM) for guest in guests)
    with client, server:
        server.bind((address, 5432))
        server.listen()
        client.connect((address, 5432))
        with server.accept()[0] as accepted:
            for end in client, accepted:
                timestamps = 12
                size = end.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
                assert size == 1400 - headers - timestamps


@pytest.mark.parametrize("address", ["10.0.0.6", "fd00::6"])
def test_a_fragmented_datagram_and_its_reply_pass(guests, address):
    client, server = (open_socket(guest, address, socket.SOCK_DGRAM) for guest in guests)
    with client, server:
        server.bind((address, 5432))
        client.sendto(bytes(5000), (address, 5432))
        server.sendto(*server.recvfrom(9000))
        assert client.recv(9000) == bytes(5000)
