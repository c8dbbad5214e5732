"""Other programs change a host's firewall and bridges: what is repaired, and what a probe says.

The rule sets are those that Docker 24, ufw 0.36 and firewalld 1.3 install, cut down to the chains
that a guest's packets meet.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.lab.netns import Lab, run
from novacron.pacing import clock
from novacron.vm.errors import VmInvalidError
from novacron.vm.networks import tap
from novacron.vm.networks.description import Gateway, Lan, PrivateNetwork
from novacron.vm.networks.kernel import (
    bridge_taps,
    foreign_firewall,
    packet_trace,
    path_probe,
    probe_packets,
)
from novacron.vm.networks.kernel.commands import CommandError
from novacron.vm.networks.messages import PathReport
from tests.prerequisites import require_root, unavailable
from tests.vm.networks.kernel.gateway_fixtures import require_programs
from tests.vm.networks.reconciled_hosts import DEADLINE_SECONDS, Host, port
from tests.waiting import wait_until

BACKEND, LAN = 1, 2
NETWORKS = [
    PrivateNetwork(
        id=BACKEND,
        name="backend",
        mtu=1450,
        encrypted=False,
        routers=("10.20.0.1/24", "fd00:20::1/64"),
        gateway=Gateway(dns=("192.0.2.1",)),
    ),
    Lan(id=LAN, name="lan", bridge="br0"),
]
ROUTERS = ("192.0.2.1", "2001:db8::1")
BR0 = [
    "link add br0 up type bridge",
    "link set eth0 up master br0",
    "address add 192.0.2.10/24 dev br0",
    "address add 2001:db8::10/64 dev br0 nodad",
    "route add default via 192.0.2.1",
    "route add default via 2001:db8::1",
]
EVERYTHING = {
    f"{version}{traffic}"
    for version in ("", "IPv6 ")
    for traffic in ("bridged traffic", "DHCP", "DNS", "outbound traffic")
} | {"IPv6 neighbour discovery"}
DOCKER = """*filter
:FORWARD DROP
:DOCKER-USER -
-A FORWARD -j DOCKER-USER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A DOCKER-USER -j RETURN
COMMIT
"""
UFW = """*filter
:INPUT DROP
:FORWARD DROP
:ufw-before-input -
:ufw-after-input -
:ufw-skip-to-policy-input -
-A INPUT -j ufw-before-input
-A INPUT -j ufw-after-input
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-after-input -p udp --dport 67 -j ufw-skip-to-policy-input
-A ufw-skip-to-policy-input -j DROP
COMMIT
"""
FIREWALLD = """table inet firewalld {
chain filter_INPUT { type filter hook input priority 10; ct state established,related accept
  ct status dnat accept; iifname "lo" accept; reject with icmpx admin-prohibited; }
chain filter_FORWARD { type filter hook forward priority 10; ct state established,related accept
  ct status dnat accept; reject with icmpx admin-prohibited; }
}
"""


class Site:
    """A gateway's host, whose bridge br0 leads to a LAN that only listens."""

    def __init__(self, lab: Lab, directory: Path) -> None:
        self.host, lan = Host(lab, "host", directory), lab.namespace("lan")
        self.namespace = self.host.namespace
        switches = [f"net.bridge.bridge-nf-call-{one}tables" for one in ("ip", "ip6")]
        self.namespace.sysctl(dict.fromkeys(switches, 1) | {"net.ipv6.conf.all.disable_ipv6": 0})
        lan.configure(f"link add up0 up type veth peer name eth0 netns {self.namespace.name}")
        self.namespace.configure(
            *BR0,
            # So that a packet for the router would appear on the LAN, and not just a question.
            *(f"neighbour add {one} lladdr 02:00:00:00:00:01 dev br0" for one in ROUTERS),
        )
        with lan.entered():
            self._wire = lab.enter(socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0x0300))
        self._wire.setblocking(False)
        with self.namespace.entered():
            self.host.reconciler.renew({BACKEND: clock.boot() + 3600})
        assert self.host.apply(networks=NETWORKS, ports=[port(LAN, 1), port(LAN, 2)]) == {}

    def probe(self, network: int) -> PathReport:
        with self.namespace.entered():
            return self.host.reconciler.probe(network)

    def load(self, program: str, rules: str) -> None:
        require_programs(program)
        arguments = ["-f", "-"] if program == "nft" else []
        run(self.namespace.command([program, *arguments]), text=rules)

    def follow(self, report: PathReport) -> None:
        assert report.obstacle is not None
        self.namespace.run(["sh", "-ec", "\n".join(report.obstacle.commands)])

    def leaked(self) -> list[bytes]:
        """Return the frames that have reached the LAN, except the host's multicasts."""
        frames = []
        with contextlib.suppress(BlockingIOError):
            while frame := self._wire.recv(2000):
                frames.append(frame)
        return [one for one in frames if not one.startswith((b"\x33\x33", b"\x01\x00\x5e"))]

    def leftovers(self) -> list[str]:
        listed = self.namespace.run(["sh", "-c", "nft list tables; ip -o link; ip neighbour"])
        marks = ("probe", tap.BRIDGE_TAP_PREFIX, "dev ncb1 lladdr")
        return [line for line in listed.splitlines() if any(mark in line for mark in marks)]


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    require_root("creates network namespaces")
    require_programs("nft", "dnsmasq", "iptables")
    if not os.path.exists("/proc/sys/net/bridge"):
        unavailable("the module br_netfilter is not loaded")
    monkeypatch.setattr(path_probe, "PATIENCE_SECONDS", DEADLINE_SECONDS)
    with Lab() as lab:
        built = Site(lab, tmp_path)
        try:
            yield built
            assert built.leaked() == []
        finally:
            built.host.apply()


