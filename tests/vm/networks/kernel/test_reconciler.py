"""Links, tunnels and taps follow the description, whatever happens to them."""

from __future__ import annotations

import json
import re
import select
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from bench.lab.netns import Lab
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.networks.description import Gateway, Lan, Peer, port_name
from novacron.vm.networks.kernel import beacons, commands, reconciler, tunnels
from novacron.vm.networks.kernel.namespace_lock import NamespaceLock
from novacron.vm.networks.tap import TapExistsError
from tests.prerequisites import require_root
from tests.vm.networks.reconciled_hosts import DEADLINE_SECONDS, Host, as_user, port, private

FLOOD = "00:00:00:00:00:00"
WEB, DB, OTHER = port(1, 1), port(1, 2), port(2, 3)
ALONE: dict[str, Any] = {"address": "192.0.2.1", "networks": [private(1)], "ports": [WEB, DB]}


@pytest.fixture
def lab() -> Iterator[Lab]:
    require_root("creates network namespaces")
    with Lab() as lab:
        yield lab


@pytest.fixture
def host(lab: Lab, tmp_path: Path) -> Host:
    return Host(lab, "a", tmp_path)


def indexes(host: Host) -> dict[str, int]:
    return {name: link["ifindex"] for name, link in host.links().items()}


@pytest.mark.slow
def test_a_private_network_spans_hosts_and_is_repaired(
    lab: Lab, host: Host, tmp_path: Path
) -> None:
    far = Host(lab, "b", tmp_path)
    cable = lab.veth(host.namespace, far.namespace)
    peers = [Peer(address=cable.address_a), Peer(address=cable.address_b)]
    both = {"networks": [private(1), private(2)], "peers": peers}
    assert host.apply(address=cable.address_a, ports=[WEB], **both) == {}
    assert far.apply(address=cable.address_b, ports=[DB, OTHER], **both) == {}
    web, db, other = host.plug(WEB), far.plug(DB, queues=4), far.plug(OTHER)
    assert not other.has_received(web.reach(db, bytes(1370 - 16)))
    db.reach(web, unicast=True)

    for damage in (
        "ip link delete ncb1",
        "ip link delete ncx1",
        "ip link set ncx1 down",
        f"ip link set {port_name(WEB.mac)} master ncb2",
        f"bridge fdb del {FLOOD} dev ncx1 dst {cable.address_b}",
    ):
        host.namespace.run(damage.split())
        host.repair()
        assert not other.has_received(web.reach(db)), damage

    tables = host.namespace.run(["nft", "list", "tables"]).splitlines()
    host.namespace.run(["nft", "flush", "ruleset"])
    host.repair()
    assert (
        sorted(host.namespace.run(["nft", "list", "tables"]).splitlines()) == sorted(tables) != []
    )

    db.reach(web)
    assert (DB.mac, cable.address_b) in host.tunnel_entries("ncx1")
    before = indexes(host)
    both["peers"] = [Peer(address="192.0.2.9")]
    assert host.apply(address=cable.address_a, ports=[WEB], **both) == {}
    assert host.tunnel_entries("ncx1") == {(FLOOD, "192.0.2.9")}
    assert indexes(host) == before


def test_the_host_takes_no_address_and_the_bridge_keeps_its_own(host: Host) -> None:
    host.namespace.sysctl({"net.ipv6.conf.default.disable_ipv6": 0})
    host.apply(**ALONE)
    mac = host.links()["ncb1"]["address"]
    host.plug(WEB)
    host.namespace.configure("link set ncx1 mtu 1300")
    links = host.links()
    assert (links["ncb1"]["address"], links["ncb1"]["mtu"]) == (mac, 1370)
    assert links["ncb1"]["linkinfo"]["info_data"]["mcast_snooping"] == 0
    for name in "ncb1", "ncx1", port_name(WEB.mac):
        assert links[name]["addr_info"] == []
        options = [
            f"/proc/sys/net/ipv6/conf/{name}/{one}" for one in ("accept_ra", "addr_gen_mode")
        ]
        assert host.namespace.run(["cat", *options]).split() == ["0", "1"]

    host.apply(**ALONE | {"networks": [private(1, mtu=1400)]})
    assert {link["mtu"] for name, link in host.links().items() if name != "lo"} == {1400}


