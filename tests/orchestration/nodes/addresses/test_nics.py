"""The interface that packets leave through, and whether two stand on one NIC."""

import pytest

from novacron.orchestration.nodes.addresses.nics import Egress, find_egress, shared_nic
from novacron.vm.networks.kernel.interfaces import Interface


def interface(name, kind="", master=None, parent=None):
    return Interface(name, kind, False, True, 1500, master, parent, "", {}, ())


HOST = {
    one.name: one
    for one in (
        interface("eno1", master="bond0"),
        interface("eno2", master="bond0"),
        interface("bond0", "bond", master="br0"),
        interface("br0", "bridge"),
        interface("bond0.7", "vlan", parent="bond0"),
        interface("eno3"),
        interface("eno3.7", "vlan", parent="eno3"),
        interface("eno3.8", "vlan", parent="eno3"),
        interface("veth0", "veth", parent="eno3"),
    )
}


@pytest.mark.parametrize(
    ("first", "second", "shared"),
    [
        ("br0", "eno3", ""),
        ("br0", "eno3.7", ""),
        ("veth0", "eno3", ""),
        ("eno3", "eno3", "eno3"),
        ("eno3.7", "eno3.8", "eno3"),
        ("br0", "bond0.7", "bond0"),
    ],
)
def test_vlans_bridges_and_bonds_are_followed_down(first, second, shared):
    assert shared_nic(first, second, HOST) == shared


async def test_the_kernel_names_the_interface_of_a_route():
    found = await find_egress("127.0.0.2", "127.0.0.1")
    assert found.nic == "lo"
    assert found.mtu >= 1500
    assert await find_egress("node-b", "127.0.0.1") == Egress()
    assert await find_egress("127.0.0.2", "224.0.0.1") == Egress()
