"""Connections to a guest in a private network, for which a listener on loopback stands in."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.networks import guest_ports
from novacron.orchestration.networks.guest_ports import GuestPorts
from novacron.orchestration.networks.records import GatewayRecord, NicRecord, NodeRecord
from novacron.parsing.project_names import project_of
from novacron.vm.errors import ProjectRuleError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.spec import Nic, Vm
from tests.orchestration.networks.simulation import private_network
from tests.orchestration.twins import Switchboard

NIC = Nic(kind="private", network="net1", mac="52:54:00:00:00:01", ipv4="127.0.0.1")
WEB = Vm(name="web", memory_bytes=0, nics=(NIC,))
GUEST = SimpleNamespace(name="web", user_netdev=None, addresses=["127.0.0.1"])


async def reverse(stream):
    received = b"".join([data async for data in stream])
    await stream.send_all(received[::-1])


@pytest.fixture
async def lab(nursery):
    async def hardware(vm):
        return vm

    topology = SimpleNamespace(
        networks={"net1": private_network(gateways=("127.0.0.2",))},
        nics={NIC.mac: NicRecord(vm_id="", vm_name="web", network="net1", addresses=(NIC.ipv4,))},
        gateways={"net1": GatewayRecord(node="b", node_name="b", since=0)},
        nodes={},
        may_reach_hosts=lambda name: project_of(name) == "default",
    )
    board, hypervisor = Switchboard(), SimpleNamespace(hardware=hardware)
    nodes = {id: GuestPorts(Node(id, id), topology, hypervisor, board.node(id)) for id in "ab"}
    nursery.start_soon(nodes["b"].serve)
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, reverse, listeners)
    await trio.testing.wait_all_tasks_blocked()
    port = listeners[0].socket.getsockname()[1]
    return SimpleNamespace(topology=topology, board=board, nodes=nodes, port=port)


@pytest.mark.parametrize("node", "ab")
async def test_any_node_reaches_the_guest_with_half_close(lab, node):
    async with await lab.nodes[node].connect(WEB, GUEST, lab.port) as stream:
        await stream.send_all(b"ping")
        await stream.send_eof()
        assert b"".join([data async for data in stream]) == b"gnip"


async def test_only_a_reserved_address_is_dialled_and_only_through_a_gateway(lab):
    connect = lab.nodes["a"].connect
    lab.topology.nics.clear()
    with pytest.raises(VmUnresponsiveError, match="no private address"):
        await connect(WEB, GUEST, lab.port)
    lab.board.broken = True
    with pytest.raises(VmUnresponsiveError, match="gateway b does not respond"):
        await connect(WEB, GUEST, lab.port)
    lab.topology.gateways.clear()
    with pytest.raises(VmUnavailableError):
        await connect(WEB, GUEST, lab.port)


async def test_a_lan_needs_a_static_address_or_the_agent(lab):
    silent = SimpleNamespace(name="web", user_netdev=None, addresses=[])
    static = NIC.model_copy(update={"kind": "lan"})
    for nic, guest in (static, silent), (static.model_copy(update={"ipv4": None}), GUEST):
        vm = WEB.model_copy(update={"nics": (nic,)})
        await (await lab.nodes["a"].connect(vm, guest, lab.port)).aclose()
    with pytest.raises(VmUnresponsiveError, match="guest agent"):
        await lab.nodes["a"].connect(vm, silent, lab.port)


async def test_a_confined_guest_cannot_lead_the_node_to_another_machine(lab, monkeypatch):
    dialled = []

    async def open_port(guest, port, addresses, user_netdev):
        dialled.append(addresses)

    monkeypatch.setattr(guest_ports.forward, "open_port", open_port)
    lan = private_network(2, kind="lan", subnets=("127.0.0.0/24",), gateways=("127.0.0.9",))
    lab.topology.networks["net2"] = lan
    lab.topology.nodes["b"] = NodeRecord(
        name="b", address="127.0.0.3", other_addresses=("127.0.0.4",)
    )
    lab.topology.nics = {"": NicRecord(vm_id="other", vm_name="db", addresses=("127.0.0.5",))}
    reported = [*(f"127.0.0.{number}" for number in (1, 3, 4, 5, 9)), "127.0.1.7", "127.0.0.7"]
    guest = SimpleNamespace(name="shop_web", user_netdev=None, addresses=reported)
    nic = Nic(kind="lan", network="net2", mac=NIC.mac)
    vm, connect = Vm(name="shop_web", memory_bytes=0, nics=(nic,)), lab.nodes["a"].connect
    await connect(vm, guest, lab.port)

    lab.topology.networks["net2"] = lan.model_copy(update={"subnets": ()})
    with pytest.raises(ProjectRuleError, match="lan's subnet"):
        await connect(vm, guest, lab.port)
    with pytest.raises(VmUnresponsiveError):
        await connect(vm.model_copy(update={"nics": ()}), guest, lab.port)
    assert dialled == [["127.0.0.7"]]
