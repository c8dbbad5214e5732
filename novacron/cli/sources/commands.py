"""``novacron source``: the hypervisors that VMs are imported from."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING

from novacron.cli.calls import Call
from novacron.cli.client import client_for
from novacron.cli.cluster_wide import format_warnings
from novacron.cli.command import CONNECTED_NODE, Command, Group
from novacron.cli.options import argument, flag, one_of, option
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.sources import logins
from novacron.cli.sources.calls import (
    SOURCE_TIMEOUT_SECONDS,
    format_section,
    parse_source_text,
    source_path,
)
from novacron.cli.stored import ArgumentError
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import drop_unset, parse_name
from novacron.parsing.address import join_address
from novacron.system import exits

if TYPE_CHECKING:
    from novacron import responses

_KINDS = {
    "libvirt": "a host with libvirt",
    "proxmox": "a node of Proxmox VE (preview)",
    "esxi": "an ESXi host (preview)",
}
_ADDRESS = "[USER@]HOST[:PORT]"


def _address(source: responses.Source) -> str:
    host, port = source["host"], source["port"]
    return f"{source['user']}@{host if port == 22 else join_address(host, port)}"


def add_source(args: argparse.Namespace) -> int:
    client = client_for(args)
    [(kind, address)] = drop_unset({kind: vars(args)[kind] for kind in _KINDS}).items()
    # A password is asked for only once the host is known to be the right one.
    host_key = logins.given_host_key(args, lambda: address)
    host_key = host_key or logins.confirm_host_key(args, client, address, kind)
    credentials = logins.read_credentials(args, client)
    request = {"name": args.name, "kind": kind, "address": address, "host_key": host_key}
    source: responses.Source = client.post(
        "sources", request | credentials, timeout_seconds=SOURCE_TIMEOUT_SECONDS
    )
    return print_result(args, source, _format_saved("added", source, has_new_key=not credentials))


def edit_source(args: argparse.Namespace) -> int:
    client, path = client_for(args), source_path(args.name)

    def address_of(old: responses.Source) -> str:
        return args.host or f"{old['user']}@{join_address(old['host'], old['port'])}"

    host_key = logins.given_host_key(args, lambda: address_of(client.get(path, "")))
    if args.new_host_key:
        old: responses.Source = client.get(path, "")
        host_key = logins.confirm_host_key(args, client, address_of(old), old["kind"])
    changes = {
        "address": args.host,
        "host_key": host_key,
        "generate_key": args.generate_key or None,
    }
    if not (request := drop_unset(changes) | logins.read_credentials(args, client)):
        raise ArgumentError(
            "nothing to change", remedy="see `novacron source edit --help` for the options"
        )
    source: responses.Source = client.patch(path, request, timeout_seconds=SOURCE_TIMEOUT_SECONDS)
    text = _format_saved("updated", source, has_new_key=args.generate_key)
    return print_result(args, source, text)


def _format_saved(verb: str, source: responses.Source, *, has_new_key: bool) -> Iterator[str]:
    name, login = cell(source["name"]), source["login"]
    yield f"{verb} {name}, {cell(source['kind'])} at {cell(_address(source))}"
    if has_new_key:
        yield f"append this line to {cell(source['authorized_keys_file'])} there:"
        yield f"  {cell(source['public_key'])}"
        yield f"then list its VMs with `novacron source list {name}`"
    elif login and not login["works"]:
        yield f"the login fails: {cell(login['problem'])}"
    yield from format_warnings(source).splitlines()[1:]


def list_sources(args: argparse.Namespace) -> int:
    client = client_for(args)
    if args.name is not None:
        vms: responses.SourceVmList = client.get(
            f"{source_path(args.name)}/vms", "", timeout_seconds=SOURCE_TIMEOUT_SECONDS
        )
        return print_result(args, vms, _format_vms(vms))
    listing: responses.SourceList = client.get("sources", "")
    rows = [
        (one["name"], one["kind"], _address(one), len(one["imports"])) for one in listing["sources"]
    ]
    text = table(("name", "kind", "address", "imports"), rows)
    return print_result(args, listing, text if rows else "no sources; see `novacron source add -h`")


def _format_vms(listing: responses.SourceVmList) -> Iterator[str]:
    if not (vms := listing["vms"]):
        yield f"{cell(listing['source'])} has no VMs"
        return
    names = [vm["name"] for vm in vms]
    rows = [
        {
            "name": vm["name"],
            "id": vm["id"],
            "state": vm["state"],
            "vcpus": vm["cpus"] or None,
            "memory": format_size(vm["memory_bytes"]) if vm["memory_bytes"] else None,
            "disks": format_size(vm["disk_bytes"]) if vm["disk_bytes"] else None,
            "networks": list(dict.fromkeys(vm["networks"])),
            "tags": vm["tags"],
            "order": vm["start_order"],
            "imported_as": vm["imported_as"],
        }
        for vm in vms
    ]
    columns = [name for name in rows[0] if any(row[name] not in (None, []) for row in rows)]
    # People know a VM's number, but need libvirt's UUID only to tell namesakes apart.
    if len(set(names)) == len(names) and not all(vm["id"].isdecimal() for vm in vms):
        columns.remove("id")
    optional = [name for name in ("vcpus", "memory", "order") if name in columns]
    yield table(columns, [[row[name] for name in columns] for row in rows], optional=optional)
    for vm in vms:
        details = format_section("not carried over", vm["not_carried_over"], 2)
        details += format_section("needs", vm["needs"], 2)
        if details and not vm["imported_as"]:
            yield from ("", cell(vm["name"]), *details)


def show_source(args: argparse.Namespace) -> int:
    path = source_path(args.name) + "?check=true" * args.check
    source: responses.Source = client_for(args).get(
        path, "", timeout_seconds=SOURCE_TIMEOUT_SECONDS
    )
    print_result(args, source, _format_source(source))
    return exits.FAILED if source["login"] and not source["login"]["works"] else 0


def _format_source(source: responses.Source) -> Iterator[str]:
    facts = {
        "name": source["name"],
        "kind": source["kind"],
        "address": _address(source),
        "host key": source["fingerprint"],
        "credentials": "a key" if source["public_key"] else "a password",
    }
    if login := source["login"]:
        facts["login"] = "works" if login["works"] else f"fails: {login['problem']}"
    yield pairs(facts) + format_warnings(source)
    if key := source["public_key"]:
        # On a line of its own, which no terminal's width wraps for whoever copies it.
        yield from format_section(f"line for {cell(source['authorized_keys_file'])}", [key])
    yield from format_section("imports", [_format_import(one) for one in source["imports"]])


def _format_import(one: responses.SourceImport) -> str:
    until = f" until {format_time(one['expires_at'])}" if one["expires_at"] else ""
    problem = one["problem"] and f"; {one['problem']}"
    return f"{one['source_vm']} as {one['vm']} on {one['node']}: {one['state']}{until}{problem}"


_SOURCE = argument("SOURCE", "the source's name", dest="name")

COMMANDS = [
    Group(
        "source - Add the libvirt, Proxmox and ESXi hosts that VMs move in from",
        "A source is another hypervisor that the nodes reach by SSH. `novacron vm import SOURCE:VM` imports\nits VMs. Only administrators use sources. The default action is `list`.",
        {
            "novacron source add old --proxmox root@pve1": "",
            "novacron source list old": "its VMs, and what each would lose or needs",
            "novacron vm import old:shop --live --map-network vmbr0=lan": "",
        },
        Command(
            "add - Add a source",
            "Add a source. Unless you give its host key, the command shows it and asks you to confirm it. Without\na key or a password, the cluster generates a key, and prints the line that the source must authorize.",
            {
                "novacron source add old --proxmox root@pve1": "",
                "novacron source add old --libvirt root@kvm1 --host-key-file kvm1.pub --ssh-key-file id_ecdsa": "in a script",
            },
            add_source,
            argument("NAME", "the source's name", type=parse_name),
            one_of(
                *(
                    option(f"--{kind} {_ADDRESS}", help, type=parse_source_text)
                    for kind, help in _KINDS.items()
                ),
                required=True,
            ),
            *logins.LOGIN_OPTIONS,
        ),
        Command(
            "list - List the sources, or the VMs of one",
            "List the sources. With a name, list that source's VMs, and what each would lose or needs.",
            {"novacron source list": "", "novacron source list old": "its VMs"},
            list_sources,
            argument("SOURCE", "list the VMs of this source", dest="name", nargs="?"),
        ),
        Command(
            "show - Show a source",
            "Show a source's address, host key and public key, and the imports that still need it.",
            {"novacron source show old --check": "does the login work?"},
            show_source,
            _SOURCE,
            flag("--check", "also log in; exit with 1 if that fails"),
        ),
        Command(
            "edit - Change a source's address, host key or credentials",
            "Change how the nodes log in to a source. Imports that are under way use the new values too.",
            {
                "novacron source edit old --generate-key": "replace the credentials",
                "novacron source edit old --new-host-key": "after its host key has changed",
            },
            edit_source,
            _SOURCE,
            option(f"--host {_ADDRESS}", "the source's new address", type=parse_source_text),
            one_of(
                *logins.HOST_KEY_OPTIONS,
                flag(
                    "--new-host-key", "show the key that the host presents, and ask to confirm it"
                ),
            ),
            one_of(
                *logins.CREDENTIAL_OPTIONS,
                flag("--generate-key", "replace the credentials with a new key"),
            ),
        ),
        Command(
            "remove - Remove a source",
            "Remove a source and its credentials from the cluster. This is refused while an import or a trial\nneeds it. The source's authorized_keys file keeps the public key until you delete it there.",
            {"novacron source remove old": ""},
            Call(
                "DELETE /sources/{name}",
                "removed {name}",
                query=lambda args: {"force": "true" if args.force else None},
            ),
            _SOURCE,
            flag("--force", "for a source that is gone: give up letting its VMs start again"),
        ),
        reach=CONNECTED_NODE,
        default="list",
    )
]
