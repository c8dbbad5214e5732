"""``novacron vm nic``: list, add, change and remove a VM's NICs."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import quote_segment
from novacron.cli.client import NodeClient, client_for
from novacron.cli.command import Command, Group
from novacron.cli.current_project import project_option, shortener
from novacron.cli.options import DRY_RUN, QUIET, TASK, argument, option, together
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner, with_notes
from novacron.cli.vm.arguments import (
    VM,
    drop_unset,
    fetch_vm,
    parse_bits_per_second,
    parse_mac,
    parse_network_name,
    parse_trunk,
)
from novacron.cli.vm.device_options import MODELS, choice_option
from novacron.cli.vm.nic_options import (
    NIC_OPTIONS,
    RATE_HELP,
    TRUNK_HELP,
    USER_NETWORK,
    given_nics,
    network_option,
    networks_for,
)

if TYPE_CHECKING:
    from novacron import responses


def network_of(nic: responses.NicView) -> str:
    """Return what a NIC is attached to: a guest network's name, ``bridge NAME`` or ``user``."""
    return nic.get("network") or (f"bridge {nic['bridge']}" if nic["bridge"] else USER_NETWORK)


def format_bit_rate(bits_per_second: int) -> str:
    """Format a rate as the options take it: ``100Mbit``."""
    for unit, size in (("Gbit", 10**9), ("Mbit", 10**6), ("kbit", 10**3)):
        if bits_per_second >= size:
            return f"{bits_per_second / size:g}{unit}"
    return f"{bits_per_second}bit"


def list_nics(args: argparse.Namespace) -> int:
    client = client_for(args)
    vm = fetch_vm(client, args.name)
    nics, short = vm["nics"], shortener(client, [vm["name"]])
    rows = [
        [
            short(network_of(nic)) if nic.get("network") else network_of(nic),
            nic["mac"],
            nic.get("addresses"),
            nic.get("mtu"),
            nic["anti_spoofing"] if nic.get("network") else None,
            format_bit_rate(limit) if (limit := nic.get("limit_bits_per_second")) else None,
        ]
        for nic in nics
    ]
    heads = ["network", "mac", "addresses", "mtu", "anti-spoofing", "rate_limit"]
    if any(nic.get("trunk") for nic in nics):
        heads.append("trunk")
        rows = [[*row, nic.get("trunk")] for row, nic in zip(rows, nics, strict=True)]
    text = table(heads, rows, optional=("mtu",)) if rows else "no NICs"
    return print_result(args, {"nics": nics}, text)


def add_nic(args: argparse.Namespace) -> int:
    nics = given_nics(args) or [{}]
    if len(nics) > 1 or (args.network and "network" in nics[0]):
        raise ArgumentError(
            f"cannot add several NICs to {args.name} at once",
            remedy="run the command once for each network",
        )
    body = nics[0] | ({"model": args.model} if args.model else {})

    def describe_added_nic(task: responses.Task) -> str:
        nic = cast("responses.NicResult", task["result"] or {}).get("nic")
        details = [*nic.get("addresses", ()), nic["mac"]] if nic else []
        line = f"added a NIC on {cell(body['network'])} to {cell(task['subject'])}"
        return with_notes(f"{line}: {cell(details)}" if details else line, task)

    with TaskRunner(args) as runner:
        if "network" not in body:
            body["network"] = args.network or _default_or_only_network(runner.client, args.name)
        path = f"vms/{quote_segment(args.name)}/nics"
        return runner.run([lambda client: client.post(path, body)], describe_added_nic)


def _default_or_only_network(client: NodeClient, vm: str) -> str:
    networks = networks_for(client, vm)
    if names := [name for name, one in networks.items() if one["default"] or len(networks) == 1]:
        return names[0]
    choices = cell([*networks, USER_NETWORK])
    raise ArgumentError(
        f"cannot add a NIC to {vm}",
        why="no network was given, and none is the default",
        remedy=f"add --network with one of: {choices}",
    )


def _choose_nic(client: NodeClient, args: argparse.Namespace, *, guest_networks_only: bool) -> str:
    """Return the NIC that was named, or else the MAC of the only candidate."""
    if args.nic and args.nic_network:
        raise ArgumentError("the NIC was named twice", remedy="omit --network")
    if named := args.nic or args.nic_network:
        return str(named).strip()
    nics = [
        nic
        for nic in fetch_vm(client, args.name)["nics"]
        if nic.get("network") or not guest_networks_only
    ]
    if len(nics) == 1:
        return nics[0]["mac"]
    if not nics:
        raise ArgumentError(
            f"{args.name} has no NIC{' on a guest network' if guest_networks_only else ''}",
            remedy=f"add one with `novacron vm nic add {args.name} --network NAME{project_option(args)}`",
        )
    raise ArgumentError(
        f"{args.name} has {len(nics)} NICs",
        why=cell([f"{nic.get('name', 'one')} on {network_of(nic)} ({nic['mac']})" for nic in nics]),
        remedy="add the name, network or MAC address of one to the command",
    )


