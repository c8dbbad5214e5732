"""WireGuard, VLANs and a trunk, with two real nodes, two guests and live migrations.

Its name keeps it out of ``make test-lab``, since its VMs are emulated twice: ``make test-release``.

The bridge of node-a filters VLANs, and that of node-b does not. The switch between them learns
addresses per VLAN, as real ones do. Their steps are one test, because the nodes take minutes to start.
"""

from __future__ import annotations

import contextlib
import json
import socket
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.lab.netns import Lab, Namespace
from bench.network import cluster as bench_cluster
from bench.network.cluster import API_PORT, BRIDGE, OUTSIDE_ADDRESS, Cluster, Host, wait_until
from novacron.cli import client
from novacron.vm.networks.description import WIREGUARD_PORT, Lan, Port, port_name
from novacron.vm.networks.kernel.interfaces import Interfaces
from novacron.vm.networks.kernel.tagged_vlans import announce_trunk
from tests.integration.commands import run_here
from tests.lab.guest.commands import run
from tests.lab.guest.echo_guest import MARK, Counters, build_disk, echo, relay
from tests.vm.networks import reconciled_hosts
from tests.vm.networks.kernel.frames import wait_until_forwarding

VLANS = (10, 20, 30)
ROUTER, WEB = 5, 6
"""The last byte of each guest's MACs and addresses."""
BACKEND = 99
"""Stands for the private network where a VLAN id is expected."""
_ALL_PROTOCOLS = 3


def address(vlan: int, guest: int) -> str:
    return f"10.{vlan}.0.{guest}"


def mac(vlan: int, guest: int) -> str:
    return f"52:54:00:00:{int(vlan == BACKEND):02x}:{guest:02x}"


def novacron(host: Host, line: str) -> Any:
    started = time.monotonic()
    with host.namespace.entered():
        done = run_here(*line.split(), "--json", *host.options)
    print(f"{time.monotonic() - started:4.0f} s {host.name}: {line[:70]}")
    print(done.err, end="")
    assert done.status == 0, f"{line}\n{done.out}{done.err}"
    return json.loads(done.out)


def carry_vlans(namespace: Namespace, bridge: str, *ports: str) -> None:
    namespace.configure(f"link set {bridge} type bridge vlan_filtering 1")
    for port in ports:
        namespace.run(["bridge", "vlan", "add", "vid", f"{VLANS[0]}-{VLANS[-1]}", "dev", port])


def wire_up(cluster: Cluster) -> None:
    carry_vlans(cluster.switch, "switch", "to-a", "to-b", "to-outside")
    carry_vlans(cluster.hosts[0].namespace, BRIDGE, "eth0")
    for vlan in VLANS:
        cluster.outside.configure(
            f"link add vlan{vlan} up link eth0 type vlan id {vlan}",
            f"address add {address(vlan, 1)}/24 dev vlan{vlan}",
            # An answer to ARP would tell the switch where a migrated guest is.
            *(
                f"neighbour add {address(vlan, guest)} lladdr {mac(vlan, guest)} dev vlan{vlan}"
                for guest in (ROUTER, WEB)
            ),
        )


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, own_trio_threads: None) -> Iterator[Cluster]:
    monkeypatch.setattr(bench_cluster, "DEADLINE_SECONDS", 400.0)
    monkeypatch.setattr(client, "TIMEOUT_SECONDS", 300.0)
    monkeypatch.setattr(client, "WRITE_TIMEOUT_SECONDS", 300.0)
    monkeypatch.setitem(client.NodeClient.post.__kwdefaults__, "timeout_seconds", 300.0)
    run("modprobe", "-a", "tun", "vhost_net")  # elsewhere, udev creates their devices beforehand
    # The kernel would load these on demand, but from the boot's root, which has no cache.
    run("modprobe", "-a", "wireguard", "vxlan", "nf_tables", "nft_chain_nat", "nft_nat", "nft_ct")
    phases = ("pre_init", "core", "services", "post_init", "total")
    settings = {"vm.accelerator": "tcg", "api.request_timeout": "300"}
    settings |= {f"boot.deadlines.{phase}": "400" for phase in phases}
    with tempfile.TemporaryDirectory() as directory, Lab() as lab:
        Path(directory).chmod(0o755)  # QEMU runs as another user
        cluster = Cluster(lab, Path(directory), settings, record=False)
        try:
            wire_up(cluster)
            a, b, _ = cluster.hosts
            a.start()
            disk = build_disk(cluster.root)
            a.wait_ready()
            token = novacron(a, "token create --role node")["token"]
            novacron(b, f"join {a.address}:{API_PORT} --token {token}")
            b.start()
            novacron(a, f"image import {disk} --kind disk --name echo --pool team")
            b.wait_ready()
            wait_until(lambda: _etcd_states(a) == ["serves"] * 2, "etcd on both nodes", 3)
            yield cluster
        finally:
            print(cluster.logs(40))


