"""The network configuration in a VM's cloud-init seed, in version 1, which all guests read."""

from __future__ import annotations

from typing import Any

from novacron.vm.spec import Hardware, Nic, StaticAddressing


def network_config(hardware: Hardware) -> dict[str, Any] | None:
    """Return the configuration; None if cloud-init's default, DHCP on the first NIC, is right."""
    if len(hardware.nics) <= 1 and not any(nic.network for nic in hardware.nics):
        return None
    return {"version": 1, "config": [_interface(nic) for nic in hardware.nics]}


def _interface(nic: Nic) -> dict[str, Any]:
    return {
        "type": "physical",
        "name": f"eth{nic.number()}",
        "mac_address": nic.mac.lower(),
        **({"mtu": nic.mtu} if nic.mtu else {}),
        "subnets": _subnets(nic),
    }


def _subnets(nic: Nic) -> list[dict[str, Any]]:
    if nic.kind == "private":
        by_address = (("dhcp", nic.ipv4), ("ipv6_dhcpv6-stateful", nic.ipv6))
        return [{"type": kind} for kind, address in by_address if address]
    static = nic.static or StaticAddressing(addresses=())
    subnets = [_static_subnet(address, static) for address in static.addresses]
    if subnets and static.dns:
        subnets[0]["dns_nameservers"] = list(static.dns)
    if all(":" in address for address in static.addresses):
        subnets.insert(0, {"type": "dhcp"})
    return subnets


def _static_subnet(address: str, static: StaticAddressing) -> dict[str, Any]:
    ipv6 = ":" in address
    subnet = {"type": "static6" if ipv6 else "static", "address": address}
    gateway = next((one for one in static.gateways if (":" in one) == ipv6), None)
    return subnet | ({"gateway": gateway} if gateway else {})
