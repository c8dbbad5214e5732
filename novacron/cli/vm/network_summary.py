"""What ``vm show`` and ``vm create`` say about a VM's NICs, published ports and firewall."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from novacron.cli.actions import quote_segment
from novacron.cli.client import NodeClient
from novacron.cli.vm.firewall import summarize_firewall
from novacron.cli.vm.nics import format_bit_rate
from novacron.errors import ApiError

View = Mapping[str, Any]

_TIMEOUT_SECONDS = 3.0  # These details must not hold up the rest, e.g. while the VM's node is down.


def network_fields(client: NodeClient, vm: View) -> dict[str, Any]:
    """Return the fields that replace or extend those of *vm* for display."""
    fields = {
        "nics": [_nic_fields(nic, vm.get("host_loopback_why", "")) for nic in vm["nics"]],
        "publish": locate_ports(client, vm),
        "host_loopback_why": None,
    }
    if any(nic.get("network") for nic in vm["nics"]):
        try:
            firewall = client.get(
                f"vms/{quote_segment(vm['id'])}/firewall", "", timeout_seconds=_TIMEOUT_SECONDS
            )
            fields["firewall"] = "; ".join(summarize_firewall(firewall))
        except ApiError as error:
            fields["firewall"] = f"unknown: {error.what}"
    return fields


def _nic_fields(nic: View, loopback_why: str) -> dict[str, Any]:
    fields = {
        name: nic.get(name)
        for name in ("kind", "network", "bridge", "mac", "addresses", "mtu", "name", "model")
    }
    if nic.get("network"):
        limit = nic["limit_bits_per_second"]
        fields |= {name: nic[name] for name in ("queues", "anti_spoofing")}
        fields["rate_limit"] = format_bit_rate(limit) if limit else None
        fields["trunk"] = nic.get("trunk")
    elif nic["kind"] == "user" and nic.get("host_loopback", True):  # Always, on older releases.
        fields["host_loopback"] = "open"
    elif nic["kind"] == "user":
        fields["host_loopback"] = f"open: {loopback_why}" if loopback_why else "closed"
    return {name: value for name, value in fields.items() if value not in (None, [])}


def locate_ports(client: NodeClient, vm: View) -> list[View]:
    """Return the published ports of *vm*; those of a private network as :func:`on_gateway` does."""
    ports: list[View] = list(vm.get("publish") or ())
    for nic in vm.get("nics", ()) if ports else ():
        if nic["kind"] == "private":
            with suppress(ApiError):
                network = client.get(
                    f"networks/{quote_segment(nic['network'])}", timeout_seconds=_TIMEOUT_SECONDS
                )
                own = [
                    port
                    for one in network["nics"]
                    if one["mac"] == nic["mac"]
                    for port in one["publish"]
                ]
                ports = [on_gateway(network, port) if port in own else port for port in ports]
    return ports


def on_gateway(network: View, port: View) -> View:
    """Return *port* with the outside address at which it listens, or else with ``gateway_node``."""
    address = port["host_address"]
    for outside in network["outside_addresses"]:
        outside = outside.partition("/")[0]
        if address in (outside, "::" if ":" in outside else "0.0.0.0"):
            return {**port, "host_address": outside}
    return {**port, "gateway_node": network["gateway_node"]}
