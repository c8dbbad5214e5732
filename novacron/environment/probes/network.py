"""Probes of the network: interfaces, their addresses, TCP congestion control, RDMA devices."""

from __future__ import annotations

import socket

from novacron._native import tcp, verbs
from novacron._native.ffi import NativeUnavailableError, native
from novacron.environment.fact import FactUnknownError, Value
from novacron.environment.host_files import HostFiles

INTERFACES_DIR = "/sys/class/net"

ARPHRD_ETHER = 1
ARPHRD_INFINIBAND = 32
ARPHRD_LOOPBACK = 772
KINDS = {ARPHRD_ETHER: "ethernet", ARPHRD_INFINIBAND: "infiniband", ARPHRD_LOOPBACK: "loopback"}


def parse_count(text: str | None) -> int | None:
    """Parse a non-negative integer; return None for anything else, such as -1 for "unknown"."""
    text = (text or "").strip()
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 18 else None


def parse_speed_bps(text: str | None) -> int | None:
    """Convert a sysfs link ``speed`` in Mbit/s to bit/s; -1, 0 and 2**32 - 1 mean unknown."""
    speed = parse_count(text)
    return speed * 1_000_000 if speed and speed < 2**31 - 1 else None


def fastest_bps(interfaces: Value) -> int | None:
    """Return the speed in bit/s of the fastest link that is up, or None if none reports one."""
    speeds = [
        entry["speed_bps"]
        for entry in interfaces
        if entry["speed_bps"] and entry["state"] == "up" and entry["kind"] != "loopback"
    ]
    return max(speeds, default=None)


def probe_interfaces(host: HostFiles) -> Value:
    """Return the host's network interfaces with their speed, MTU, NUMA node and driver."""
    return [
        _read_network_interface(host, name)
        for name in host.list(INTERFACES_DIR)
        if host.exists(f"{INTERFACES_DIR}/{name}/type")  # bonding_masters is a file beside them
    ]


def _read_network_interface(host: HostFiles, name: str) -> dict[str, Value]:
    base = f"{INTERFACES_DIR}/{name}"
    kind = parse_count(host.read_optional(f"{base}/type"))
    return {
        "name": name,
        "kind": KINDS.get(kind, f"type {kind}") if kind is not None else None,
        "state": host.read_optional(f"{base}/operstate"),
        "mtu_bytes": parse_count(host.read_optional(f"{base}/mtu")),
        "speed_bps": parse_speed_bps(host.read_optional(f"{base}/speed")),
        "mac": host.read_optional(f"{base}/address"),
        "numa_node": _numa_node(host, base),
        "driver": host.link_name(f"{base}/device/driver"),
        "physical": host.exists(f"{base}/device"),
    }


FAMILIES = {socket.AF_INET: "ipv4", socket.AF_INET6: "ipv6"}


def probe_addresses(host: HostFiles) -> Value:
    """Return the IP addresses of each interface. Deferred: importing psutil takes 10 ms."""
    import psutil

    return {
        name: [
            {
                "family": FAMILIES[socket.AddressFamily(entry.family)],
                # "fe80::1%eth0": the zone is the interface we list it under.
                "address": entry.address.partition("%")[0],
                "netmask": entry.netmask,
            }
            for entry in entries
            if entry.family in FAMILIES
        ]
        for name, entries in sorted(psutil.net_if_addrs().items())
    }


def probe_congestion(host: HostFiles) -> Value:
    """Return the TCP congestion control algorithms: available, allowed, permitted and default."""
    available = tcp.available()
    return {
        "available": list(available),
        "allowed": list(tcp.allowed()),
        # Tested, since privileges or a BPF program can override the allowed list.
        "permitted": [name for name in available if tcp.is_permitted(name)],
        "default": tcp.default(),
    }


RDMA_DEVICES = "/sys/class/infiniband"


def probe_rdma(host: HostFiles) -> Value:
    """Return the host's RDMA devices, or the reason why there are none."""
    native()  # Without the C library this raises, and the fact is unknown.
    try:
        found = verbs.devices()
    except NativeUnavailableError as exc:
        in_kernel = host.list(RDMA_DEVICES)
        if in_kernel:
            raise FactUnknownError(
                f"the kernel has RDMA devices ({', '.join(in_kernel)}) that cannot be used",
                why=exc.why,
                remedy="install libibverbs and the provider of the device "
                "(Debian: ibverbs-providers)",
            ) from exc
        return {"devices": [], "why_none": exc.why}
    return {
        "devices": [
            {
                "name": device.name,
                "guid": device.guid,
                "node_type": device.node_type,
                "numa_node": _numa_node(host, f"{RDMA_DEVICES}/{device.name}"),
                "ports": [port._asdict() for port in device.ports],
                "ports_reason": device.ports_reason,
            }
            for device in found
        ],
        "why_none": "",
    }


def _numa_node(host: HostFiles, device: str) -> int | None:
    """Return a device's NUMA node, or None on a single-node host (-1 in sysfs)."""
    return parse_count(host.read_optional(f"{device}/device/numa_node"))
