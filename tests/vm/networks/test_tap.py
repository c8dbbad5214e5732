"""Taps on real bridges."""

from __future__ import annotations

import os

import pytest

from novacron.vm.errors import VmInvalidError
from novacron.vm.networks.tap import open_tap
from tests.vm.networks.links import add_bridge, ip, mtu_and_mac, taps

pytestmark = pytest.mark.usefixtures("own_network")


@pytest.mark.parametrize(
    "uplink",
    ["address f8:f2:1e:00:00:01 mtu 9000", "address fe:ff:ff:ff:ff:ff mtu 1400", ""],
    ids=["jumbo frames", "the highest MAC address", "no uplink"],
)
def test_a_bridge_keeps_its_mtu_and_mac_while_taps_come_and_go(uplink: str) -> None:
    add_bridge("br0", uplink=uplink)
    before = mtu_and_mac("br0")
    descriptors = [open_tap("br0"), open_tap("br0")]
    found = [
        (tap["master"], tap["mtu"], tap["address"][:3], "UP" in tap["flags"]) for tap in taps()
    ]
    assert found == [("br0", before[0], "fe:", True)] * 2
    for descriptor in descriptors:
        assert mtu_and_mac("br0") == before
        os.close(descriptor)
    assert mtu_and_mac("br0") == before
    assert taps() == []


@pytest.mark.parametrize("name", ["missing", "plain", "fifteen-letters-and-more", "", "br0\0"])
def test_only_a_linux_bridge_gets_a_tap(name: str) -> None:
    add_bridge("fifteen-letters")
    add_bridge("br0")
    ip("link add plain type veth peer name other")
    with pytest.raises(VmInvalidError):
        open_tap(name)
    assert taps() == []
