"""The network configuration in a VM's cloud-init seed.

It has version 2, which is netplan's: version 1 cannot tell netplan which default route to prefer.
"""

from __future__ import annotations

from typing import Any

from novacron.vm.spec import Hardware, Nic, StaticAddressing

METRIC_STEP = 100


def network_config(hardware: Hardware) -> dict[str, Any] | None:
    """Return the configuration; None leaves one NIC to cloud-init's default, DHCP."""
    if len(hardware.nics) <= 1 and not any(nic.network for nic in hardware.nics):
        return None
    # Of several NICs with a router, the first is preferred.
    ethernets = {
        f"eth{nic.number()}": _interface(nic, METRIC_STEP * position)
        for position, nic in enumerate(hardware.nics, 1)
    }
    return {"version": 2, "ethernets": ethernets}


def _interface(nic: Nic, metric: int) -> dict[str, Any]:
    found: dict[str, Any] = {
        "match": {"macaddress": nic.mac.lower()},
        "set-name": f"eth{nic.number()}",
    }
    if nic.mtu:
        found["mtu"] = nic.mtu
    for protocol in dhcp_protocols(nic):
        # Without use-domains, systemd-networkd ignores the domain in which guests find each other.
        overrides = {"route-metric": metric, "use-domains": True}
        found |= {protocol: True, f"{protocol}-overrides": overrides}
    return found | (_static(nic.static, metric) if nic.static else {})


def dhcp_protocols(nic: Nic) -> list[str]:
    if nic.kind == "private":
        return [name for name, address in (("dhcp4", nic.ipv4), ("dhcp6", nic.ipv6)) if address]
    static = nic.static.addresses if nic.static else ()
    return ["dhcp4"] if all(":" in address for address in static) else []


def _static(static: StaticAddressing, metric: int) -> dict[str, Any]:
    found: dict[str, Any] = {"addresses": list(static.addresses)}
    if static.gateways:
        found["routes"] = [
            {"to": "::/0" if ":" in gateway else "0.0.0.0/0", "via": gateway, "metric": metric}
            for gateway in static.gateways
        ]
    if static.dns:
        found["nameservers"] = {"addresses": list(static.dns)}
    return found