def edit_nic(args: argparse.Namespace) -> int:
    given = {"anti_spoofing": args.anti_spoofing, "limit_bits_per_second": args.rate_limit}
    body = drop_unset(given | {"ips": args.ip, "mac": args.mac})
    if args.trunk is not None:
        body["trunk"] = ",".join(args.trunk)
    if not body:
        raise ArgumentError(
            f"cannot change a NIC of {args.name}",
            why="no changes were given",
            remedy="give --rate-limit, --trunk, --ip, --mac, --anti-spoofing or --no-anti-spoofing",
        )
    client = client_for(args)
    nic = _choose_nic(client, args, guest_networks_only=True)
    vm: responses.Vm = client.patch(
        f"vms/{quote_segment(args.name)}/nics/{quote_segment(nic)}", body
    )
    return print_result(args, vm, f"updated NIC {cell(nic)} of {cell(vm['name'])}")


def remove_nic(args: argparse.Namespace) -> int:
    with TaskRunner(args) as runner:
        nic = _choose_nic(runner.client, args, guest_networks_only=False)
        path = f"vms/{quote_segment(args.name)}/nics/{quote_segment(nic)}"
        return runner.run(
            [lambda client: client.delete(path)],
            lambda task: with_notes(f"removed NIC {cell(nic)} from {cell(task['subject'])}", task),
        )


_NIC = together(
    VM,
    argument(
        "NETWORK|MAC|NAME",
        "the NIC's network, MAC address, or name such as net0 (default: the only NIC)",
        dest="nic",
        nargs="?",
    ),
    option("--network NETWORK", "the same as the argument NETWORK", dest="nic_network"),
)

COMMANDS = [
    Group(
        "nic - List, add, change and remove a VM's NICs",
        "List, add, change and remove the NICs of a running or stopped VM.",
        {"novacron vm nic add web --network backend": "", "novacron vm nic remove web backend": ""},
        Command(
            "list - List a VM's NICs",
            "List a VM's NICs with their networks and reserved addresses.",
            {"novacron vm nic list web": ""},
            list_nics,
            VM,
        ),
        Command(
            "add - Add a NIC to a VM",
            "Add a NIC. A running guest sees it at once, but may need to be told to configure it.",
            {
                "novacron vm nic add web --network backend": "",
                "novacron vm nic add web backend --ip 10.20.0.7": "with a chosen address",
            },
            add_nic,
            VM,
            argument(
                "NETWORK",
                "a guest network, or user (default: the default or only network)",
                nargs="?",
                type=parse_network_name,
            ),
            network_option("the same as the argument NETWORK"),
            NIC_OPTIONS,
            choice_option("--model", MODELS, "NIC model (default: like the first NIC)"),
            TASK,
            DRY_RUN,
        ),
        Command(
            "edit - Change a NIC's limits, trunk or addresses",
            "Change the rate limit, anti-spoofing or trunk of a NIC on a guest network, with immediate effect.\nIts IP and MAC addresses can change while the VM is stopped.",
            {
                "novacron vm nic edit web --rate-limit 100Mbit": "",
                "novacron vm nic edit router backend --no-anti-spoofing": "let it route",
                "novacron vm nic edit router lan --trunk 10,20-29": "let it use these VLANs",
            },
            edit_nic,
            _NIC,
            option(
                "--anti-spoofing",
                "drop frames from other MAC and IP addresses",
                action=argparse.BooleanOptionalAction,
            ),
            option("--rate-limit RATE", RATE_HELP, type=parse_bits_per_second),
            option("--trunk VLANS", TRUNK_HELP, action="append", type=parse_trunk, newer=True),
            option("--ip ADDRESS", "new IPv4 or IPv6 address; repeatable", action="append"),
            option("--mac", "new MAC address", type=parse_mac),
            QUIET,
            DRY_RUN,
        ),
        Command(
            "remove - Remove a NIC from a VM",
            "Remove a NIC and release its addresses. A running guest must acknowledge the removal.",
            {
                "novacron vm nic remove web backend": "its NIC on the network backend",
                "novacron vm nic remove web net1": "by the name that `vm show` prints",
            },
            remove_nic,
            _NIC,
            TASK,
            DRY_RUN,
        ),
    )
]
