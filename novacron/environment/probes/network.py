"""Probes of the network: interfaces, their addresses, TCP congestion control, RDMA devices."""

from __future__ import annotations

import socket

from novacron._native import tcp, verbs
from novacron._native.ffi import NativeUnavailableError, native
from novacron.environment.fact import FactUnknownError, Value
from novacron.environment.machine import Machine

NETWORK = "/sys/class/net"

ARPHRD_ETHER = 1
ARPHRD_INFINIBAND = 32
ARPHRD_LOOPBACK = 772
KINDS = {ARPHRD_ETHER: "ethernet", ARPHRD_INFINIBAND: "infiniband", ARPHRD_LOOPBACK: "loopback"}


def parse_count(text: str | None) -> int | None:
    """A number that is not negative; None for anything else (-1 is the kernel's "unknown")."""
    text = (text or "").strip()
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 18 else None


def parse_speed_bps(text: str | None) -> int | None:
    """Bits a second of ``speed``, which is in Mbit/s. Drivers say -1, 0 or 2**32 - 1 for unknown
    (SPEED_UNKNOWN of ethtool, cast by some)."""
    speed = parse_count(text)
    return speed * 1_000_000 if speed and speed < 2**31 - 1 else None


def fastest_bps(interfaces: Value) -> int | None:
    """The speed of the fastest physical link that is up; None where none says its speed."""
    speeds = [
        entry["speed_bps"]
        for entry in interfaces
        if entry["speed_bps"] and entry["state"] == "up" and entry["kind"] != "loopback"
    ]
    return max(speeds, default=None)


def interfaces(machine: Machine) -> Value:
    """Network interfaces: speed, MTU, memory node, driver."""
    return [
        _interface(machine, name)
        for name in machine.list(NETWORK)
        if machine.exists(f"{NETWORK}/{name}/type")  # bonding_masters is a file beside them
    ]


def _interface(machine: Machine, name: str) -> dict[str, Value]:
    base = f"{NETWORK}/{name}"
    kind = parse_count(machine.read_if_there(f"{base}/type"))
    return {
        "name": name,
        "kind": KINDS.get(kind, f"type {kind}") if kind is not None else None,
        "state": machine.read_if_there(f"{base}/operstate"),
        "mtu_bytes": parse_count(machine.read_if_there(f"{base}/mtu")),
        "speed_bps": parse_speed_bps(machine.read_if_there(f"{base}/speed")),
        "mac": machine.read_if_there(f"{base}/address"),
        "numa_node": _numa_node(machine, base),
        "driver": machine.link_name(f"{base}/device/driver"),
        "physical": machine.exists(f"{base}/device"),
    }


FAMILIES = {socket.AF_INET: "ipv4", socket.AF_INET6: "ipv6"}


def addresses(machine: Machine) -> Value:
    # About 10 ms of imports, so only when asked; the node does not wait for this probe.
    """Addresses of the network interfaces, through psutil (the standard library cannot list them)."""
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


def congestion(machine: Machine) -> Value:
    """TCP congestion control: what the kernel has, what everybody may use, what this node may use."""
    available = tcp.available()
    return {
        "available": list(available),
        "allowed": list(tcp.allowed()),
        # Asked of the kernel and not derived: a privileged process may choose what is not in the
        # allowed list, and a BPF program may refuse what is.
        "permitted": [name for name in available if tcp.permitted(name)],
        "default": tcp.default(),
    }


RDMA_DEVICES = "/sys/class/infiniband"


def rdma(machine: Machine) -> Value:
    """RDMA devices, and where there is none, why."""
    native()  # without the compiled module nothing can be said: unknown, for that reason
    try:
        found = verbs.devices()
    except NativeUnavailableError as exc:
        in_kernel = machine.list(RDMA_DEVICES)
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
                "numa_node": _numa_node(machine, f"{RDMA_DEVICES}/{device.name}"),
                "ports": [port._asdict() for port in device.ports],
                "ports_reason": device.ports_reason,
            }
            for device in found
        ],
        "why_none": "",
    }


def _numa_node(machine: Machine, device: str) -> int | None:
    """None on a host with only one node (-1 in sysfs)."""
    return parse_count(machine.read_if_there(f"{device}/device/numa_node"))