def test_a_probe_gets_real_answers_and_leaves_nothing_behind(site: Site) -> None:
    report = site.probe(BACKEND)
    assert (set(report.passed), report.obstacle) == (EVERYTHING, None)
    assert site.probe(LAN).passed == ["bridged traffic", "IPv6 bridged traffic"]
    assert site.leftovers() == []
    with site.namespace.entered():
        assert foreign_firewall.read().fingerprint == ""
        for refused in (lambda: site.probe(3), lambda: bridge_taps.probe("br0", ["br1"])):
            with pytest.raises(VmInvalidError):
                refused()


def test_a_killed_probe_leaves_nothing_behind(site: Site, repository: Path) -> None:
    program = (
        "from novacron.vm.networks.kernel import path_probe as p; import signal;"
        "p._Probe.run = lambda _: (print(flush=True), signal.pause()); p.probe('br0', None)"
    )
    command = [sys.executable, "-c", program]
    with site.namespace.spawn(command, stdout=subprocess.PIPE, cwd=repository) as prober:
        prober.stdout.readline()
        during = site.leftovers()
        prober.kill()
    assert len(during) == 4  # two taps and two tables
    wait_until(lambda: site.leftovers() == [], every=0.1)


def test_rules_that_the_kernel_refuses_are_an_error(site: Site) -> None:
    refused = packet_trace.temporary_tables({"inet": {"start": ["jump nowhere"]}})
    with site.namespace.entered(), pytest.raises(CommandError, match="No such file"), refused:
        pass


def test_docker_cuts_off_no_guest_but_the_operators_rules_still_do(site: Site) -> None:
    site.load("iptables-restore", DOCKER)
    before = site.namespace.run(["iptables", "-S"])
    assert [site.probe(one).obstacle for one in (BACKEND, LAN)] == [None, None]
    sender, receiver = (site.host.plug(port(LAN, number)) for number in (1, 2))
    receiver.reach(sender, unicast=True)
    addresses = (NETWORKS[0].routers[0].ip + number for number in (1, 2))
    packet = probe_packets.connection_request(*addresses, 0x4E43_4E43)
    frame = probe_packets.ethernet(sender.mac.hex(), receiver.mac.hex(), packet)
    os.write(sender.taps[0], bytes(10) + frame)
    assert receiver.has_received(packet, DEADLINE_SECONDS)
    site.leaked()  # the first frame was flooded

    own_rule = "FORWARD -i br0 -p tcp --dport 443 -j DROP"
    site.namespace.run(["iptables", "-A", *own_rule.split()])
    assert site.probe(LAN).obstacle.code == "path.blocked"
    site.namespace.run(["iptables", "-D", *own_rule.split()])
    site.host.apply()
    assert site.namespace.run(["iptables", "-S"]) == before