def _etcd_states(host: Host) -> list[str]:
    return [member["state"] for member in host.request("cluster")["voters"]]


def create_networks_and_guests(a: Host, b: Host) -> None:
    private = f"--subnet {address(BACKEND, 0)}/24 --outside-address {OUTSIDE_ADDRESS}"
    assert novacron(a, f"network create backend {private} --encryption on")["encrypted"]
    novacron(a, f"network create office --bridge {BRIDGE} --trunk 10-30")
    novacron(a, f"network create dmz --bridge {BRIDGE} --vlan 20")
    for host in a, b:
        wait_until(lambda host=host: _ready_nodes(host) == [2, 2, 2], "the networks", 2)
    published = "--publish 0.0.0.0:7:7/udp,0.0.0.0:9:9/udp"
    for name, number, host, lan in (
        ("router", ROUTER, a, f"{published} --network office --trunk 10,20 --no-anti-spoofing"),
        ("web", WEB, b, "--network dmz"),
    ):
        novacron(
            host,
            f"vm create {name} --image echo --pool team --memory 64M --on {host.name} "
            f"--network backend --ip {address(BACKEND, number)} --mac {mac(BACKEND, number)} "
            f"{lan} --mac {mac(0, number)}",
        )


def _ready_nodes(host: Host) -> list[int]:
    views = (host.request(f"networks/{name}") for name in ("backend", "office", "dmz"))
    return [sum(node["ready"] for node in view["nodes"]) for view in views]


def answer(cluster: Cluster, target: str, size: int = 64) -> Counters:
    return wait_until(lambda: echo(cluster.outside, target, size), f"an answer from {target}")


def assert_in_vlans(cluster: Cluster, guest: int, *vlans: int) -> None:
    for vlan in vlans:
        answer(cluster, address(vlan, guest), 1500 - 28)
    others = set(VLANS) - set(vlans)
    assert [vlan for vlan in others if echo(cluster.outside, address(vlan, guest))] == []


def assert_router_reaches_web(cluster: Cluster, vlan: int) -> None:
    router = OUTSIDE_ADDRESS if vlan == BACKEND else address(vlan, ROUTER)
    before = answer(cluster, router).heard

    def is_answered() -> bool:
        relay(cluster.outside, router, mac(vlan, WEB), address(vlan, WEB))
        return answer(cluster, router).heard > before

    wait_until(is_answered, f"web to answer the router at {address(vlan, WEB)}", 1)


def received(wire: socket.socket) -> list[bytes]:
    frames = []
    with contextlib.suppress(BlockingIOError):
        while True:
            frames.append(wire.recv(65536, socket.MSG_DONTWAIT))
    return frames


@contextlib.contextmanager
def only_encrypted_on(host: Host) -> Iterator[None]:
    """Fail unless the guests' datagrams of the block cross the cable of *host* inside WireGuard."""
    with host.namespace.entered():
        wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    with wire:
        wire.setsockopt(socket.SOL_SOCKET, 33, 64 * 1024**2)  # SO_RCVBUFFORCE
        wire.bind(("eth0", _ALL_PROTOCOLS))
        yield
        frames = received(wire)
    assert any(frame[36:38] == WIREGUARD_PORT.to_bytes(2) for frame in frames)
    outside = socket.inet_aton(OUTSIDE_ADDRESS)
    assert [frame for frame in frames if MARK in frame and outside not in frame[26:34]] == []


