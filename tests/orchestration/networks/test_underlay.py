"""The node's tunnel address, found in a network namespace of the test's own."""

from __future__ import annotations

import pytest

from bench.lab.netns import Lab
from novacron.orchestration.networks import underlay
from tests.lab.privilege import needs_lab

pytestmark = needs_lab


@pytest.fixture(scope="module")
def namespace():
    with Lab() as lab:
        host = lab.namespace("host")
        host.configure(
            "link add eth0 up mtu 9000 type veth peer name eth1",
            "link set eth1 up",
            "address add 192.0.2.11/24 dev eth0",
            "address add 203.0.113.5/32 dev eth0",
            "link add ncb7 up type bridge",
            "address add 10.7.0.1/24 dev ncb7",
        )
        yield host


@pytest.mark.parametrize(
    ("advertised", "address", "source"),
    [
        (":7401", "192.0.2.11", "192.0.2.11"),
        ("203.0.113.5:7401", "203.0.113.5", "203.0.113.5"),
        ("198.51.100.9:7401", "198.51.100.9", "192.0.2.11"),
    ],
)
def test_the_address_is_the_advertised_one_or_that_of_the_route(
    namespace, advertised, address, source
):
    with namespace.entered():
        found = underlay.find_underlay(advertised, ["192.0.2.12:7401"])
    assert found == underlay.Underlay(address, source, 9000, "", ("192.0.2.11", "203.0.113.5"))


@pytest.mark.parametrize("advertised", ["127.0.0.1:7401", "localhost:7401", ":7401"])
def test_loopback_is_a_problem_once_there_is_a_peer(namespace, advertised):
    with namespace.entered():
        assert not underlay.find_underlay(advertised, []).problem
        assert "advertise_address" in underlay.find_underlay(advertised, ["127.0.0.1:1"]).problem


def test_routes_and_addresses_overlap_except_those_of_guest_networks(namespace):
    with namespace.entered():
        assert "route 192.0.2.0/24 on eth0" in underlay.find_overlap(["192.0.0.0/16"])
        assert "address 203.0.113.5" in underlay.find_overlap(["fd00::/64", "203.0.113.0/24"])
        assert not underlay.find_overlap(["10.7.0.0/24"])


def test_only_the_minority_has_the_wrong_ip_version():
    assert not underlay.why_versions_clash("192.0.2.1", {"b": "2001:db8::2"})
    assert "IPv4" in underlay.why_versions_clash("2001:db8::2", {"a": "192.0.2.1"})
    assert "IPv6" in underlay.why_versions_clash("192.0.2.1", {"b": "fd00::2", "c": "fd00::3"})