@pytest.mark.parametrize(
    ("program", "rules", "culprit"),
    [("iptables-restore", UFW, "ufw"), ("nft", FIREWALLD, "firewalld")],
    ids=["ufw", "firewalld"],
)
def test_an_operators_firewall_is_named_and_not_opened(
    site: Site, program: str, rules: str, culprit: str
) -> None:
    site.load(program, rules)
    for network, traffic in ((BACKEND, "DHCP"), (LAN, "bridged traffic")):
        report = site.probe(network)
        assert (report.obstacle.code, report.is_certain) == ("path.blocked", True)
        assert report.obstacle.cause.startswith(culprit)
        assert traffic in report.obstacle.cause
        assert traffic not in report.passed
        assert all(one.startswith(("ufw ", "firewall-cmd ")) for one in report.obstacle.commands)


@pytest.mark.parametrize("program", ["nft", "iptables"])
def test_the_advised_commands_admit_the_guests(site: Site, program: str) -> None:
    hooks = ("input", "output", "forward")
    if program == "nft":
        chains = (f"chain {h} {{ type filter hook {h} priority 0; policy drop; }}" for h in hooks)
        site.load("nft", "\n".join(["table inet mine {", *chains, "}"]))
    for hook in hooks if program == "iptables" else ():
        for name in ("iptables", "ip6tables"):
            site.namespace.run([name, "-A", hook.upper(), "-j", "DROP"])
    with site.namespace.entered():
        closed = foreign_firewall.read().fingerprint
    # The answers meet the output chain only once the input chain admits the questions.
    for network in (BACKEND, BACKEND, LAN):
        site.follow(site.probe(network))
    assert set(site.probe(BACKEND).passed) == EVERYTHING
    assert site.probe(LAN).obstacle is None
    with site.namespace.entered():
        assert foreign_firewall.read().fingerprint not in ("", closed)


def test_a_loss_that_no_chain_reports_is_uncertain(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(path_probe, "PATIENCE_SECONDS", 0)
    site.namespace.configure("rule add iif ncb1 blackhole")
    report = site.probe(BACKEND)
    assert (report.obstacle.code, report.is_certain) == ("path.lost", False)
    assert "outbound traffic" not in report.passed
    site.load("iptables-legacy-restore", "*filter\n:FORWARD DROP\nCOMMIT\n")
    report = site.probe(LAN)
    assert (report.obstacle.code, report.is_certain) == ("path.blocked", False)
    assert "iptables-legacy" in report.obstacle.cause


def test_a_bridge_nic_returns_to_its_recreated_bridge_if_that_is_allowed(site: Site) -> None:
    def inspect(*allowed: str) -> tuple[list[str], str | None]:
        with site.namespace.entered():
            obstacles = bridge_taps.inspect_host(allowed).bridges.values()
        return [one.code for one in obstacles], site.host.links()["nctap0"].get("master")

    site.namespace.configure("link add br1 up type bridge")
    with site.namespace.entered():
        descriptor = tap.open_tap("br1")
    with open(descriptor, "rb", buffering=0):
        for was_made_by_last_release in (False, True):
            if was_made_by_last_release:
                site.namespace.run(["ip", "link", "set", "nctap0", "alias", ""])
                assert inspect("br1") == (["bridge.down"], "br1")
            site.namespace.configure("link delete br1")
            assert inspect("br1") == (["bridge.missing"], None)
            site.namespace.configure("link add br1 type bridge")
            assert inspect("br0") == ([], None)
            assert inspect("br1") == (["bridge.down"], "br1")
        site.namespace.configure("link set br1 up")
        assert inspect("br1") == ([], "br1")


def test_no_probe_disturbs_a_bridge_that_runs_stp(site: Site) -> None:
    site.namespace.configure("link set br0 type bridge stp_state 1")
    report = site.probe(LAN)
    assert (report.passed, report.obstacle, "STP" in report.untested) == ((), None, True)
    site.namespace.configure("link set br0 down")
    assert site.probe(LAN).obstacle.code == "bridge.down"
    site.leaked()  # STP's own frames
