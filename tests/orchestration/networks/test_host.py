"""What a node applies to its host, and when. The clock is virtual."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.networks.records import NETWORKS, NICS, NODES, NicRecord
from novacron.orchestration.networks.survey import NodeSurvey
from novacron.vm.errors import VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Firewall, FirewallRule, Nic, Vm
from tests.orchestration.networks.simulation import private_network, simulate

NIC = Nic(kind="private", network="net1", mac="52:54:00:00:00:01", ipv4="10.1.0.5")
WEB = Vm(name="web", memory_bytes=0, nics=(NIC,))


def test_nothing_is_applied_or_written_without_a_network():
    @simulate
    async def story(world):
        await world.nodes[0].host.sync()
        await trio.sleep(100)
        assert not world.memory.entries
        assert not any(node.service.applied for node in world.nodes)


def test_a_node_publishes_its_record_only_when_it_changes():
    @simulate
    async def story(world):
        await world.create()
        assert all(len(node.service.description.peers) == 2 for node in world.nodes)
        written = len(world.memory.record_changes)
        world.nodes[0].kill()
        await world.nodes[0].start()
        await trio.sleep(25)
        assert len(world.memory.record_changes) == written
        assert len(world.nodes[1].records.view(NODES)) == 3


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_new_network_counts_as_applied_once_its_gateway_is_active(nodes):
    async def story(world):
        world.latency_seconds = 0.3
        node = world.nodes[0]

        async def survey(candidate):
            return [NodeSurvey(Node(one.id, one.id), True) for one in world.nodes]

        node.host.survey = survey
        await node.records.commit((), [NETWORKS.put("net1", private_network())])
        await node.host.wait_applied("net1")
        assert world.gateway() is not None

    simulate(story, nodes=nodes)


def test_a_firewall_follows_the_addresses_of_its_peer():
    @simulate
    async def story(world):
        await world.create()
        node = world.nodes[0]
        firewall = Firewall(inbound="deny", rules=(FirewallRule(peer_vm="db"),))
        node.save_vm(WEB.model_copy(update={"firewall": firewall}))
        peer = NicRecord(vm_id="db", vm_name="db", network="net1", addresses=("10.1.0.9",))
        mac = "52:54:00:00:00:02"
        for change, expected in (NICS.put(mac, peer), ["10.1.0.9/32"]), (NICS.delete(mac), []):
            world.put(change)
            await trio.sleep(1)
            [port] = node.service.description.ports
            assert list(map(str, port.rules[0].peers)) == expected


def test_an_arriving_vm_has_its_firewall_until_its_qemu_is_gone():
    @simulate
    async def story(world):
        await world.create()
        node = world.nodes[0]
        await node.host.open_port(
            WEB.model_copy(update={"firewall": Firewall(inbound="deny")}), NIC
        )
        node.guests[WEB.id] = Mock(id=WEB.id)
        for other in world.nodes[1:]:
            other.kill()
        await trio.sleep(130)
        assert [port.inbound for port in node.service.description.ports] == ["deny"]
        node.guests.clear()
        await trio.sleep(11)
        assert node.service.description.ports == ()


def test_a_running_nic_keeps_its_port_when_the_spec_loses_it():
    @simulate
    async def story(world):
        await world.create()
        node = world.nodes[0]
        node.guests[WEB.id], node.running_hardware[WEB.id] = Mock(id=WEB.id), WEB
        node.save_vm(without := WEB.model_copy(update={"nics": ()}))
        await node.host.sync()
        assert len(node.service.description.ports) == 1
        node.running_hardware[WEB.id] = without
        await node.host.sync()
        assert node.service.description.ports == ()


def test_opening_a_port_applies_only_if_the_service_lacks_it():
    @simulate
    async def story(world):
        await world.create()
        node = world.nodes[0]
        node.save_vm(WEB)
        await trio.sleep(1)
        applied = len(node.service.applied)
        await node.host.open_port(WEB, NIC)
        assert len(node.service.applied) == applied
        node.service.power_off()
        await node.host.open_port(WEB, NIC)
        with pytest.raises(VmNotFoundError):
            await node.host.open_port(WEB, NIC.model_copy(update={"network": "other"}))


def test_without_a_quorum_a_rebooted_host_uses_the_saved_replica():
    @simulate
    async def story(world):
        await world.create()
        node = world.nodes[0]
        node.save_vm(WEB)
        node.power_off()
        node.is_cut = True
        await node.start()
        await node.host.open_port(WEB, NIC)
        assert len(node.service.description.peers) == 2


def test_a_lost_replica_removes_nothing_from_the_host():
    @simulate
    async def story(world):
        await world.create()
        node = world.nodes[0]
        node.kill()
        node.is_cut = True
        node.replica = {key: one for key, one in node.replica.items() if "/networks/" not in key}
        await node.start()
        await trio.sleep(15)
        with pytest.raises(VmUnavailableError, match="quorum"):
            await node.host.open_port(WEB, NIC)
        assert all(description.networks for description in node.service.applied)
