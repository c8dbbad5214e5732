"""TCP throughput between two hosts: the product's bridge, VXLAN and rules against bare ones.

Namespaces on veth pairs stand in for guests. An emulated guest is so slow that it would hide any cost.
"""

from __future__ import annotations

import os
import socket
from functools import partial
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from statistics import median
from typing import Any

import trio

from bench.amst import iperf3
from bench.harness import BenchError, run_interleaved
from bench.lab.netns import Lab, Namespace
from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.errors import VmError
from novacron.vm.networks.description import (
    VXLAN_PORT,
    HostDescription,
    Peer,
    Port,
    PrivateNetwork,
    Rule,
    bridge_name,
    overlay_mtu,
    port_name,
)
from novacron.vm.networks.host_service import NetworkService

_ROUTER = IPv4Interface("10.20.0.1/16")
_NETWORK = PrivateNetwork(
    id=1,
    name="backend",
    mtu=overlay_mtu(1500, ipv6_underlay=False, encrypted=False),
    encrypted=False,
    routers=(_ROUTER,),
)
_IPERF_PORTS = (10_000, 32_000)


def _address(vm: int) -> IPv4Address:
    return _ROUTER.ip + 1 + vm


def _mac(vm: int) -> str:
    return "52:54:00:" + vm.to_bytes(3).hex(":")


def _port(vm: int, friend: int) -> Port:
    """Return a port that denies by default, and admits the measured traffic by its last rules."""
    peers = (IPv4Network(_address(friend)),)
    allow = partial(Rule, action="allow", protocol="tcp")
    rules = (
        allow(direction="in", ports=(22, 22), peers=(IPv4Network("198.51.100.0/24"),)),
        allow(direction="in", ports=(443, 443)),
        allow(direction="in", ports=_IPERF_PORTS, peers=peers),
        allow(direction="out", ports=_IPERF_PORTS, peers=peers),
    )
    return Port(
        network=_NETWORK.id,
        mac=_mac(vm),
        addresses=(_address(vm),),
        inbound="deny",
        outbound="deny",
        rules=rules,
    )


class _Pair:
    """Two hosts with a guest each. With *vms*, each host's network service filters as many ports."""

    def __init__(self, lab: Lab, directory: Path, vms: int = 0) -> None:
        hosts = lab.namespace("host"), lab.namespace("host")
        cable = lab.veth(*hosts)
        ends = cable.address_a, cable.address_b
        self.guests = lab.namespace("guest"), lab.namespace("guest")
        self.results: list[iperf3.Throughput] = []
        for number, (host, guest) in enumerate(zip(hosts, self.guests, strict=True)):
            own, other = ends[number], ends[1 - number]
            if vms:
                # The measured port comes last, in case the rules are searched in order.
                numbers = [*range(2, vms + 1), number]
                description = HostDescription(
                    address=IPv4Address(own),
                    peers=(Peer(address=IPv4Address(other)),),
                    networks=(_NETWORK,),
                    ports=tuple(_port(vm, vm ^ 1) for vm in numbers),
                )
                _apply(host, directory / f"host-{number}", description)
            else:
                _build_bare(host, own, other)
            port, mtu = port_name(_mac(number)), _NETWORK.mtu
            host.configure(
                f"link add {port} mtu {mtu} up master {bridge_name(_NETWORK.id)} type veth "
                f"peer name eth0 mtu {mtu} address {_mac(number)} netns {guest.name}"
            )
            guest.configure(f"address add {_address(number)}/16 dev eth0", "link set eth0 up")

    def measure(self, size_bytes: int) -> None:
        # Pinned for steady figures. The sender's CPU does the forwarding of both hosts.
        cpus = sorted(os.sched_getaffinity(0))
        client, server = (
            guest.command(["taskset", "--cpu-list", str(cpu)])
            for guest, cpu in zip(self.guests, (cpus[0], cpus[-1]), strict=True)
        )
        result = iperf3.measure(
            1,
            total_bytes=size_bytes,
            address=str(_address(1)),
            client_prefix=client,
            server_prefix=server,
        )
        self.results.append(result)

    def admits_closed_port(self) -> bool:
        """Return whether a connection that no rule allows reaches the other guest."""
        with self.guests[1].entered():
            listener = socket.create_server((str(_address(1)), 23))
        with listener, self.guests[0].entered(), socket.socket() as client:
            client.settimeout(1.0)
            return client.connect_ex(listener.getsockname()) == 0


def _apply(host: Namespace, data: Path, description: HostDescription) -> None:
    """Start the host's network service, which the lab ends, and let it build *description*."""
    data.mkdir()
    service = NetworkService(VmSettings(), DataDirectory(data))
    try:
        with host.entered():
            problems = trio.run(service.apply, description)
    except VmError as exc:
        raise BenchError(f"the network service failed: {exc}") from exc
    if problems:
        raise BenchError(f"the network service failed: {problems[_NETWORK.id]}")


def _build_bare(host: Namespace, own: str, other: str) -> None:
    bridge, mtu = bridge_name(_NETWORK.id), _NETWORK.mtu
    host.configure(
        f"link add {bridge} mtu {mtu} up type bridge",
        f"link add tunnel mtu {mtu} up master {bridge} type vxlan id {_NETWORK.id} "
        f"local {own} remote {other} dstport {VXLAN_PORT}",
    )


def measure_throughput(directory: Path, vms: int, runs: int, size_bytes: int) -> dict[str, Any]:
    """Return the median ratio of *runs* adjacent pairs; *directory* takes the services' files."""
    with Lab() as lab:
        ours, bare = _Pair(lab, directory, vms), _Pair(lab, directory)
        run_interleaved(
            [partial(pair.measure, size_bytes) for pair in (ours, bare)], runs, warm_up=1
        )
        if ours.admits_closed_port():
            raise BenchError("the measured path is not filtered")
    samples = {
        prefix + key: [getattr(result, key) for result in pair.results[1:]]
        for key in ("gbps", "cpu_s_per_gib")
        for prefix, pair in (("", ours), ("bare_", bare))
    }
    # A host's speed drifts by more than the difference, but little between two short runs.
    ratios = sorted(a / b for a, b in zip(samples["gbps"], samples["bare_gbps"], strict=True))
    outliers = max(0, int(runs / 2 - 0.98 * runs**0.5))
    return {
        "ratio_to_bare": round(median(ratios), 3),
        "throughput": {
            "vms_per_host": vms,
            "ratio_interval_95": [round(ratios[at], 3) for at in (outliers, -1 - outliers)],
            **{key: round(median(values), 2) for key, values in samples.items()},
            "samples": {key: [round(one, 2) for one in values] for key, values in samples.items()},
        },
    }
