"""What ``vm show`` and ``vm create`` say about a VM's NICs, published ports and firewall."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from novacron.cli.calls import quote_segment
from novacron.cli.client import NodeClient
from novacron.cli.current_project import shortener
from novacron.cli.output.tables import cell
from novacron.cli.vm.firewall import summarize_firewall
from novacron.cli.vm.nics import format_bit_rate
from novacron.errors import ApiError
from novacron.parsing.address import join_address

if TYPE_CHECKING:
    from novacron import responses

_TIMEOUT_SECONDS = 3.0  # These details must not hold up the rest, e.g. while the VM's node is down.


def network_fields(client: NodeClient, vm: responses.Vm) -> dict[str, object]:
    """Return the fields that replace or extend those of *vm* for display."""
    fields: dict[str, object] = {
        "nics": [_nic_fields(nic, vm.get("host_loopback_why", "")) for nic in vm["nics"]],
        "publish": format_ports(client, vm),
        "host_loopback_why": None,
    }
    if any(nic.get("network") for nic in vm["nics"]):
        try:
            firewall: responses.VmFirewall = client.get(
                f"vms/{quote_segment(vm['id'])}/firewall", "", timeout_seconds=_TIMEOUT_SECONDS
            )
            fields["firewall"] = "; ".join(summarize_firewall(firewall))
        except ApiError as error:
            fields["firewall"] = f"unknown: {error.what}"
    return fields


def _nic_fields(nic: responses.NicView, loopback_why: str) -> dict[str, object]:
    fields: dict[str, object] = {
        name: nic.get(name)
        for name in ("kind", "network", "bridge", "mac", "addresses", "mtu", "name", "model")
    }
    fields |= {name: nic.get(name) for name in ("kept_address", "kept_name")}
    if nic.get("isolated"):
        fields["kind"] = "isolated"
    elif nic.get("network"):
        limit = nic["limit_bits_per_second"]
        fields |= {"queues": nic["queues"], "anti_spoofing": nic["anti_spoofing"]}
        fields["rate_limit"] = format_bit_rate(limit) if limit else None
        fields["trunk"] = nic.get("trunk")
    elif nic.get("queues", 1) > 1:
        fields["queues"] = nic["queues"]
    elif nic["kind"] == "user" and nic.get("host_loopback", True):  # Always, on older releases.
        fields["host_loopback"] = "open"
    elif nic["kind"] == "user":
        fields["host_loopback"] = f"open: {loopback_why}" if loopback_why else "closed"
    return {name: value for name, value in fields.items() if value not in (None, [])}


def format_ports(client: NodeClient, vm: responses.Vm) -> list[str]:
    """Format the published ports of *vm*; those of a private network as on its gateway."""
    ports = vm.get("publish") or []
    shown = [*map(format_port, ports)]
    for nic in vm.get("nics", ()) if ports else ():
        if nic["kind"] == "private" and nic["network"]:
            with suppress(ApiError):
                name = shortener(client, [vm["name"]])(nic["network"])
                network: responses.GuestNetwork = client.get(
                    f"networks/{quote_segment(name)}", timeout_seconds=_TIMEOUT_SECONDS
                )
                own = [one["publish"] for one in network["nics"] if one["mac"] == nic["mac"]]
                for index, port in enumerate(ports):
                    if any(port in published for published in own):
                        shown[index] = format_gateway_port(network, port)
    return shown


def format_gateway_port(network: responses.GuestNetwork, port: responses.PublishedPortView) -> str:
    """Format *port* with the outside address at which it listens, or else with the gateway node."""
    for outside in network["outside_addresses"]:
        outside = outside.partition("/")[0]
        if port["host_address"] in (outside, "::" if ":" in outside else "0.0.0.0"):
            return format_port({**port, "host_address": outside})
    node = network["gateway_node"]
    return format_port(port) + (f" (on {cell(node)})" if node else "")


def format_port(port: responses.PublishedPortView) -> str:
    """Format a published port as ``127.0.0.1:8080 -> 80``."""
    address = join_address(cell(port["host_address"]), port["host_port"])
    return f"{address} -> {port['guest_port']}{'/udp' if port['protocol'] == 'udp' else ''}"
