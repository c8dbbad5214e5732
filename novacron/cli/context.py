"""``novacron context``: names for the clusters that somebody looks after."""

from __future__ import annotations

import argparse
import os
import re
import sys

from novacron import proxies
from novacron.cli.actions import add_group, add_node_action
from novacron.cli.client import context_client
from novacron.cli.context_file import LOCAL, VARIABLE, Context, ContextError, Contexts, unless_named
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers

_ADD = "novacron context add prod node-a:7400 --token-file prod.token --ca-file prod.pem"


def register(subparsers: Subparsers) -> None:
    """Add ``context`` and its actions."""
    actions = add_group(
        subparsers,
        "context",
        "names for clusters: add, use, list, delete",
        "A context names a node's address, a token and an authority, so that commands need none of them.\n"
        f"--context goes before {VARIABLE}, and that before `use`. The context local is the node of\n"
        "this host. Contexts are kept in ~/.config/novacron/contexts.json. Without an action it lists.",
        [(_ADD, "once"), ("novacron vm list --context prod", "ask it")],
    )
    listing = add_node_action(
        actions,
        "list",
        list_contexts,
        "list the contexts",
        "List the contexts, and which is in use.",
        [("novacron context list", "a table")],
    )
    listing.add_argument("--json", action="store_true", help="print them as JSON")
    adding = add_node_action(
        actions,
        "add",
        add_context,
        "give a cluster a name",
        "Ask the node whether it takes the token, and keep how it is reached. The files stay where they\nare, and are read by each command.",
        [
            (_ADD, "TLS, unless the address is loopback or begins with http://"),
            (
                "novacron context add lab https://example.org/vms --token-file lab.token --proxy env",
                "a gateway, through the proxy in https_proxy",
            ),
        ],
    )
    adding.add_argument("name", type=_name, metavar="NAME", help="what to call it")
    adding.add_argument(
        "address",
        metavar="HOST:PORT",
        help="REST interface of one of its nodes (default port 7400), or a URL",
    )
    adding.add_argument(
        "--token-file", required=True, type=_file, metavar="FILE", help="file with the API token"
    )
    adding.add_argument(
        "--ca-file",
        type=_file,
        metavar="FILE",
        help="the cluster's pki/ca.pem (default: the system's authorities)",
    )
    adding.add_argument(
        "--proxy",
        type=_proxy,
        metavar="URL|env",
        help="HTTP proxy to tunnel through, or env for the one that curl takes from https_proxy, "
        "http_proxy or all_proxy; no_proxy applies to both (default: none)",
    )
    adding.add_argument("--replace", action="store_true", help="also if the name is taken")
    adding.add_argument("--no-check", action="store_true", help="do not ask the node")
    using = add_node_action(
        actions,
        "use",
        use_context,
        "choose the cluster that commands ask",
        "Have commands ask this context, where their options and variables name no node.",
        [("novacron context use local", "back to the node of this host")],
    )
    deleting = add_node_action(
        actions,
        "delete",
        delete_context,
        "forget a context",
        "Forget a context. Its files stay, and its token stays valid.",
        [("novacron context delete prod", "if it was in use, local is from now on")],
    )
    for parser in (using, deleting):
        parser.add_argument("name", metavar="CONTEXT", help="its name")


def _name(text: str) -> str:
    if text == LOCAL or not re.fullmatch(r"\w[\w.-]{0,62}", text):
        raise argparse.ArgumentTypeError("up to 63 letters, digits, -, _ and dots, and not local")
    return text


def _file(text: str) -> str:
    path = os.path.abspath(os.path.expanduser(text))
    if not os.path.isfile(path):
        raise argparse.ArgumentTypeError(f"{path} is not a file that later commands can read")
    return path


def _proxy(text: str) -> str:
    if text.strip().lower() == proxies.FROM_ENVIRONMENT:
        return proxies.FROM_ENVIRONMENT
    try:
        if text:
            proxies.parse(text)
    except proxies.ProxyError as exc:
        raise argparse.ArgumentTypeError(f"{exc}; {exc.remedy}") from None
    return text.strip()


def _shown_proxy(setting: str) -> str:
    """Without its credentials."""
    if setting in ("", proxies.FROM_ENVIRONMENT):
        return setting
    try:
        return proxies.parse(setting).shown
    except proxies.ProxyError:
        return "invalid"


def list_contexts(args: argparse.Namespace) -> int:
    current = unless_named()
    known = {LOCAL: Context("", ""), **Contexts().known}
    rows = [
        {"name": name, "in_use": name == current, **one._asdict(), "proxy": _shown_proxy(one.proxy)}
        for name, one in known.items()
    ]
    if args.json:
        print(as_json({"contexts": rows}))
    else:
        print(table(list(rows[0]), [list(row.values()) for row in rows], least=("ca_file",)))
    return 0


def add_context(args: argparse.Namespace) -> int:
    context = Context(args.address.strip(), args.token_file, args.ca_file or "", args.proxy or "")
    client = context_client(context)
    role = "" if args.no_check else f" as {cell(client.get('whoami', 'take the token')['role'])}"
    contexts = Contexts()
    if args.name in contexts.known and not args.replace:
        raise ContextError(
            f"there is a context {args.name} already", remedy="add --replace, or take another name"
        )
    contexts.known[args.name] = context
    contexts.save()
    print(f"{args.name} asks {client.url}{role}; `novacron context use {args.name}` chooses it")
    return 0


def use_context(args: argparse.Namespace) -> int:
    contexts = Contexts()
    where = "the node of this host" if args.name == LOCAL else contexts.find(args.name).address
    contexts.current = args.name
    contexts.save()
    print(f"commands ask {cell(where)} from now on")
    if (other := unless_named()) != args.name:
        print(
            f"novacron: in this shell a NOVACRON_ variable still chooses {other}", file=sys.stderr
        )
    return 0


def delete_context(args: argparse.Namespace) -> int:
    if args.name == LOCAL:
        raise ContextError("cannot delete the context local", why="it is the node of this host")
    contexts = Contexts()
    contexts.find(args.name)
    del contexts.known[args.name]
    if contexts.current == args.name:
        contexts.current = LOCAL
    contexts.save()
    print(f"{args.name} is deleted; {contexts.current} is in use")
    return 0
