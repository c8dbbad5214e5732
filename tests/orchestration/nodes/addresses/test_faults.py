"""What a probed path is said to lack."""

import pytest

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes.addresses.faults import find_faults
from novacron.orchestration.nodes.addresses.probe import Crossing, PathResult

PEER = Node("b", "node-b")


def crossing(mtu=9000, sent=9000, arrived=9000):
    return Crossing(
        nic="eth1", nic_mtu=mtu, sent_bytes=sent, arrived_bytes=arrived, is_lost=arrived < sent
    )


@pytest.mark.parametrize(
    ("inbound", "outbound", "kinds"),
    [
        (crossing(), crossing(), []),
        (None, None, []),
        (crossing(sent=1500, arrived=1500), None, []),
        (crossing(65536, 32793, 32793), crossing(65536, 32793, 32793), []),
        (crossing(sent=0, arrived=0), crossing(), []),
        (crossing(arrived=1500), crossing(), ["packets_lost"]),
        (crossing(1500, 1500, 1500), crossing(9000, 1500, 1500), ["mtu_differs"]),
        (crossing(), crossing(sent=1400, arrived=1400), ["mtu_reduced"]),
        (
            Crossing(why="c responds", stranger="c"),
            Crossing(why="no"),
            ["wrong_node", "unreachable"],
        ),
    ],
)
def test_each_fault_has_its_kind(inbound, outbound, kinds):
    assert [one.kind for one in find_faults("a", [PathResult(PEER, inbound, outbound)])] == kinds
