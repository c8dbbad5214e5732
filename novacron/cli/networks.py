"""``novacron network``: manage the networks that VMs share."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Mapping
from functools import partial
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_quiet_option,
    add_shared_options,
    quote_segment,
)
from novacron.cli.client import client_for
from novacron.cli.output.tables import cell, pairs, print_result, table
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.vm.arguments import (
    parse_addresses,
    parse_integer,
    parse_network_name,
    parse_trunk,
)
from novacron.cli.vm.create import format_port
from novacron.cli.vm.network_summary import on_gateway

Network = Mapping[str, Any]

_EDITABLE_FIELDS = ("dns", "nat", "outside_addresses", "default")
_CREATE_FIELDS = ("name", "bridge", "vlan", "subnets", "gateways", "mtu", "encryption")


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron network`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "network",
        "Create and manage the networks that VMs share",
        "Manage guest networks, which span all nodes. A private network has its own subnet, DHCP, DNS\nand NAT; a lan is an existing bridge of the hosts. The default action is `list`.",
        [
            ("novacron network create backend --subnet 10.20.0.0/24", "a private network"),
            ("novacron vm create db --image debian-13 --network backend", ""),
        ],
    )
    add_node_action(
        actions,
        "list",
        list_networks,
        "List guest networks",
        "List the guest networks, and the nodes that lack one.",
        [("novacron network list", "")],
    )
    show = add_node_action(
        actions,
        "show",
        show_network,
        "Show the details of a guest network",
        "Show a network's settings, its gateway node, whether it is encrypted, and its nodes and VMs.",
        [("novacron network show backend", "")],
    )
    _register_create(actions)
    edit = add_node_action(
        actions,
        "edit",
        edit_network,
        "Change a guest network's settings",
        "Change a network's settings, or hand its gateway over. Lists are replaced; none empties one.\nSubnets, bridge, VLAN, MTU and encryption cannot change.",
        [
            ("novacron network edit backend --default", "for VMs created without --network"),
            ("novacron network edit backend --gateway-node node-b", "move the gateway"),
            ("novacron network edit backend --outside-address none", ""),
            ("novacron network edit uplink --trunk 10,20-29", "let trunks use these VLANs"),
        ],
    )
    _add_editable_options(edit, edit)
    _add_trunk_option(edit)
    edit.add_argument("--gateway-node", metavar="NODE", help="hand the gateway over to this node")
    delete = add_node_action(
        actions,
        "delete",
        delete_network,
        "Delete a guest network",
        "Delete a network from all nodes. No VM may have a NIC on it. A lan's bridge is left as it is.",
        [("novacron network delete backend", "")],
    )
    for parser in (show, edit, delete):
        parser.add_argument("name", type=parse_network_name, metavar="NETWORK", help="network name")
    add_quiet_option(edit)
    add_quiet_option(delete)
    add_shared_options(actions, forwardable=False)


def _register_create(actions: Subparsers) -> None:
    create = add_node_action(
        actions,
        "create",
        create_network,
        "Create a guest network",
        "Create a network on all nodes: a lan with --bridge, otherwise a private network with --subnet.",
        [
            ("novacron network create backend --subnet 10.20.0.0/24", "with DHCP, DNS and NAT"),
            (
                "novacron network create dmz --subnet 10.30.0.0/24 --subnet fd00:30::/64 --outside-address 192.0.2.50",
                "IPv4 and IPv6; published ports stay at 192.0.2.50",
            ),
            ("novacron network create lan --bridge br0 --vlan 20", "a VLAN of the hosts' bridge"),
        ],
    )
    create.add_argument("name", type=parse_network_name, metavar="NAME", help="network name")
    _add_list_option(
        create,
        "--subnet",
        "subnets",
        "subnet in CIDR notation, one per IP version; optional for a lan",
        "SUBNET",
    )
    _add_list_option(
        create,
        "--gateway",
        "gateways",
        "the router's address (default for a private network: the subnet's first)",
    )
    create.add_argument(
        "--mtu",
        type=partial(parse_integer, 576, 65000),
        metavar="BYTES",
        help="MTU (default: the largest that all nodes can carry)",
    )
    lan = create.add_argument_group("lan")
    lan.add_argument(
        "--bridge", type=_parse_bridge, metavar="BRIDGE", help="the hosts' existing bridge"
    )
    lan.add_argument(
        "--vlan",
        type=partial(parse_integer, 1, 4094),
        metavar="ID",
        help="VLAN id (default: untagged)",
    )
    _add_trunk_option(lan)
    private = create.add_argument_group("private network")
    _add_editable_options(create, private)
    private.add_argument(
        "--encryption",
        type=str.lower,
        choices=("auto", "on", "off"),
        help="use WireGuard between nodes (default: auto, if all nodes have it)",
    )
    add_quiet_option(create)


def _add_editable_options(
    general: argparse._ActionsContainer, private: argparse._ActionsContainer
) -> None:
    _add_list_option(
        general, "--dns", "dns", "DNS server (default for a private network: the gateway host's)"
    )
    general.add_argument(
        "--default",
        action=argparse.BooleanOptionalAction,
        help="attach VMs that are created without --network",
    )
    private.add_argument(
        "--nat",
        action=argparse.BooleanOptionalAction,
        help="let guests reach the outside, as a new network does",
    )
    _add_list_option(
        private,
        "--outside-address",
        "outside_addresses",
        "free address on the hosts' LAN that follows the gateway, for NAT and published ports",
    )


def _add_trunk_option(container: argparse._ActionsContainer) -> None:
    container.add_argument(
        "--trunk",
        action="append",
        type=parse_trunk,
        metavar="VLANS",
        help="VLANs that the NICs of a lan without --vlan may use as trunks, for example 10,20-29 or all; a new lan has none",
    )


def _add_list_option(
    container: argparse._ActionsContainer,
    flag: str,
    field: str,
    help: str,
    metavar: str = "ADDRESS",
) -> None:
    container.add_argument(
        flag,
        dest=field,
        action="extend",
        type=parse_addresses,
        metavar=metavar,
        help=f"{help} (repeatable)",
    )


def _parse_bridge(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_.-]{1,15}", text.strip()):
        raise argparse.ArgumentTypeError(
            f"invalid interface name {text!r}: choose a bridge from `ip link show type bridge`"
        )
    return text.strip()


def _given_fields(args: argparse.Namespace, *fields: str) -> dict[str, Any]:
    given = {field: value for field in fields if (value := getattr(args, field)) is not None}
    return given if args.trunk is None else given | {"trunk": ",".join(args.trunk)}


def list_networks(args: argparse.Namespace) -> int:
    response = client_for(args).get("networks")
    networks = response["networks"]
    if not networks:
        return print_result(
            args, response, "no networks; create one with `novacron network create`"
        )
    rows = [
        [
            one["name"],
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
    return print_result(args, response, "\n".join([*lines, "", *notes] if notes else lines))


def _format_kind(network: Network) -> str:
    if network["kind"] != "lan":
        return str(network["kind"])
    vlan = f", VLAN {network['vlan']}" if network["vlan"] else ""
    return f"lan ({network['bridge']}{vlan})"


def _problems(network: Network) -> list[str]:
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


def show_network(args: argparse.Namespace) -> int:
    network = client_for(args).get(f"networks/{quote_segment(args.name)}", "")
    fields = {"name": network["name"], "kind": _format_kind(network)}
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
    nics = [
        [
            one["vm"],
            one["mac"],
            one["addresses"],
            [format_port(on_gateway(network, port)) for port in one["publish"]],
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
    return print_result(args, network, "\n\n".join(blocks))


def _blocked_trunks(network: Network) -> list[str]:
    return [
        f"the trunk of {cell(nic['vm'])} lists VLAN {cell(nic['blocked_vlans'])}, which {cell(network['name'])} blocks"
        for nic in network["nics"]
        if nic.get("blocked_vlans")
    ]


def create_network(args: argparse.Namespace) -> int:
    body = _given_fields(args, *_CREATE_FIELDS, *_EDITABLE_FIELDS)
    network = client_for(args).post("networks", body)
    name = cell(network["name"])
    facts = [_format_kind(network), *network["subnets"], f"MTU {network['mtu']}"]
    if network["kind"] == "private":
        facts.append("encrypted" if network["encrypted"] else "not encrypted")
    hint = f"use it with `novacron vm create --network {name}`"
    print_result(args, network, f"created network {name}: {cell(facts)}; {hint}")
    return _warn_of_problems(args, network)


def _warn_of_problems(args: argparse.Namespace, network: Network) -> int:
    if not args.json:
        for line in (*_problems(network), *_blocked_trunks(network)):
            print(f"novacron: warning: {line}", file=sys.stderr)
    return 0


def edit_network(args: argparse.Namespace) -> int:
    body = _given_fields(args, *_EDITABLE_FIELDS, "gateway_node")
    if not body:
        raise ArgumentError(
            f"cannot change network {args.name}",
            why="no changes were given",
            remedy="see `novacron network edit --help`; for example --default",
        )
    network = client_for(args).patch(f"networks/{quote_segment(args.name)}", body)
    gateway = f"; its gateway is on {cell(network['gateway_node'])}" if args.gateway_node else ""
    print_result(args, network, f"updated network {cell(network['name'])}{gateway}")
    return _warn_of_problems(args, network)


def delete_network(args: argparse.Namespace) -> int:
    deleted = client_for(args).delete(f"networks/{quote_segment(args.name)}")
    return print_result(args, deleted, f"deleted network {cell(deleted['name'])}")
