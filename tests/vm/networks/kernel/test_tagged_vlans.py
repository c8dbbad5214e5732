"""Trunks on a bridge that does not filter VLANs. The tests in ``tests/lab`` have one that does."""

import socket
import struct

import pytest

from bench.lab.netns import Lab
from novacron.vm.networks.description import Lan
from novacron.vm.networks.kernel.port_filter import PortFilter
from novacron.vm.networks.kernel.tagged_vlans import announce_trunk
from tests.lab.privilege import needs_lab
from tests.vm.networks.kernel.frames import ACK, arp, ip, tcp, udp, wait_until_forwarding
from tests.vm.networks.kernel.test_port_filter import DB, WEB, described, passing, rule
from tests.vm.networks.kernel.test_port_filter import hub as hub
from tests.vm.networks.reconciled_hosts import DEADLINE_SECONDS, Host, port

TRUNK = {"network": 2, "addresses": [], "anti_spoofing": False, "trunk": [(10, 10), (20, 29)]}
WAYS = ((WEB, "uplink"), ("uplink", WEB))


def tagged(vlan, packet, kind=0x8100):
    return struct.pack("!HH", kind, vlan) + packet


def test_only_the_listed_tags_pass_in_either_direction(hub):
    packet = ip("10.0.0.5", "10.0.0.6", tcp(80, ACK))
    frames = {vlan: tagged(vlan, packet) for vlan in (0, 1, 9, 10, 11, 19, 20, 29, 30, 4095)}
    frames |= {
        "untagged": packet,
        "with a priority": tagged(5 << 13 | 10, packet),
        "two tags": tagged(10, tagged(20, packet)),
        "802.1ad": tagged(10, packet, 0x88A8),
        "beacon": tagged(10, b"\x88\xb6" + bytes(46)),
    }
    port_filter = PortFilter()
    port_filter.sync(described(TRUNK, TRUNK | {"trunk": []}))
    for way in WAYS:
        assert passing(hub, *way, frames) == {10, 20, 29, "untagged", "with a priority"}
    assert passing(hub, WEB, DB, frames) == passing(hub, DB, WEB, frames) == {"untagged"}
    port_filter.sync(described(TRUNK | {"network": 1}))
    assert passing(hub, WEB, "uplink", frames) == {"untagged"}, "a private network has no trunks"


@pytest.mark.parametrize("net", ["10.0.0.", "fd00::"])
def test_the_firewall_judges_tagged_frames_like_untagged_ones(hub, net):
    rules = [rule("allow", way, "any", (80, 80), [f"{net}9"]) for way in ("in", "out")]
    PortFilter().sync(described(TRUNK | {"inbound": "deny", "outbound": "deny", "rules": rules}))
    for way, order in zip(WAYS, (1, -1), strict=True):
        allowed, stranger = ((f"{net}5", f"{net}{peer}")[::order] for peer in (9, 8))
        packets = {
            "ARP": arp(WEB, "10.0.0.5"),
            "TCP": ip(*allowed, tcp(80)),
            "UDP": ip(*allowed, udp(999, 80)),
            "established": ip(*allowed, tcp(81, ACK)),
            "other TCP port": ip(*allowed, tcp(81)),
            "other UDP port": ip(*allowed, udp(999, 81)),
            "other peer": ip(*stranger, tcp(80)),
            "other protocol": b"\x88\xb5" + bytes(46),
        }
        frames = {name: tagged(10, packet) for name, packet in packets.items()}
        assert passing(hub, *way, frames) == {"ARP", "TCP", "UDP", "established"}


@needs_lab
def test_a_trunk_is_announced_on_the_uplink_in_each_of_its_vlans(tmp_path):
    with Lab() as lab:
        host = Host(lab, "a", tmp_path)
        host.namespace.configure(
            "link add br0 up type bridge",
            "link add eth0 up master br0 type veth peer name switch",
            "link set switch up",
            "link add unplugged master br0 type veth",
        )
        trunk = port(1, 1).model_copy(update={"trunk": ((10, 10), (20, 21))})
        assert host.apply(networks=[Lan(id=1, name="lan", bridge="br0")], ports=[trunk]) == {}
        guest = host.plug(trunk)
        with host.namespace.entered(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
            wait_until_forwarding(2)
            wire.bind(("eth0", 3))
            wire.settimeout(DEADLINE_SECONDS)
            announce_trunk(trunk)
            own = (frame for frame in iter(lambda: wire.recv(99), b"") if frame[6:12] == guest.mac)
            assert [next(own)[12:18] for _ in range(3)] == [
                tagged(vlan, b"\x80\x35") for vlan in (10, 20, 21)
            ]
