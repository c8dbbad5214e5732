"""What a partner's spec becomes at this site, and which VMs a request means."""

from __future__ import annotations

import pytest

from novacron.orchestration.frame.records.pairings import Grants
from novacron.orchestration.networks.firewall_rules import MAX_RULES
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.projects.core import needs_of
from novacron.orchestration.sites.copies.records import Policy
from novacron.orchestration.sites.recovery.adaptation import (
    Terms,
    adapt,
    former_disk_pools,
    former_of,
    pool_map,
    without_lost_pools,
)
from novacron.orchestration.sites.recovery.requests import SiteSelection
from novacron.orchestration.sites.recovery.selection import Candidate, prerequisites, select
from novacron.orchestration.sites.recovery.trial_boots import isolated
from novacron.vm.errors import ProjectRuleError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Disk, Firewall, FirewallRule, Nic, Publish, Snapshot, Vm

PORT = Publish(host_address="0.0.0.0", host_port=2222, guest_port=22)
USER = Nic(mac="52:54:00:00:00:01", publish=(PORT,), host_loopback=True)
LAN = Nic(
    kind="lan", network="lan", mac="52:54:00:00:00:02", slot=4, ipv4="10.1.0.5", anti_spoofing=False
)
BRIDGED = Nic(kind="bridge", bridge="br0", mac="52:54:00:00:00:03", slot=5)
EVERYTHING = ("loopback", "ports", "spoofing", "pci", "host-cpu", "bridges")


def network(name, subnet):
    return GuestNetwork(name=name, id=1, kind="lan", created_at=0, mtu=1500, subnets=(subnet,))


def terms(**changes):
    return Terms(
        site="main",
        grants=Grants(projects=("default", "shop"), networks=("user", "dr-lan", "backend")),
        policy=Policy(every_seconds=60, keep_seconds=60, network_map={"lan": "dr-lan"}),
        allows=(),
        networks={"dr-lan": network("dr-lan", "10.1.0.0/24")},
    )._replace(**changes)


def vm(name="shop_web", nics=(USER, LAN), **more):
    more = {"pci_devices": ("gpu",), "cpu_model": "host", **more}
    return Vm(name=name, memory_bytes=2**30, nics=nics, **more)


def test_the_snapshot_of_a_round_is_none_that_a_switch_would_leave_behind():
    of_round = Snapshot(name="site-1", disks={}, temporary=True)
    assert not vm(snapshots=(of_round,)).has_lasting_snapshots()
    assert vm(snapshots=(of_round, Snapshot(name="monday", disks={}))).has_lasting_snapshots()


def ways_to_the_host(one):
    return {need.access for need in needs_of(one)} - {None, "user-network"}


@pytest.mark.parametrize(("name", "allows"), [("shop_web", ()), ("web", EVERYTHING)])
def test_no_way_to_the_host_arrives_unless_a_project_allows_it(name, allows):
    new, _, notes = adapt(vm(name, ancestors={"other": 1.0}), terms(allows=allows), [])
    assert ways_to_the_host(new) <= {"bridges"}  # the granted lan
    assert [(nic.mac, nic.network, nic.ipv4) for nic in new.nics] == [
        (USER.mac, None, None),
        (LAN.mac, "dr-lan", "10.1.0.5"),
    ]
    assert len(notes) == 5
    assert not new.ancestors


def test_a_project_may_allow_them():
    new, _, notes = adapt(vm(), terms(allows=EVERYTHING), [])
    assert ways_to_the_host(new) == set(EVERYTHING) - {"bridges"}
    assert not notes


@pytest.mark.parametrize(
    ("spec", "remedy"),
    [
        (vm("bank_web"), "site edit main --projects default,shop,bank"),
        (vm(nics=(BRIDGED,)), "--networks user,dr-lan,backend,br0"),
        (vm(nics=(LAN.model_copy(update={"network": "mgmt"}),)), "backend,mgmt"),
    ],
)
def test_what_is_not_granted_is_refused(spec, remedy):
    with pytest.raises(ProjectRuleError, match=remedy):
        adapt(spec, terms(allows=EVERYTHING), [])


