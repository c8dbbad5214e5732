"""What a request for a network becomes, and why it is refused."""

from ipaddress import ip_address, ip_network

import pytest

from novacron.orchestration.backups.network_definitions import (
    create_command,
    definition_of,
    definitions_for,
)
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.networks.addresses import first_free, parse_mac
from novacron.orchestration.networks.definition import check_new, define, edited
from novacron.orchestration.networks.host_fit import check_outside_address, fitted
from novacron.orchestration.networks.requests import CreateNetwork, EditNetwork
from novacron.orchestration.networks.survey import NodeSurvey
from novacron.vm.errors import VmError
from novacron.vm.spec import Nic, Vm

V4, V6 = "10.20.0.0/24", "fd00:20::/64"


def request(**fields):
    return CreateNetwork(**{"name": "backend", "subnets": [V4]} | fields)


def fit(*findings, **fields):
    surveys = [
        NodeSurvey(Node(name, name), **{"reachable": True, "mtu": 1500} | one)
        for name, one in zip("abc", findings, strict=False)
    ]
    return fitted(define(request(**fields)), request(**fields), surveys)


def test_input_is_normalised():
    network = define(
        request(name="Backend", subnets=[" FD00:20:0::/64", "10.20.0.0/255.255.255.0"])
    )
    assert (network.name, network.subnets) == ("backend", (V4, V6))
    assert network.gateways == ("10.20.0.1", "fd00:20::1")
    assert parse_mac(" 52-54-00-AB-cd-01", "") == "52:54:00:ab:cd:01"


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"name": "User"}, "user network"),
        ({"name": "a.b"}, "dot"),
        ({"subnets": []}, "subnet or a bridge"),
        ({"subnets": ["10.20.0.5/24"]}, "host bits"),
        ({"subnets": ["10.20.0.0"]}, "prefix length"),
        ({"subnets": ["10.20.0/24"]}, "not a subnet"),
        ({"subnets": ["fd00::%a/64"]}, "not a subnet"),
        ({"subnets": ["10.20.0.0/31"]}, "too small"),
        ({"subnets": ["169.254.3.0/24"]}, "link-local"),
        ({"subnets": ["64.0.0.0/2"]}, "loopback"),
        ({"subnets": [V4, "10.21.0.0/24"]}, "same IP version"),
        ({"subnets": [V6], "mtu": 1200}, "1280"),
        ({"vlan": 20}, "only a lan"),
        ({"bridge": "br0", "nat": False}, "only to a private"),
        ({"bridge": "br0", "encryption": "on"}, "only to a private"),
        ({"bridge": "br0", "subnets": [], "dns": ["10.0.0.1"]}, "need a subnet"),
        ({"gateways": ["10.21.0.1"]}, "outside the subnet"),
        ({"gateways": ["10.20.0.255"]}, "broadcast"),
        ({"dns": ["10.20.0.1"]}, "gateway itself"),
        ({"outside_addresses": ["10.20.0.9"]}, "own subnet"),
        ({"outside_addresses": ["192.0.2.9/24"]}, "prefix length"),
        ({"outside_addresses": ["2001:db8::9"]}, "no IPv6 subnet"),
    ],
)
def test_an_invalid_network_is_refused(fields, cause):
    with pytest.raises(VmError, match=cause):
        define(request(**fields))


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"name": "LAN"}, "already exists"),
        ({"subnets": ["10.0.0.0/8"]}, "overlaps 10.30.0.0/24 of network first"),
        ({"bridge": "br0", "vlan": 20}, "already uses VLAN 20"),
        ({"outside_addresses": ["192.0.2.9"]}, "in use by network first"),
        ({"subnets": ["192.0.2.0/24"]}, "outside address of network first"),
    ],
)
def test_a_network_must_fit_the_others(fields, cause):
    others = [
        define(request(name="first", subnets=["10.30.0.0/24"], outside_addresses=["192.0.2.9"])),
        define(request(name="lan", subnets=[], bridge="br0", vlan=20)),
    ]
    check_new(define(request(bridge="br0", vlan=21)), others, "")
    with pytest.raises(VmError, match=cause):
        check_new(define(request(**fields)), others, "")


