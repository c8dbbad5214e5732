"""``novacron network``: manage the networks that VMs share."""

from __future__ import annotations

import argparse
import re
from functools import partial
from typing import TYPE_CHECKING, Any

from novacron.cli.calls import Call, quote_segment
from novacron.cli.client import client_for
from novacron.cli.command import CONNECTED_NODE, Command, Group
from novacron.cli.current_project import shortener
from novacron.cli.options import DRY_RUN, QUIET, Option, argument, option, section, together
from novacron.cli.output.result import print_result, print_warning
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import (
    parse_addresses,
    parse_integer,
    parse_network_name,
    parse_trunk,
)
from novacron.cli.vm.network_summary import format_gateway_port

if TYPE_CHECKING:
    from novacron import responses

_EDITABLE_FIELDS = ("dns", "nat", "outside_addresses", "default")
_CREATE_FIELDS = ("name", "bridge", "vlan", "subnets", "gateways", "mtu", "encryption")


def _list_option(syntax: str, field: str, help: str) -> Option:
    return option(syntax, f"{help} (repeatable)", dest=field, action="extend", type=parse_addresses)


def _parse_bridge(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_.-]{1,15}", text.strip()):
        raise argparse.ArgumentTypeError(
            f"invalid interface name {text!r}: choose a bridge from `ip link show type bridge`"
        )
    return text.strip()


def _given_fields(args: argparse.Namespace, *fields: str) -> dict[str, Any]:
    given = {field: value for field in fields if (value := getattr(args, field)) is not None}
    return given if args.trunk is None else given | {"trunk": ",".join(args.trunk)}


def _format_networks(args: argparse.Namespace, response: responses.NetworkList) -> str:
    if not (networks := response["networks"]):
        return "no networks; an administrator can create one with `novacron network create`"
    short = shortener(client_for(args), [one["name"] for one in networks])
    rows = [
        [
            short(one["name"]),
            _format_kind(one),
            one["subnets"],
            one["gateway_node"],
            f"{sum(node['ready'] for node in one['nodes'])}/{len(one['nodes'])}",
            one["nic_count"],
            one["encrypted"] if one["kind"] == "private" else None,
            one["default"],
        ]
        for one in networks
    ]
    heads = ("name", "kind", "subnets", "gateway_node", "nodes", "nics", "encrypted", "default")
    lines = [table(heads, rows, optional=("encrypted", "default"))]
    notes = [note for one in networks for note in _problems(one)]
    return "\n".join([*lines, "", *notes] if notes else lines)


def _format_kind(network: responses.GuestNetwork) -> str:
    if network["kind"] != "lan":
        return network["kind"]
    vlan = f", VLAN {network['vlan']}" if network["vlan"] else ""
    return f"lan ({network['bridge']}{vlan})"


def _problems(network: responses.GuestNetwork) -> list[str]:
    """Return a line for each node with a problem, and one if *network* lacks a gateway."""
    name = cell(network["name"])
    lines = [
        f"{cell(node['name'])} {'has a problem with' if node['ready'] else 'lacks'} {name}: {cell(node['why'])}"
        for node in network["nodes"]
        if node["why"]
    ]
    if network["kind"] == "private" and network["gateway_node"] is None:
        lines.append(f"{name} has no gateway node, so no DHCP, DNS or NAT; see `novacron doctor`")
    return lines


def _format_network(args: argparse.Namespace, network: responses.GuestNetwork) -> str:
    fields: dict[str, object] = {"name": network["name"], "kind": _format_kind(network)}
    fields |= {one: network[one] for one in ("subnets", "gateways", "dns") if network[one]}
    if network["kind"] == "private":
        fields |= {
            one: network[one] for one in ("domain", "gateway_node", "nat", "outside_addresses")
        }
    elif not network["vlan"] and "trunk" in network:  # An earlier release has no trunks.
        fields["trunk"] = network["trunk"] or "none"
    why = network["encryption_why"]
    fields["encrypted"] = (
        "yes (WireGuard)" if network["encrypted"] else f"no: {why}" if why else "no"
    )
    fields |= {one: network[one] for one in ("mtu", "default", "created_at")}
    nodes = [[one["name"], one["why"] or "ready"] for one in network["nodes"]]
    short = shortener(client_for(args), [one["vm"] for one in network["nics"]])
    nics = [
        [
            short(one["vm"]),
            one["mac"],
            one["addresses"],
            [format_gateway_port(network, port) for port in one["publish"]],
        ]
        for one in network["nics"]
    ]
    blocks = [
        pairs(fields),
        table(("node", "state"), nodes, wrap_last=True),
        table(("vm", "mac", "addresses", "published"), nics) if nics else "no VMs",
    ]
    if blocked := _blocked_trunks(network):
        blocks.append("\n".join(blocked))
    return "\n\n".join(blocks)


def _blocked_trunks(network: responses.GuestNetwork) -> list[str]:
    return [
        f"the trunk of {cell(nic['vm'])} lists VLAN {cell(nic['blocked_vlans'])}, which {cell(network['name'])} blocks"
        for nic in network["nics"]
        if nic.get("blocked_vlans")
    ]


def create_network(args: argparse.Namespace) -> int:
    body = _given_fields(args, *_CREATE_FIELDS, *_EDITABLE_FIELDS)
    network: responses.GuestNetwork = client_for(args).post("networks", body)
    name = cell(network["name"])
    facts = [_format_kind(network), *network["subnets"], f"MTU {network['mtu']}"]
    if network["kind"] == "private":
        facts.append("encrypted" if network["encrypted"] else "not encrypted")
    hint = f"use it with `novacron vm create --network {name}`"
    print_result(args, network, f"created network {name}: {cell(facts)}; {hint}")
    return _warn_of_problems(args, network)