def test_a_vm_that_returns_gets_what_it_had_and_no_more():
    home = vm(nics=(USER, BRIDGED))
    nothing = terms(grants=Grants(), former=former_of(home))
    more = USER.model_copy(update={"publish": (PORT.model_copy(update={"host_port": 22}),)})
    away = home.model_copy(update={"nics": (more, BRIDGED), "pci_devices": (), "cpu_model": ""})
    assert adapt(away, nothing, []).vm == home
    with pytest.raises(ProjectRuleError, match="network dr-lan"):
        adapt(away.model_copy(update={"nics": (LAN,)}), nothing, [])
    with pytest.raises(ProjectRuleError, match="project bank"):
        adapt(away.model_copy(update={"name": "bank_web"}), nothing, [])


def test_a_missing_private_network_is_created_without_the_partners_hosts():
    nic = LAN.model_copy(update={"kind": "private", "network": "backend"})
    theirs = {"name": "backend", "subnets": ["10.1.0.0/24"], "default": True, "dns": ["10.0.0.1"]}
    [request] = adapt(vm(nics=(nic,)), terms(), [theirs]).missing_networks.values()
    assert (request.subnets, request.default, request.dns) == (("10.1.0.0/24",), False, ())
    with pytest.raises(VmNotFoundError, match="network create backend"):
        adapt(vm(nics=(nic,)), terms(), [theirs | {"bridge": "br0"}])


def test_an_address_outside_the_mapped_network_is_given_up():
    elsewhere = terms(networks={"dr-lan": network("dr-lan", "10.2.0.0/24")})
    new, _, notes = adapt(vm(nics=(LAN,)), elsewhere, [])
    assert new.nics[0].ipv4 is None
    assert "10.1.0.5 is outside the subnet 10.2.0.0/24" in notes[0]


def test_the_firewall_follows_the_map_and_must_be_valid():
    def with_rule(**rule):
        return vm(firewall=Firewall(inbound="deny", rules=(FirewallRule(**rule),)))

    firewall = adapt(with_rule(peer_network="lan"), terms(), []).vm.firewall
    assert (firewall.inbound, firewall.rules[0].peer_network) == ("deny", "dr-lan")
    for rule in ({"peer_cidr": "lan"}, {"ports": (80, 70000)}):
        with pytest.raises(VmInvalidError, match="firewall rule"):
            adapt(with_rule(**rule), terms(), [])


def test_disks_go_only_to_granted_pools():
    disks = [Disk(name=one, pool=one, file="", size_bytes=1, slot=10) for one in ("fast", "ceph")]
    policy = Policy(every_seconds=1, keep_seconds=1, pool_map={"fast": "ssd"})
    granted = terms(grants=Grants(pools=("ssd", "hdd")), policy=policy)
    found = pool_map(vm(disks=disks), granted, "hdd")
    assert found == {"fast": "ssd", "ceph": "hdd", "local": "hdd"}


def in_pools(**pools):
    disks = [
        Disk(id=name, name=name, pool=pool, file="", size_bytes=1, slot=10)
        for name, pool in pools.items()
    ]
    return vm(disks=disks)


def test_each_disk_returns_to_its_own_pool_and_the_vm_to_its_home():
    back = terms(former=former_of(in_pools(root="fast", data="bulk", detached="gone")))
    away = in_pools(root="local", data="local", added="local")
    assert pool_map(away, back, "other") == {"local": "local"}
    assert former_disk_pools(away, back) == {"root": "fast", "data": "bulk"}
    assert former_disk_pools(away, back, chosen={"local"}) == {}
    smaller, lost = without_lost_pools(away, back, {"local", "fast"}, "other")
    assert (former_disk_pools(away, smaller), lost) == ({"root": "fast", "data": "other"}, {"bulk"})


def test_a_returning_vm_has_its_own_ancestors_and_not_the_partners():
    back = terms(former=former_of(vm(ancestors={"own": 1.0})))
    assert adapt(vm(ancestors={"other": 2.0}), back, []).vm.ancestors == {"own": 1.0}