def test_a_successor_changes_nothing_and_repairs_without_the_node(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    host.apply(**ALONE)
    web, db = host.plug(WEB), host.plug(DB)
    before = host.links()
    host.restart()
    assert indexes(host) == {name: link["ifindex"] for name, link in before.items()}
    assert host.links()[port_name(DB.mac)]["address"] == before[port_name(DB.mac)]["address"]
    host.namespace.configure("link delete ncb1")
    host.restart()
    web.reach(db)

    monkeypatch.setattr(reconciler, "_kernel_id", lambda: "after a reboot")
    host.restart()
    assert host.reconciler.seconds_to_repair() is None


@pytest.mark.slow
# The successor adopts dnsmasq; here its predecessor is an object in the same process.
@pytest.mark.filterwarnings("ignore:subprocess .* is still running:ResourceWarning")
def test_a_gateway_keeps_its_lease_and_its_server_across_a_restart(host: Host) -> None:
    def renew(seconds: float) -> None:
        with host.namespace.entered():
            host.reconciler.renew({1: clock.boot() + seconds})

    def servers() -> list[str]:
        return re.findall(r'"dnsmasq",pid=(\d+)', host.namespace.run(["ss", "-ulpn"]))[:1]

    network = private(1).model_copy(update={"gateway": Gateway(nat=False)})
    assert host.apply(networks=[network]) == {}
    assert servers() == []
    renew(1e9)
    [first] = servers()
    host.restart()
    assert servers() == [first]
    assert [one["local"] for one in host.links()["ncb1"]["addr_info"]] == ["10.20.1.1"]

    host.namespace.configure("link delete ncb1")
    host.repair()
    assert servers() not in ([], [first]), "its sockets were bound to the deleted bridge"

    renew(-1)
    host.restart()
    assert (servers(), host.links()["ncb1"]["addr_info"]) == ([], [])


def test_only_what_novacron_made_is_used_or_removed(host: Host) -> None:
    host.namespace.configure(
        "link add ncb2 type bridge", "link add theirs type vxlan id 3 dstport 4789"
    )
    foreign = indexes(host)
    problems = host.apply(**ALONE | {"networks": map(private, (1, 2, 3)), "ports": [WEB, OTHER]})
    assert problems.keys() == {2, 3}
    assert "ncb2" in problems[2].what
    assert "theirs" in problems[3].why
    with pytest.raises(VmConflictError, match="ncb2"):
        host.plug(OTHER)
    host.plug(WEB).close()

    assert host.apply() == {}
    assert indexes(host) == foreign
    assert host.namespace.run(["nft", "list", "tables"]) == ""
    assert host.reconciler.seconds_to_repair() is None


@pytest.mark.parametrize("name", ["ncbr0", "ncpeer"])
def test_an_interface_that_the_filters_would_match_is_not_cut_off(host: Host, name: str) -> None:
    host.namespace.configure(f"link add {name} type bridge")
    with pytest.raises(VmConflictError, match=name):
        host.apply(**ALONE)
    assert host.namespace.run(["nft", "list", "tables"]) == ""


def test_only_a_privileged_process_can_take_the_lock(host: Host) -> None:
    host.namespace.sysctl({"net.ipv4.ip_unprivileged_port_start": 1024})
    with host.namespace.entered(), as_user("daemon"), pytest.raises(PermissionError):
        NamespaceLock().acquire()


def test_no_tap_is_on_a_bridge_without_its_filter(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    host.apply(**ALONE)
    host.plug(WEB)
    tap, find_program = port_name(WEB.mac), commands.find_program
    host.namespace.run(["nft", "flush", "ruleset"])
    host.namespace.configure(f"link set {tap} nomaster")
    with monkeypatch.context() as patch:
        patch.setattr(commands, "find_program", lambda n: None if n == "nft" else find_program(n))
        with pytest.raises(VmUnavailableError, match="nftables"):
            host.plug(DB)
        links = host.links()
        assert "master" not in links[tap]
        assert port_name(DB.mac) not in links
    host.repair()
    assert host.links()[tap]["master"] == "ncb1"

    host.apply(**ALONE | {"ports": []})
    assert "master" not in host.links()[tap]


@pytest.mark.parametrize("lost", ["table bridge novacron", "table inet novacron"])
def test_guests_are_cut_off_while_their_rules_cannot_be_loaded(
    host: Host, monkeypatch: pytest.MonkeyPatch, lost: str
) -> None:
    host.apply(**ALONE)
    web, db, find_program = host.plug(WEB), host.plug(DB), commands.find_program
    with monkeypatch.context() as patch:
        patch.setattr(commands, "find_program", lambda n: None if n == "nft" else find_program(n))
        assert host.apply(**ALONE | {"ports": [WEB, DB, port(1, 9)]})
        web.reach(db)  # the earlier rules still hold
        host.namespace.run(["nft", "delete", *lost.split()])
        for _ in range(2):
            host.repair()
            assert not [name for name, link in host.links().items() if "master" in link]
    host.repair()
    assert host.links()["ncx1"]["master"] == "ncb1"
    web.reach(db)


def test_a_flush_of_the_rules_makes_the_repair_due(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reconciler, "REPAIR_INTERVAL_SECONDS", 3600)
    host.apply(**ALONE)
    host.reconciler.handle_events()
    host.repair()
    for command, is_due in ("add table inet theirs", False), ("flush ruleset", True):
        host.namespace.run(["nft", command])
        assert select.select(host.reconciler.sockets(), [], [], DEADLINE_SECONDS)[0]
        host.reconciler.handle_events()
        assert (host.reconciler.seconds_to_repair() == 0) == is_due


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:subprocess .* is still running:ResourceWarning")
def test_an_entrusted_gateway_works_only_while_its_deputy_responds(
    lab: Lab, host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    deputy, boot, skipped = Host(lab, "b", tmp_path), clock.boot, [0.0]
    monkeypatch.setattr(clock, "boot", lambda: boot() + skipped[0])
    monkeypatch.setattr(beacons, "LEASE_SECONDS", 1000)
    cable = lab.veth(host.namespace, deputy.namespace)
    peers = [Peer(address=cable.address_a), Peer(address=cable.address_b)]
    network = private(1).model_copy(update={"gateway": Gateway(nat=False)})
    host.apply(address=cable.address_a, networks=[network], peers=peers)
    deputy.apply(address=cable.address_b, networks=[private(1)], peers=peers, ports=[DB])
    db = deputy.plug(DB)

    def entrust(address: str, patience_seconds: float) -> list[int]:
        monkeypatch.setattr(reconciler, "FIRST_ECHO_SECONDS", patience_seconds)
        with host.namespace.entered():
            host.reconciler.renew({1: clock.boot() + 1e6})
            return host.reconciler.entrust({1: address})

    def serves_after(seconds: float) -> bool:
        skipped[0] += seconds
        host.repair()
        return bool(host.links()["ncb1"]["addr_info"])

    def handle_beacon(receiver: Host) -> None:
        assert select.select(receiver.reconciler.sockets()[1:], [], [], DEADLINE_SECONDS)[0]
        with receiver.namespace.entered():
            receiver.reconciler.handle_events()

    assert entrust("192.0.2.99", 0.1) == []
    assert serves_after(5000)
    assert deputy.reconciler.silent_seconds()[1] > 5000
    with ThreadPoolExecutor(1) as pool:
        entrusted = pool.submit(entrust, cable.address_b, DEADLINE_SECONDS)
        while not entrusted.done():
            deputy.reconciler.handle_events()
            time.sleep(0.01)
    assert entrusted.result() == [1]
    host.restart()
    for _ in range(2):
        assert serves_after(600)
        handle_beacon(deputy)
        handle_beacon(host)
    assert deputy.reconciler.silent_seconds()[1] < 600
    assert not db.has_received(b"NCB")

    assert serves_after(600)
    skipped[0] += 600
    handle_beacon(deputy)
    handle_beacon(host)  # too late
    assert not serves_after(0)


def test_a_port_is_described_and_has_one_tap(host: Host) -> None:
    host.apply(**ALONE)
    for refused, queues in (OTHER, 1), (WEB, 0), (WEB, 256):
        with pytest.raises(VmInvalidError):
            host.plug(refused, queues)
    web = host.plug(WEB, queues=2)
    details = host.links()[port_name(WEB.mac)]["linkinfo"]["info_data"]
    assert (details["numqueues"], details["user"]) == (2, "root")
    with pytest.raises(TapExistsError):
        host.plug(WEB, queues=2)
    web.close()
    host.plug(WEB)
    with pytest.raises(VmInvalidError, match="twice"):
        host.apply(**ALONE | {"ports": [WEB, WEB]})


def test_an_encrypted_network_never_falls_back_to_clear_text(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tunnels, "is_supported", lambda: False)
    peers = [Peer(address="192.0.2.2"), Peer(address="2001:db8::2")]
    assert "2001:db8::2" in host.apply(**ALONE, peers=peers)[1].what
    assert host.tunnel_entries("ncx1") == {(FLOOD, "192.0.2.2")}
    problems = host.apply(**ALONE | {"networks": [private(1, encrypted=True)]}, peers=peers)
    assert "WireGuard" in problems[1].why
    assert "ncx1" not in host.links()


def test_a_lan_is_an_allowed_bridge_of_the_host_which_stays_as_it_is(host: Host) -> None:
    host.namespace.configure(
        "link add br0 up type bridge",
        "link add uplink mtu 9000 master br0 up type veth peer name far",
    )
    before = host.links()["br0"]
    names = {1: "br0", 3: "later", 4: "uplink", 5: "ncb2"}
    lans = [Lan(id=id, name="lan", bridge=name) for id, name in names.items()]
    fields = {"networks": [private(2), *lans], "ports": [WEB, DB]}
    host.apply(**fields)
    whys = {id: problem.why for id, problem in host.apply(**fields).items()}
    assert whys.keys() == {3, 4, 5}
    assert ("not exist" in whys[3], "not a Linux" in whys[4], "guest" in whys[5]) == (True,) * 3
    host.plug(WEB).reach(host.plug(DB), bytes(8000))
    after = host.links()["br0"]
    assert (after["mtu"], after["address"]) == (9000, before["address"])

    assert host.apply(("br1",), **fields)[1].key == "vm.bridges"
    ports = json.loads(host.namespace.run(["ip", "-json", "link", "show", "master", "br0"]))
    assert [one["ifname"] for one in ports if one] == ["uplink"]