def assert_everything_is_connected(cluster: Cluster, *trunk: int) -> None:
    assert_in_vlans(cluster, ROUTER, *trunk)
    assert_in_vlans(cluster, WEB, 20)
    with only_encrypted_on(cluster.hosts[1]):
        assert_router_reaches_web(cluster, BACKEND)
    answer(cluster, OUTSIDE_ADDRESS, cluster.hosts[0].request("networks/backend")["mtu"] - 28)
    assert_router_reaches_web(cluster, 20)
    print(f"       connected, with the trunk {trunk}")


def assert_doctor_approves_the_networks(host: Host) -> None:
    with host.namespace.entered():
        done = run_here("doctor", "--timeout", "5m", "--json", *host.options)
    findings = {one["check"]: one for one in json.loads(done.out)["findings"]}
    for check, one in findings.items():
        print(f"       {one['status']:8}{check}: {one['summary']}")
    # The other checks judge the emulated host, which has no KVM and little memory.
    checks = ("guest-networks", "network backend", "network office", "network dmz")
    assert [check for check in checks if findings[check]["status"] != "ok"] == []


def test_a_filtering_bridge_follows_a_trunk_and_forgets_its_old_place(tmp_path: Path) -> None:
    run("modprobe", "tun")
    with Lab() as lab:
        host = reconciled_hosts.Host(lab, "a", tmp_path)
        host.namespace.configure(
            f"link add {BRIDGE} up type bridge",
            f"link add eth0 up master {BRIDGE} type veth peer name switch",
            "link set switch up",
        )
        carry_vlans(host.namespace, BRIDGE, "eth0")
        lan, plain = Lan(id=1, name="lan", bridge=BRIDGE), reconciled_hosts.port(1, 1)

        def apply(*trunk: tuple[int, int]) -> Port:
            port = plain.model_copy(update={"trunk": trunk})
            assert host.apply(networks=[lan], ports=[port]) == {}
            return port

        def vlans() -> tuple[set[int], set[int]]:
            with host.namespace.entered():
                return Interfaces().vlans(port_name(plain.mac))

        guest = host.plug(apply((1, 4094)))
        assert vlans() == (set(range(2, 4095)), {1})
        trunk = apply((10, 10), (30, 40))
        assert vlans() == ({10, *range(30, 41)}, {1})
        host.namespace.run(["bridge", "vlan", "del", "vid", "10", "dev", port_name(plain.mac)])
        host.restart()
        assert vlans() == ({10, *range(30, 41)}, {1})

        learned = f"bridge fdb add {plain.mac} dev eth0 vlan 10 master dynamic"
        host.namespace.run(learned.split())
        with host.namespace.entered(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
            wait_until_forwarding(2)
            wire.bind(("eth0", _ALL_PROTOCOLS))
            announce_trunk(trunk)
            tags = [frame[14:16] for frame in received(wire) if frame[6:12] == guest.mac]
        assert list(map(int.from_bytes, tags)) == [10, 30], "those that the uplink carries"
        assert plain.mac not in host.namespace.run(["bridge", "fdb", "show"])
        apply()
        assert vlans() == (set(), {1})


@pytest.mark.timeout(2400)
def test_guests_keep_wireguard_vlans_and_a_trunk_across_migrations(cluster: Cluster) -> None:
    a, b, _ = cluster.hosts
    create_networks_and_guests(a, b)
    assert_everything_is_connected(cluster, 10, 20)
    novacron(a, "vm nic edit router office --trunk 20-30")
    assert_in_vlans(cluster, ROUTER, 20, 30)

    before = answer(cluster, OUTSIDE_ADDRESS)
    novacron(a, f"vm migrate router --to {b.name}")
    assert answer(cluster, OUTSIDE_ADDRESS).heard >= before.heard > 0, "the guest has not rebooted"
    assert_in_vlans(cluster, ROUTER, 20, 30)
    assert_router_reaches_web(cluster, 20)
    novacron(b, f"vm migrate web --to {a.name}")
    assert_everything_is_connected(cluster, 20, 30)

    novacron(b, "vm stop router --force")
    novacron(b, "vm start router")
    assert answer(cluster, OUTSIDE_ADDRESS).heard == 0
    assert_in_vlans(cluster, ROUTER, 20, 30)
    assert_doctor_approves_the_networks(a)