def test_a_lan_gets_no_nat_by_an_edit():
    with pytest.raises(VmError, match="only to a private"):
        edited(define(request(bridge="br0")), EditNetwork(network="backend", nat=True))


@pytest.mark.parametrize("fields", [{"subnets": ["10.0.0.0/24"]}, {"bridge": "br0", "vlan": 20}])
def test_only_an_untagged_lan_allows_trunks(fields):
    with pytest.raises(VmError, match="needs a lan without"):
        define(request(trunk="10", **fields))
    with pytest.raises(VmError, match="needs a lan without"):
        edited(define(request(**fields)), EditNetwork(network="backend", trunk="10"))


def test_the_allowed_vlans_are_stored_and_backed_up_only_if_there_are_any():
    lan = define(request(bridge="br0", trunk="20, 10"))
    assert define(CreateNetwork(**definition_of(lan))).trunk == "10,20"
    assert "--bridge br0 --trunk 10,20" in create_command(definition_of(lan))
    assert edited(lan, EditNetwork(network="backend", default=True)).trunk == "10,20"
    emptied = edited(lan, EditNetwork(network="backend", trunk="none"))
    for network in emptied, define(request(bridge="br0")):
        assert "trunk" not in network.model_dump() | definition_of(network)


@pytest.mark.parametrize("trunk", [(), ((10, 10),)])
def test_the_backup_of_a_vm_without_a_trunk_has_no_key_that_earlier_releases_refuse(trunk):
    nic = Nic(kind="lan", network="backend", mac="52:54:00:00:00:01", trunk=trunk)
    lan = define(request(bridge="br0", trunk="10"))
    [saved] = definitions_for(Vm(name="web", memory_bytes=2**26, nics=(nic,)), {"backend": lan})
    assert ("trunk" in saved) == bool(trunk)


def test_the_hosts_decide_mtu_and_encryption():
    wireguard = {"wireguard": True}
    plain = fit(wireguard, {"mtu": 9000})
    assert (plain.mtu, plain.encrypted, " on b " in plain.encryption_why) == (1450, False, True)
    encrypted = fit(wireguard, {"reachable": False}, {"problem": "no VXLAN"})
    assert (encrypted.mtu, encrypted.encrypted, encrypted.encryption_why) == (1370, True, "")
    assert "turned off" in fit(wireguard, encryption="off").encryption_why
    assert fit({"mtu": 9000}, {"problem": "no bridge"}, bridge="br0").mtu == 9000


@pytest.mark.parametrize(
    ("findings", "fields", "cause"),
    [
        ([{"problem": "no br0"}] * 2, {"bridge": "br0"}, "a, b: no br0"),
        ([{}, {"overlap": "the route 10.0.0.0/8"}], {}, "route 10.0.0.0/8 on b"),
        ([{"wireguard": True}, {}], {"encryption": "on"}, "WireGuard is unavailable on b"),
        ([{"mtu": 9000}, {}], {"mtu": 1500}, "b can carry an MTU of at most 1450"),
        ([{"mtu": 1300}], {"subnets": [V6]}, "1280"),
    ],
)
def test_the_hosts_may_rule_a_network_out(findings, fields, cause):
    with pytest.raises(VmError, match=cause):
        fit(*findings, **fields)


@pytest.mark.parametrize(
    ("address", "cause"),
    [
        ("192.0.2.11", "this node"),
        ("192.0.2.12", "node b"),
        ("192.0.2.255", "broadcast"),
        ("198.51.100.9", "not on the hosts' LAN"),
    ],
)
def test_an_outside_address_is_a_free_one_on_the_lan(address, cause):
    own, users = [(ip_address("192.0.2.11"), ip_network("192.0.2.0/24"))], {"192.0.2.12": "node b"}
    check_outside_address("192.0.2.9", own, users, "")
    with pytest.raises(VmError, match=cause):
        check_outside_address(address, own, users, "")


def test_the_search_for_an_address_wraps_and_ends():
    subnet = ip_network("10.0.0.0/16")
    assert first_free(subnet, 9, lambda one: one != "10.0.0.2") == "10.0.0.2"
    assert first_free(subnet, 9, lambda one: one not in ("10.0.0.0", "10.0.255.255")) is None
    assert first_free(ip_network(V6), 0, "fd00:20::1".__eq__) == "fd00:20::2"
