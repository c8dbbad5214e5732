"""The host's interfaces with their addresses, and its network sysctls."""

from __future__ import annotations

import json
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from pathlib import Path

from novacron.vm.networks.description import BRIDGE_PREFIX
from novacron.vm.networks.kernel.commands import CommandError, run


@dataclass(frozen=True)
class Interface:
    name: str
    mac: str
    """Empty unless it is an Ethernet interface."""
    is_bridge: bool
    addresses: tuple[IPv4Interface | IPv6Interface, ...]

    @property
    def is_guest_bridge(self) -> bool:
        return self.name.startswith(BRIDGE_PREFIX)


def read_interfaces() -> list[Interface]:
    """Return the interfaces of the calling thread's network namespace. Raises VmUnavailableError."""
    return [
        Interface(
            name=link["ifname"],
            mac=link["address"] if link.get("link_type") == "ether" else "",
            is_bridge=link.get("linkinfo", {}).get("info_kind") == "bridge",
            addresses=tuple(
                ip_interface(f"{address['local']}/{address['prefixlen']}")
                for address in link.get("addr_info", ())
                if address.get("family") in ("inet", "inet6")
            ),
        )
        for link in json.loads(run("ip", "-json", "-details", "address"), strict=False)
    ]


def read_sysctl(path: str) -> str | None:
    """Return the value of /proc/sys/net/*path*, or None if its interface or module is absent."""
    try:
        return Path("/proc/sys/net", path).read_text().strip()
    except OSError:
        return None


def write_sysctl(path: str, value: str) -> None:
    """Set /proc/sys/net/*path* if it exists and has another value. Raises CommandError."""
    if read_sysctl(path) in (None, value):
        return
    try:
        Path("/proc/sys/net", path).write_text(value)
    except FileNotFoundError:
        pass  # the interface was deleted just now
    except OSError as exc:
        raise CommandError(
            f"cannot set the sysctl net/{path}",
            why=exc.strerror or str(exc),
            remedy="make /proc/sys/net writable for the network service",
        ) from exc
