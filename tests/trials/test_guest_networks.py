"""Two real guests on three nodes. The steps are one test, since workers may split a file."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from bench.harness import BenchError
from bench.lab.netns import Namespace
from bench.network import continuity
from bench.network.cluster import (
    API_PORT,
    BRIDGE,
    CLIENT,
    CLIENT6,
    DEADLINE_SECONDS,
    LAN,
    OUTSIDE_ADDRESS,
    OUTSIDE_ADDRESS6,
    PEER_PORT,
    ROUTER,
    SHARED_POOL,
    Cluster,
    Host,
    open_cluster,
    wait_until,
)
from bench.network.connections import GUEST_PORTS, PEER_PORTS, Connections
from bench.network.guests import ECHO_PORT, Guest, import_boot_images
from guest.build import APPEND
from tests.integration.commands import run_here
from tests.lab.privilege import needs_lab
from tests.sampling import soak_only

pytestmark = [needs_lab, pytest.mark.slow]

GATEWAY, DB, DB6, WEB6 = "10.20.0.1", "10.20.0.5", "fd20::5", "fd20::6"
WEB_ON_LAN = "192.0.2.50"
PAGE = b"GET /cgi-bin/index.cgi HTTP/1.0\r\n\r\n"
SERVICE = "novacron.vm.networks.service"


@dataclass
class Story:
    cluster: Cluster
    web: Guest
    db: Guest
    connections: Connections

    def assert_no_connection_is_lost(self) -> None:
        assert self.connections.check(DEADLINE_SECONDS) == []
        assert len(self.connections.open) == 8

    def assert_new_connections_work(self) -> None:
        wait_until(lambda: b"This is web" in fetch(self.cluster.outside), "the published port")
        wait_until(lambda: self.db.succeeds("nslookup -type=a web.backend.internal"), "DNS")


def novacron(host: Host, line: str, *more: str) -> Any:
    with host.namespace.entered():
        done = run_here(*line.split(), *more, "--json", *host.options)
    assert done.status == 0, f"{line}\n{done.out}{done.err}"
    return json.loads(done.out)


def move_gateway(asked: Host, heir: Host) -> None:
    novacron(asked, f"network edit backend --gateway-node {heir.name}")


def fetch(client: Namespace, address: str = OUTSIDE_ADDRESS, port: int = 8080) -> bytes:
    """Return a guest's page, or nothing if it cannot be had at the moment."""
    with contextlib.suppress(OSError):
        with client.entered():
            stream = socket.create_connection((address, port), 10)
        with stream, stream.makefile("rb") as response:
            stream.sendall(PAGE)
            return response.read()
    return b""


def reached(guest: Guest, *targets: str) -> list[str]:
    """Return those of the *targets*, each an address and a port, that accept a connection."""
    tries = (f"(nc -w 3 {target} -e true && echo {target}) 2>/dev/null &" for target in targets)
    return guest.run(f"{' '.join(tries)} wait").splitlines()


def own_links(host: Host) -> list[str]:
    return [link["ifname"] for link in host.interfaces() if link["ifname"].startswith("nc")]


def tables(host: Host) -> list[str]:
    return host.namespace.run(["nft", "list", "tables"]).splitlines()


@pytest.fixture
def story(own_trio_threads: None) -> Iterator[Story]:
    with (
        open_cluster(record_vm_events=True) as cluster,
        contextlib.closing(Connections()) as connections,
    ):
        first, second, third = cluster.hosts
        import_boot_images(cluster)
        novacron(
            first,
            "network create backend --subnet 10.20.0.0/24 --subnet fd20::/64 "
            f"--outside-address {OUTSIDE_ADDRESS} --outside-address {OUTSIDE_ADDRESS6}",
        )
        move_gateway(first, first)
        ports = ["0.0.0.0:8080:80", "[::]:8080:80", f"0.0.0.0:{ECHO_PORT}:{ECHO_PORT}/udp"]
        ports += [f"0.0.0.0:{port}:{port}" for port in GUEST_PORTS]
        common = (
            f"--kernel kernel --initrd initrd --memory 128M --pool {SHARED_POOL} --network backend"
        )
        for line in (
            f"db {common} --ip {DB} --ip {DB6} --on {third.name}",
            f"web {common} --ip {WEB6} --on {second.name} --publish {' --publish '.join(ports)}",
        ):
            novacron(first, f"vm create {line}", "--append", APPEND)
        yield Story(cluster, Guest(second, "web"), Guest(third, "db"), connections)
        print(cluster.logs())  # shown if the test has failed


def dhcp_gives_the_reserved_address_and_the_mtu(story: Story) -> None:
    assert story.db.wait_for_address() == DB
    assert story.web.wait_for_address() in story.web.view()["addresses"]
    mtu = story.db.host.request("networks/backend")["mtu"]
    assert int(story.db.run("cat /sys/class/net/eth0/mtu")) == mtu <= 1450
    # The largest packet crosses the tunnel.
    wait_until(lambda: story.web.succeeds(f"ping -c 1 -s {mtu - 28} {DB}"), "a large ping")


