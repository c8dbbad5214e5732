"""``novacron node address`` and ``novacron cluster data-network``: the cluster's two networks."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import quote_segment
from novacron.cli.client import client_for
from novacron.cli.command import Command
from novacron.cli.options import argument, flag, one_of, option
from novacron.cli.output.result import print_result, print_warning
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.stored import ArgumentError

if TYPE_CHECKING:
    from novacron import responses


def _node_path(args: argparse.Namespace, path: str) -> str:
    return f"nodes/{quote_segment(args.node)}/{path}" if args.node else path


def node_address(args: argparse.Namespace) -> int:
    if args.force and args.second is None:
        raise ArgumentError(
            "--force needs --second", remedy="add --second IP, or leave out --force"
        )
    client = client_for(args)
    response: responses.NodeAddresses
    if args.second is not None:
        body = {"address": args.second, "force": args.force}
        response = client.post(_node_path(args, "node/address"), body)
        done = f"{cell(response['name'])} has the second address {cell(response['second'])}"
        return print_result(args, response, [done, *map(cell, response["notes"])])
    if args.remove:
        response = client.delete(_node_path(args, "node/address"))
        return print_result(args, response, f"{cell(response['name'])} has no second address")
    response = client.get(_node_path(args, "node/address"), "")
    return print_result(args, response, lambda: _format_addresses(response))


def _format_addresses(node: responses.NodeAddresses) -> str:
    fields = {
        "node": node["name"],
        "first address": node["first"],
        "second address": node["second"] or "none",
        "data network": node["data_network"] or "none named; data uses the first address",
    }
    rows = [
        [
            path["name"],
            path["network"],
            path["address"],
            "up" if path["is_up"] else "down",
            "yes" if path["for_data"] else "no",
        ]
        for path in node["paths"]
    ]
    paths = table(("peer", "network", "address", "state", "data"), rows)
    return f"{pairs(fields)}\n\n{paths}" if rows else pairs(fields)


def data_network(args: argparse.Namespace) -> int:
    client = client_for(args)
    response: responses.DataNetwork
    if args.cidr is not None:
        response = client.post("cluster/data-network", {"subnet": args.cidr})
    elif args.remove:
        response = client.delete("cluster/data-network")
    else:
        response = client.get("cluster/data-network", "")
    used = cell(response["subnet"]) if response["subnet"] else "the first addresses"
    rows = [[one["name"], one["address"], one["network"]] for one in response["nodes"]]
    lines = [
        f"Migrations, replicas and transfers use {used}",
        "",
        table(("node", "address", "network"), rows),
    ]
    print_result(args, response, lines)
    if response["warning"]:
        remedy = "  do:  novacron node address NODE --second IP"
        print_warning(args, [f"warning: {cell(response['warning'])}", remedy])
    return 0


NODE_COMMANDS = [
    Command(
        "address - Show a node's addresses, or set its second one",
        "Show a node's addresses and its paths to the other nodes, or add, change or remove its address on\na second network. The host must already have that address. The other nodes try it first, and\nnothing changes if those on the second network cannot reach it. No restart is needed.",
        {
            "novacron node address": "show which paths are up",
            "novacron node address node-b --second 10.0.1.11": "add or change the address",
            "novacron node address node-b --remove": "use one network again",
        },
        node_address,
        argument("NODE", "node name or id (default: the connected node)", nargs="?"),
        one_of(
            option("--second IP", "the host's address on the second network"),
            flag("--remove", "remove the second address"),
        ),
        flag("--force", "set the address even if other nodes cannot reach it"),
        exit_codes={"1": "the address was refused; nothing was changed"},
    )
]

CLUSTER_COMMANDS = [
    Command(
        "data-network - Choose the network for migrations and replicas",
        "Show or name the network that carries migrations, replicas, file transfers and RDMA. It may be\nthe nodes' first or second network. While it is down, data uses the other one, with a warning.\nRunning transfers follow the change.",
        {
            "novacron cluster data-network": "show each node's address in it",
            "novacron cluster data-network 10.0.1.0/24": "name it",
            "novacron cluster data-network --remove": "use the first addresses again",
        },
        data_network,
        one_of(
            argument("CIDR", "the subnet of the data network", nargs="?"),
            flag("--remove", "name no data network"),
        ),
    )
]