@pytest.mark.parametrize(
    ("there", "kept", "undone"),
    [
        ({"limit_bits_per_second": 0}, {"limit_bits_per_second": 0}, ""),
        ({"model": "e1000e", "queues": 1}, {"model": "e1000e", "queues": 1}, ""),
        ({"kind": "user", "network": None, "limit_bits_per_second": 0}, {}, ""),
        ({"receive_ring": 512}, {"receive_ring": 512}, ""),
        ({"ipv4": "10.1.0.6"}, {}, "addresses"),
        ({"publish": (PORT,)}, {}, "published ports"),
        ({"anti_spoofing": False, "trunk": ((2, 3),)}, {}, "trunk and exemption"),
    ],
)
def test_a_change_of_a_nic_comes_back_or_is_named(there, kept, undone):
    settings = {"anti_spoofing": True, "queues": 2, "limit_bits_per_second": 10**6}
    own = LAN.model_copy(update={"network": "dr-lan", **settings})
    back = terms(former=former_of(vm(nics=(own,))))
    new, _, notes = adapt(vm(nics=(own.model_copy(update=there),)), back, [])
    assert new.nics == (own.model_copy(update=kept),)
    assert [undone in note for note in notes] == [True] * bool(undone)


def test_a_nic_has_its_receive_ring_at_the_partner():
    nic = LAN.model_copy(update={"receive_ring": 1024})
    assert adapt(vm(nics=(nic,)), terms(), []).vm.nics[0].receive_ring == 1024


def test_a_tested_vm_has_only_the_tests_networks():
    trial = isolated(vm(nics=(USER, LAN, BRIDGED), restart="always"), {"lan": "test-1"})
    assert [(nic.kind, nic.network, nic.mac) for nic in trial.nics] == [
        ("private", "test-1", LAN.mac)
    ]
    assert (trial.pci_devices, trial.ready) == ((), "agent")


CANDIDATES = [
    Candidate("aaaa1", "shop_db", ("prod",)),
    Candidate("bbbb1", "shop_web", ("prod",), after=("shop_app",)),
    Candidate("bbbb2", "shop_app", after=("shop_db",)),
    Candidate("cccc1", "mail", ("prod",)),
]


@pytest.mark.parametrize(
    ("request_", "ids"),
    [
        ({"vms": ["Shop"]}, "aaaa1 bbbb1 bbbb2"),
        ({"vms": ["MAIL", "aaaa"]}, "aaaa1 cccc1"),
        ({"tags": ["prod"], "project": "shop"}, "aaaa1 bbbb1"),
        ({"all": True, "project": "default"}, "cccc1"),
    ],
)
def test_selection(request_, ids):
    assert select(SiteSelection(**request_), CANDIDATES, "copy") == set(ids.split())


def test_a_typo_selects_nothing_at_all():
    with pytest.raises(VmNotFoundError, match="tag prdo"):
        select(SiteSelection(vms=["mail"], tags=["prdo"]), CANDIDATES, "copy")
    with pytest.raises(VmInvalidError, match="ambiguous"):
        select(SiteSelection(vms=["bbbb"]), CANDIDATES, "copy")
    with pytest.raises(ValueError, match="nothing is selected"):
        SiteSelection(project="shop")


def test_a_vm_waits_for_all_that_it_needs():
    assert prerequisites(CANDIDATES)["bbbb1"] == ("aaaa1", "bbbb2")


def test_a_partner_gets_no_more_firewall_rules_than_anyone():
    def with_rules(count):
        return vm(firewall=Firewall(rules=(FirewallRule(),) * count))

    assert len(adapt(with_rules(MAX_RULES), terms(), ()).vm.firewall.rules) == MAX_RULES
    with pytest.raises(VmInvalidError, match="more than 1000 firewall rules"):
        adapt(with_rules(MAX_RULES + 1), terms(), ())


def test_a_members_own_rate_limit_stays_theirs_at_the_other_site():
    own = LAN.model_copy(update={"limit_bits_per_second": 10**6, "imposed_bits_per_second": 10**7})
    [nic] = adapt(vm(nics=(own,)), terms(), []).vm.nics
    assert (nic.limit_bits_per_second, nic.imposed_bits_per_second) == (10**6, 10**7)


@pytest.mark.parametrize(
    ("name", "limit", "former", "expected"),
    [
        ("shop_web", 0, None, 100),
        ("web", 0, None, 100),
        ("shop_web", 300, None, 300),
        ("shop_web", 900, None, 500),
        ("web", 0, 800, 800),
        ("shop_web", 300, 800, 300),
    ],
)
def test_a_partners_cpu_shares_are_cut_to_what_the_project_allows(name, limit, former, expected):
    here = former and former_of(vm(name, (), cpu_shares=former))
    adapted = adapt(vm(name, (), cpu_shares=500), terms(max_cpu_shares=limit, former=here), ())
    assert adapted.vm.cpu_shares == expected
    assert any("CPU shares" in note for note in adapted.notes) == (expected < 500)