def guests_find_each_other_by_name(story: Story) -> None:
    for name in "db", "db.backend.internal":
        page = f"wget -qO- http://{name}/cgi-bin/index.cgi"
        assert "This is db" in wait_until(lambda page=page: story.web.run(page), name)


def a_published_port_shows_the_client_and_nat_hides_the_guest(story: Story) -> None:
    story.assert_new_connections_work()
    for guest, peer in (story.web, "db"), (story.db, "web"):
        ports = "{}-{}".format(*PEER_PORTS)
        novacron(
            story.cluster.hosts[0], f"vm firewall {guest.name} allow tcp:{ports} --from {peer}"
        )
    story.connections.connect(story.web, story.db, story.cluster.outside, OUTSIDE_ADDRESS)
    assert story.connections.sources == {OUTSIDE_ADDRESS}
    assert f"{CLIENT}:" in story.web.run(f"netstat -tn | grep ':{GUEST_PORTS[0]} '")


def the_firewall_admits_only_the_named_peer(story: Story) -> None:
    web, db, asked = story.web, story.db, story.cluster.hosts[0]
    novacron(asked, "vm firewall db allow tcp:80 --from 10.20.0.99")
    assert reached(web, f"{DB} 80") == []
    novacron(asked, "vm firewall db allow tcp:80 --from web")
    wait_until(lambda: reached(web, f"{DB} 80"), "the rule to admit web")
    assert not web.succeeds(f"ping -c 1 -W 2 {DB}")
    assert "This is db" in db.run("wget -qO- http://127.0.0.1/cgi-bin/index.cgi")


def ipv6_works_between_guests_and_from_outside(story: Story) -> None:
    # The small guest has no DHCPv6 client.
    for guest, address in (story.web, WEB6), (story.db, DB6):
        guest.run(f"ip address add {address}/64 dev eth0")
    lookup = "nslookup -type=aaaa db.backend.internal"
    assert DB6 in wait_until(lambda: story.web.run(lookup), "its name")
    wait_until(lambda: reached(story.web, f"{DB6} 80"), "db by IPv6")
    outside = story.cluster.outside
    wait_until(lambda: b"This is web" in fetch(outside, OUTSIDE_ADDRESS6), "the published port")
    with outside.entered():
        listener = socket.create_server((CLIENT6, 9000), family=socket.AF_INET6)
    with listener:
        wait_until(lambda: reached(story.db, f"{CLIENT6} 9000"), "the outside by IPv6")
        accepted, (source, *_) = listener.accept()
        accepted.close()
    assert source == OUTSIDE_ADDRESS6


def guests_do_not_reach_the_ports_of_the_nodes(story: Story) -> None:
    outside = story.cluster.outside
    nodes = [host.address for host in story.cluster.hosts]
    with outside.entered():
        for address in nodes:
            socket.create_connection((address, API_PORT), DEADLINE_SECONDS).close()
        listener = socket.create_server((ROUTER, API_PORT))
    closed = [
        f"{address} {port}"
        for address in (*nodes, GATEWAY, OUTSIDE_ADDRESS)
        for port in (API_PORT, PEER_PORT)
    ]
    with listener:
        found = wait_until(lambda: reached(story.db, *closed, f"{ROUTER} {API_PORT}"), "the router")
    assert found == [f"{ROUTER} {API_PORT}"]


def a_third_node_opens_a_port_of_the_guest(story: Story) -> None:
    [third] = story.cluster.without(story.web.host, story.db.host)
    command = [sys.executable, "-m", "novacron", "vm", "port", "web", "80", *third.options]
    done = subprocess.run(
        third.namespace.command(command), input=PAGE, capture_output=True, timeout=DEADLINE_SECONDS
    )
    assert b"This is web" in done.stdout, done.stderr


def a_running_guest_gets_a_nic_on_a_lan(story: Story) -> None:
    web = story.web
    novacron(web.host, f"network create lan --bridge {BRIDGE} --subnet {LAN} --gateway {ROUTER}")
    novacron(story.db.host, f"vm nic add web --network lan --ip {WEB_ON_LAN}")
    # These rules take the place of the one that opened the published port to everyone.
    for client in ROUTER, CLIENT:
        novacron(web.host, f"vm firewall web allow tcp:80 --from {client}")
    # The guest's DHCP client flushes the addresses before it brings the link up.
    wait_until(lambda: web.succeeds("ip link show eth1 | grep -w UP"), "the guest to see the NIC")
    web.run(f"ip address add {WEB_ON_LAN}/32 dev eth1; ip route add {ROUTER} dev eth1")
    wait_until(lambda: b"This is web" in fetch(story.cluster.outside, WEB_ON_LAN, 80), "the lan")


def connections_and_both_nics_survive_a_migration(story: Story) -> None:
    web, source = story.web, story.web.host
    web.spawn("udp-echo")
    figures = continuity.migrate_probed(story.cluster, web, story.cluster.hosts[0])
    assert min(figures["gap_ms"], figures["downtime_ms"]) > 0
    story.assert_no_connection_is_lost()
    wait_until(lambda: b"This is web" in fetch(story.cluster.outside, WEB_ON_LAN, 80), "the lan")
    wait_until(lambda: not any("ncp" in name for name in own_links(source)), "the old taps to go")
    novacron(source, "vm nic remove web lan")
    wait_until(lambda: not web.succeeds("ip link show eth1"), "the guest to lose the NIC")


