"""The carrier of a bridge's uplink, in tables of links and in the kernel."""

from __future__ import annotations

import pytest

from novacron.vm.networks.kernel.uplinks import Link, read_links, uplinks_of, why_cut_off
from tests.vm.networks.links import add_bridge, ip
from tests.waiting import wait_until

BRIDGE = [Link("br0", "bridge"), Link("nctap0", "tun", master="br0")]
BOND = [Link("eno1", master="bond0", has_carrier=False), Link("eno2", master="bond0")]
DEAD_BOND = [one._replace(has_carrier=False) for one in BOND]
BOTH_DEAD = "eno1 has no carrier, eno2 has no carrier"


@pytest.mark.parametrize(
    ("links", "why"),
    [
        ([Link("eno1", master="br0")], ""),
        ([Link("eno1", master="br0", has_carrier=False)], "eno1 has no carrier"),
        ([Link("eno1", master="br0", is_up=False, has_carrier=False)], "eno1 is down"),
        ([Link("bond0", "bond", master="br0"), *BOND], ""),
        ([Link("bond0", "bond", master="br0"), *DEAD_BOND], BOTH_DEAD),
        ([Link("bond0", "bond", master="br0", has_carrier=False), *BOND], "bond0 has no carrier"),
        (
            [Link("v10", "vlan", master="br0", parent="bond0"), Link("bond0", "bond"), *DEAD_BOND],
            BOTH_DEAD,
        ),
        (
            [
                Link("v10", "vlan", master="br0", parent="trunk"),
                Link("trunk", "bridge"),
                Link("eno1", master="trunk", has_carrier=False),
            ],
            "eno1 has no carrier",
        ),
        (
            [
                Link("eno1", master="br0", has_carrier=False),
                Link("container", "veth", master="br0"),
            ],
            "eno1 has no carrier",
        ),
    ],
)
def test_the_carrier_is_that_of_the_nics_below(links, why):
    assert why_cut_off("br0", {one.name: one for one in (*BRIDGE, *links)}) == why


def test_the_kernel_tells_when_the_far_end_goes_down(own_network):
    add_bridge("br0", uplink="mtu 1500")
    add_bridge("alone")
    ip("tuntap add name guest mode tap")
    ip("link set guest master alone up")
    assert uplinks_of("alone", read_links()) == []
    ip("link set br0-far up")
    wait_until(lambda: not why_cut_off("br0", read_links()))
    ip("link set br0-far down")
    wait_until(lambda: why_cut_off("br0", read_links()) == "br0-up has no carrier")