def _warn_of_problems(args: argparse.Namespace, network: responses.GuestNetwork) -> int:
    problems = _problems(network) + _blocked_trunks(network)
    print_warning(args, (f"novacron: warning: {line}" for line in problems))
    return 0


def edit_network(args: argparse.Namespace) -> int:
    body = _given_fields(args, *_EDITABLE_FIELDS, "gateway_node")
    if not body:
        raise ArgumentError(
            f"cannot change network {args.name}",
            why="no changes were given",
            remedy="see `novacron network edit --help`; for example --default",
        )
    network: responses.GuestNetwork = client_for(args).patch(
        f"networks/{quote_segment(args.name)}", body
    )
    gateway = f"; its gateway is on {cell(network['gateway_node'])}" if args.gateway_node else ""
    print_result(args, network, f"updated network {cell(network['name'])}{gateway}")
    return _warn_of_problems(args, network)


def _format_deleted(args: argparse.Namespace, deleted: responses.DeletedNetwork) -> str:
    return f"deleted network {cell(deleted['name'])}"


_NETWORK = argument("NETWORK", "network name", dest="name", type=parse_network_name)
_DNS_AND_DEFAULT = together(
    _list_option(
        "--dns ADDRESS", "dns", "DNS server (default for a private network: the gateway host's)"
    ),
    option(
        "--default",
        "attach VMs that are created without --network",
        action=argparse.BooleanOptionalAction,
    ),
)
_OUTSIDE = together(
    option(
        "--nat",
        "let guests reach the outside, as a new network does",
        action=argparse.BooleanOptionalAction,
    ),
    _list_option(
        "--outside-address ADDRESS",
        "outside_addresses",
        "free address on the hosts' LAN that follows the gateway, for NAT and published ports",
    ),
)
_TRUNK = option(
    "--trunk VLANS",
    "VLANs that the NICs of a lan without --vlan may use as trunks, for example 10,20-29 or all; a new lan has none",
    action="append",
    type=parse_trunk,
)

COMMANDS = [
    Group(
        "network - Create and manage the networks that VMs share",
        "Manage guest networks, which span all nodes. A private network has its own subnet, DHCP, DNS\nand NAT; a lan is an existing bridge of the hosts. The default action is `list`.",
        {
            "novacron network create backend --subnet 10.20.0.0/24": "a private network",
            "novacron vm create db --image debian-13 --network backend": "",
        },
        Command(
            "list - List guest networks",
            "List the guest networks, and the nodes that lack one.",
            {"novacron network list": ""},
            Call("GET /networks", _format_networks),
        ),
        Command(
            "show - Show the details of a guest network",
            "Show a network's settings, its gateway node, whether it is encrypted, and its nodes and VMs.",
            {"novacron network show backend": ""},
            Call("GET /networks/{name}", _format_network, action=""),
            _NETWORK,
        ),
        Command(
            "create - Create a guest network",
            "Create a network on all nodes: a lan with --bridge, otherwise a private network with --subnet.",
            {
                "novacron network create backend --subnet 10.20.0.0/24": "with DHCP, DNS and NAT",
                "novacron network create dmz --subnet 10.30.0.0/24 --subnet fd00:30::/64 --outside-address 192.0.2.50": "IPv4 and IPv6; published ports stay at 192.0.2.50",
                "novacron network create lan --bridge br0 --vlan 20": "a VLAN of the hosts' bridge",
            },
            create_network,
            argument("NAME", "network name", type=parse_network_name),
            _list_option(
                "--subnet SUBNET",
                "subnets",
                "subnet in CIDR notation, one per IP version; optional for a lan",
            ),
            _list_option(
                "--gateway ADDRESS",
                "gateways",
                "the router's address (default for a private network: the subnet's first)",
            ),
            option(
                "--mtu BYTES",
                "MTU (default: the largest that all nodes can carry)",
                type=partial(parse_integer, 576, 65000),
            ),
            section(
                "lan",
                option("--bridge BRIDGE", "the hosts' existing bridge", type=_parse_bridge),
                option(
                    "--vlan ID", "VLAN id (default: untagged)", type=partial(parse_integer, 1, 4094)
                ),
                _TRUNK,
            ),
            _DNS_AND_DEFAULT,
            section(
                "private network",
                _OUTSIDE,
                option(
                    "--encryption",
                    "use WireGuard between nodes (default: auto, if all nodes have it)",
                    type=str.lower,
                    choices=("auto", "on", "off"),
                ),
            ),
            QUIET,
        ),
        Command(
            "edit - Change a guest network's settings",
            "Change a network's settings, or hand its gateway over. Lists are replaced; none empties one.\nSubnets, bridge, VLAN, MTU and encryption cannot change.",
            {
                "novacron network edit backend --default": "for VMs created without --network",
                "novacron network edit backend --gateway-node node-b": "move the gateway",
                "novacron network edit backend --outside-address none": "",
                "novacron network edit uplink --trunk 10,20-29": "let trunks use these VLANs",
            },
            edit_network,
            _DNS_AND_DEFAULT,
            _OUTSIDE,
            _TRUNK,
            option("--gateway-node NODE", "hand the gateway over to this node"),
            _NETWORK,
            QUIET,
            DRY_RUN,
        ),
        Command(
            "delete - Delete a guest network",
            "Delete a network from all nodes. No VM may have a NIC on it. A lan's bridge is left as it is.",
            {"novacron network delete backend": ""},
            Call("DELETE /networks/{name}", _format_deleted),
            _NETWORK,
            QUIET,
            DRY_RUN,
        ),
        reach=CONNECTED_NODE,
        default="list",
        synonyms=True,
    )
]