def connections_survive_a_handover_of_the_gateway(story: Story) -> None:
    heir = story.cluster.hosts[1]
    move_gateway(story.db.host, heir)
    wait_until(lambda: story.cluster.gateway("backend") is heir, "the new gateway")
    story.assert_no_connection_is_lost()
    story.assert_new_connections_work()


def traffic_goes_on_while_a_node_and_its_service_restart(story: Story) -> None:
    host = story.db.host
    host.stop()
    services = [pid for pid, line in host.processes(SERVICE).items() if "/bin/sh" not in line]
    assert services
    for pid in services:
        with contextlib.suppress(ProcessLookupError):  # a child that was about to run nft
            os.kill(pid, signal.SIGKILL)
    # The agent of db cannot be asked without its node.
    wait_until(lambda: reached(story.web, f"{DB} 80"), "db while its node is down")
    host.start()
    host.wait_ready()
    story.db.wait_for_address()
    story.assert_no_connection_is_lost()


def flushed_rules_come_back(story: Story) -> None:
    for host in story.cluster.hosts:
        before = sorted(tables(host))
        assert before
        host.namespace.run(["nft", "flush", "ruleset"])
        wait_until(lambda h=host, before=before: sorted(tables(h)) == before, "the tables")
    story.assert_new_connections_work()
    assert not story.web.succeeds(f"ping -c 1 -W 2 {DB}")


def a_dead_gateway_is_replaced(story: Story) -> None:
    cluster = story.cluster
    cluster.wait_for_voters()
    [dead] = cluster.without(story.web.host, story.db.host)
    move_gateway(dead, dead)
    dead.power_off()
    wait_until(lambda: cluster.gateway("backend", story.web.host) is not dead, "a new gateway")
    story.assert_new_connections_work()
    dead.power_on()
    cluster.wait_for_voters()
    wait_until(lambda: own_links(dead), "the network on the rebooted host")


def a_clone_gets_its_own_mac_and_addresses(story: Story) -> None:
    host = story.db.host
    novacron(host, "vm clone db copy")
    nics = {nic["vm"]: nic for nic in host.request("networks/backend")["nics"]}
    assert len({nic["mac"] for nic in nics.values()}) == 3
    assert len({address for nic in nics.values() for address in nic["addresses"]}) == 6
    lookup = "nslookup -type=a copy.backend.internal"
    assert nics["copy"]["addresses"][0] in wait_until(lambda: story.web.run(lookup), "its name")


def deleting_leaves_no_link_rule_or_process(story: Story) -> None:
    first = story.cluster.hosts[0]
    with first.namespace.entered():
        assert "web" in run_here("network", "delete", "backend", *first.options).err
    for vm in "web", "db", "copy":
        novacron(first, f"vm delete {vm} --force")
    for network in "backend", "lan":
        path = f"networks/{network}"
        wait_until(lambda path=path: not first.request(path)["nics"], "the release of the NICs")
        novacron(first, f"network delete {network}")
    for host in story.cluster.hosts:

        def leftovers(host: Host = host) -> list[str]:
            addresses = [one["local"] for link in host.interfaces() for one in link["addr_info"]]
            return [
                *own_links(host),
                *tables(host),
                *host.processes("dnsmasq").values(),
                *{OUTSIDE_ADDRESS, OUTSIDE_ADDRESS6}.intersection(addresses),
            ]

        with contextlib.suppress(BenchError):
            wait_until(lambda: not leftovers(), "the networks to go")
        assert leftovers() == []


def test_two_guests_from_the_first_address_to_the_deletion(story: Story) -> None:
    dhcp_gives_the_reserved_address_and_the_mtu(story)
    guests_find_each_other_by_name(story)
    a_published_port_shows_the_client_and_nat_hides_the_guest(story)
    the_firewall_admits_only_the_named_peer(story)
    ipv6_works_between_guests_and_from_outside(story)
    guests_do_not_reach_the_ports_of_the_nodes(story)
    a_third_node_opens_a_port_of_the_guest(story)
    a_running_guest_gets_a_nic_on_a_lan(story)
    connections_and_both_nics_survive_a_migration(story)
    connections_survive_a_handover_of_the_gateway(story)
    traffic_goes_on_while_a_node_and_its_service_restart(story)
    flushed_rules_come_back(story)
    a_dead_gateway_is_replaced(story)
    a_clone_gets_its_own_mac_and_addresses(story)
    deleting_leaves_no_link_rule_or_process(story)


@soak_only
@pytest.mark.timeout(0)
def test_migration_after_migration_and_one_dead_gateway_after_another() -> None:
    with open_cluster(record_vm_events=True) as cluster:
        web, db = continuity.create_guests(cluster)
        moves = continuity.measure_migrations(cluster, web, db, int(os.environ["KILLS"]))
        assert moves["migration"]["lost"] == []
        print(moves, continuity.measure_failovers(cluster, web, db, 5))
