"""From records and local NICs to the description of a host."""

from __future__ import annotations

import pytest

from novacron.orchestration.networks.host_description import describe_host
from novacron.orchestration.networks.local_nics import LocalNic
from novacron.orchestration.networks.records import GatewayRecord, NicRecord, NodeRecord
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish
from tests.orchestration.networks.simulation import private_network

MAC = "52:54:00:00:00:01"
HTTPS = Publish(host_address="0.0.0.0", host_port=443, guest_port=8443)
NIC = Nic(kind="private", network="net1", mac=MAC, ipv4="10.1.0.5", publish=(HTTPS,))
WEB = NicRecord(
    vm_id="w", vm_name="web", network="net1", addresses=("10.1.0.5", "fd00::5"), publish=(HTTPS,)
)


def describe(networks=(), nics=(), peers=(), owners=(), firewall=None, gateways=()):
    return describe_host(
        {"net1": private_network(outside_addresses=("192.0.2.80",)), **dict(networks)},
        {MAC: WEB, **dict(nics)},
        dict(peers),
        dict(owners),
        [LocalNic(NIC, firewall)],
        gateways,
        "192.0.2.1",
    )


def test_only_the_gateway_gets_hosts_and_forwards():
    assert describe().description.networks[0].gateway is None
    gateway = describe(gateways=["net1"]).description.networks[0].gateway
    assert [host.name for host in gateway.hosts] == ["web"]
    assert [(one.port, str(one.target)) for one in gateway.forwards] == [(443, "10.1.0.5")]


@pytest.mark.parametrize(
    ("allowed", "passing"),
    [(None, ()), ("5-12,20,40", ((10, 12), (20, 20))), ("1-4094", ((10, 29),))],
)
def test_a_port_gets_only_the_vlans_that_its_lan_allows(allowed, passing):
    lan = private_network().model_copy(update={"kind": "lan", "bridge": "br0", "trunk": allowed})
    nic = Nic(kind="lan", network="net1", mac=MAC, anti_spoofing=False, trunk=((10, 29),))
    described = describe_host({"net1": lan}, {}, {}, {}, [LocalNic(nic, None)], (), None)
    assert [port.trunk for port in described.description.ports] == [passing]


def test_a_gateway_gets_the_names_of_its_guests_other_private_networks():
    def nic(vm, network):
        return NicRecord(vm_id=vm[0], vm_name=vm, network=f"net{network}", addresses=("10.0.0.9",))

    nics = [nic("web", 2), nic("web", 4), nic("db", 2), nic("db", 3), nic("proxy", 1)]
    networks = {f"net{number}": private_network(number) for number in (2, 3, 4)}
    networks["net4"] = networks["net4"].model_copy(update={"kind": "lan", "bridge": "br0"})
    by_mac = {f"52:54:00:00:01:0{number}": one for number, one in enumerate(nics)}
    gateway = describe(networks, by_mac, gateways=["net1"]).description.networks[0].gateway
    assert {one.name: one.other_networks for one in gateway.hosts} == {
        "web": ("net2",),
        "proxy": (),
    }
    [zone] = gateway.other_zones
    assert (zone.network, [host.name for host in zone.hosts]) == ("net2", ["web", "db"])


def test_peers_resolve_and_published_ports_pass_after_the_rules():
    rules = (
        FirewallRule(action="deny", peer_cidr="198.51.100.7"),
        FirewallRule(peer_vm="w"),
        FirewallRule(peer_network="net1"),
        FirewallRule(peer_vm="deleted"),
        FirewallRule(peer_network="deleted"),
    )
    [port] = describe(firewall=Firewall(inbound="deny", rules=rules)).description.ports
    *given, published = port.rules
    assert [list(map(str, rule.peers)) for rule in given] == [
        ["198.51.100.7/32"],
        ["10.1.0.5/32", "fd00::5/128"],
        ["10.1.0.0/24"],
        [],
        [],
    ]
    assert (published.action, published.ports, published.peers) == ("allow", (8443, 8443), None)


def test_a_peer_has_its_gateways_ports_but_never_an_outside_address():
    peers = {
        "b": NodeRecord(name="b", address="192.0.2.2", other_addresses=("192.0.2.80", "10.9.9.9")),
        "c": NodeRecord(name="c", address="2001:db8::3"),
        "d": NodeRecord(name="d"),
    }
    owners = {"net1": GatewayRecord(node="b", node_name="b", since=0)}
    [peer] = describe(peers=peers, owners=owners).description.peers
    assert list(map(str, peer.other_addresses)) == ["10.9.9.9"]
    assert [one.port for one in peer.published] == [443]


def test_an_invalid_record_spoils_only_itself_and_a_firewall_fails_closed():
    description, invalid, faults = describe(
        networks={
            "net2": private_network(2, subnets=("nonsense",)),
            "net3": private_network(3, id=1),
        },
        nics={"52:54:00:00:00:02": WEB.model_copy(update={"vm_name": "a\nb"})},
        peers={"b": NodeRecord(name="b", address="192.0.2.2", wireguard_key="x")},
        firewall=Firewall(rules=(FirewallRule(action="deny", peer_cidr="nonsense"),)),
        gateways=["net1"],
    )
    assert (sorted(invalid), len(faults)) == (["net2", "net3"], 3)
    assert [len(network.gateway.hosts) for network in description.networks] == [1]
    assert [(port.inbound, port.outbound) for port in description.ports] == [("deny", "deny")]
