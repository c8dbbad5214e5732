"""``novacron context``: manage named connections to clusters."""

from __future__ import annotations

import argparse
import os
import re
import sys

from novacron.cli.actions import add_group, add_node_action
from novacron.cli.client import context_client
from novacron.cli.context_file import (
    LOCAL,
    VARIABLE,
    Context,
    ContextError,
    Contexts,
    default_context,
)
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.egress import proxies

_ADD = "novacron context add prod node-a:7400 --token-file prod.token --ca-file prod.pem"


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron context`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "context",
        "Manage named connections to clusters",
        f"A context stores a node's address, a token file and a CA under a name. --context overrides\n{VARIABLE}, which overrides `use`. The context local is the node on this host. Contexts\nare stored in ~/.config/novacron/contexts.json. The default action is `list`.",
        [(_ADD, "add a context"), ("novacron vm list --context prod", "use it for one command")],
    )
    listing = add_node_action(
        actions,
        "list",
        list_cluster_contexts,
        "List contexts",
        "List contexts and mark the current one.",
        [("novacron context list", "")],
    )
    listing.add_argument("--json", action="store_true", help="print the list as JSON")
    adding = add_node_action(
        actions,
        "add",
        add_cluster_context,
        "Add a context",
        "Check that the node accepts the token, and save the connection settings. The token and CA\nfiles are not copied; each command reads them.",
        [
            (_ADD, "TLS, unless the address is loopback or begins with http://"),
            (
                "novacron context add lab https://example.org/vms --token-file lab.token --proxy env",
                "a gateway, through the proxy in https_proxy",
            ),
        ],
    )
    adding.add_argument(
        "name", type=_parse_context_name, metavar="NAME", help="name of the new cluster connection"
    )
    adding.add_argument(
        "address",
        metavar="HOST:PORT",
        help="REST API address of a cluster node (default port 7400), or a URL",
    )
    adding.add_argument(
        "--token-file",
        required=True,
        type=_parse_existing_file_path,
        metavar="FILE",
        help="API token file",
    )
    adding.add_argument(
        "--ca-file",
        type=_parse_existing_file_path,
        metavar="FILE",
        help="the cluster's pki/ca.pem (default: the system's CAs)",
    )
    adding.add_argument(
        "--proxy",
        type=_parse_proxy_option,
        metavar="URL|env",
        help="HTTP proxy to tunnel through, or env to use https_proxy, http_proxy or all_proxy as curl does; no_proxy applies to both (default: none)",
    )
    adding.add_argument(
        "--replace", action="store_true", help="replace an existing context of this name"
    )
    adding.add_argument("--no-check", action="store_true", help="do not test the connection")
    using = add_node_action(
        actions,
        "use",
        switch_cluster_context,
        "Set the current context",
        "Set the context that commands use when no option or variable selects a node.",
        [("novacron context use local", "switch back to the local node")],
    )
    deleting = add_node_action(
        actions,
        "delete",
        delete_cluster_context,
        "Delete a context",
        "Delete a context. Its files are kept, and its token stays valid.",
        [("novacron context delete prod", "switches to local if prod was current")],
    )
    for parser in (using, deleting):
        parser.add_argument("name", metavar="CONTEXT", help="name of a saved cluster connection")


def _parse_context_name(text: str) -> str:
    if text == LOCAL or not re.fullmatch(r"\w[\w.-]{0,62}", text):
        raise argparse.ArgumentTypeError(
            "use up to 63 letters, digits, -, _ and dots; the name local is reserved"
        )
    return text


def _parse_existing_file_path(text: str) -> str:
    path = os.path.abspath(os.path.expanduser(text))
    if not os.path.isfile(path):
        raise argparse.ArgumentTypeError(f"{path} is not a regular file")
    return path


def _parse_proxy_option(text: str) -> str:
    """Validate the setting for the outbound proxy through which the CLI reaches a cluster."""
    if text.strip().lower() == proxies.FROM_ENVIRONMENT:
        return proxies.FROM_ENVIRONMENT
    try:
        if text:
            proxies.parse(text)
    except proxies.ProxyError as exc:
        raise argparse.ArgumentTypeError(f"{exc}; {exc.remedy}") from None
    return text.strip()


def _redact_proxy(setting: str) -> str:
    """Return the proxy setting without its credentials."""
    if setting in ("", proxies.FROM_ENVIRONMENT):
        return setting
    try:
        return proxies.parse(setting).url_without_credentials
    except proxies.ProxyError:
        return "invalid"


def list_cluster_contexts(args: argparse.Namespace) -> int:
    current = default_context()
    known = {LOCAL: Context("", ""), **Contexts().known}
    rows = [
        {
            "name": name,
            "in_use": name == current,
            **one._asdict(),
            "proxy": _redact_proxy(one.proxy),
        }
        for name, one in known.items()
    ]
    if args.json:
        print(as_json({"contexts": rows}))
    else:
        print(table(list(rows[0]), [list(row.values()) for row in rows], optional=("ca_file",)))
    return 0


def add_cluster_context(args: argparse.Namespace) -> int:
    context = Context(args.address.strip(), args.token_file, args.ca_file or "", args.proxy or "")
    client = context_client(context)
    role = "" if args.no_check else f" as {cell(client.get('whoami', 'accept the token')['role'])}"
    contexts = Contexts()
    if args.name in contexts.known and not args.replace:
        raise ContextError(
            f"context {args.name} already exists", remedy="add --replace, or choose another name"
        )
    contexts.known[args.name] = context
    contexts.save()
    print(
        f"added context {args.name} for {client.url}{role}; select it with `novacron context use {args.name}`"
    )
    return 0


def switch_cluster_context(args: argparse.Namespace) -> int:
    contexts = Contexts()
    where = "the local node" if args.name == LOCAL else contexts.find(args.name).address
    contexts.current = args.name
    contexts.save()
    print(f"commands now connect to {cell(where)}")
    if (other := default_context()) != args.name:
        print(
            f"novacron: a NOVACRON_ variable in this shell still selects {other}", file=sys.stderr
        )
    return 0


def delete_cluster_context(args: argparse.Namespace) -> int:
    if args.name == LOCAL:
        raise ContextError("cannot delete the context local", why="the context is built in")
    contexts = Contexts()
    contexts.find(args.name)
    del contexts.known[args.name]
    if contexts.current == args.name:
        contexts.current = LOCAL
    contexts.save()
    print(f"deleted context {args.name}; the current context is {contexts.current}")
    return 0
