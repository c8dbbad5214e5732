"""``novacron join``: let another node's authority issue this node's certificate."""

from __future__ import annotations

import argparse
import shlex
import sys

from novacron import installation, rights
from novacron.address import partition_address
from novacron.cli.manual import Formatter, manual
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.config.options import add_configuration_options
from novacron.text import decode

DEFAULT_PORT = 7400
"""The port of the REST interface, unless ``api.port`` there says otherwise."""


def register(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "join",
        help="join the cluster of another node, with a token made there",
        description="Have the authority of another node issue this node's certificate, so that the\n"
        "nodes of its cluster trust this one. Run it while this node does not run, best before its\n"
        "first boot. The node's key is made here and stays here. Nothing is sent before the other\n"
        "side has proven to be the authority that the token was made by. Cut short anywhere, run\n"
        "the same command again.",
        formatter_class=Formatter,
        epilog=manual(
            examples=[
                (
                    "novacron join 192.0.2.10 --token-file join.token",
                    "the node where `novacron token create --role node` was run",
                ),
                (
                    "novacron join a.example:7400 --token ncj_… --names b.example,192.0.2.11",
                    "with names for the certificate beyond those of the configuration",
                ),
            ],
            files={
                "DATA_DIR/pki/node.pem": "the node's key and its new certificate",
                "DATA_DIR/pki/joined.json": "which authority, since when",
                "DATA_DIR/quarantine/": "what the node had before, if it had",
            },
            exit_codes={"0": "joined", "1": "not joined; the message says why, and what to do"},
        ),
    )
    parser.add_argument(
        "address",
        metavar="HOST[:PORT]",
        help=f"REST interface of the authority's node (default port {DEFAULT_PORT})",
    )
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument(
        "--token",
        metavar="TOKEN",
        help="the join token; others on this machine can see it while the command runs",
    )
    source.add_argument(
        "--token-file", metavar="FILE", help="file that holds it; - for standard input"
    )
    parser.add_argument(
        "--names",
        metavar="NAME,…",
        default="",
        help="host names and addresses that the certificate is to be valid for, besides those that "
        "the configuration tells",
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="also where this node's own authority has issued certificates to others, or where it "
        "has joined another cluster",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON document")
    add_configuration_options(parser)
    parser.set_defaults(run=run)


def run(args: argparse.Namespace) -> int:
    from novacron import documents
    from novacron.cluster.join import join
    from novacron.config import data_directory_for
    from novacron.config.options import load_beside_node
    from novacron.security.keys.references import register as hide
    from novacron.security.pki import join_tokens

    token = join_tokens.parse(args.token or _read_token(args.token_file))
    hide(token.secret)
    settings = load_beside_node(args).settings
    data = data_directory_for(settings)
    outcome = join(
        data,
        settings,
        _address(args.address),
        token,
        names=[name.strip() for name in args.names.split(",") if name.strip()],
        force=args.force,
    )
    if args.json:
        found = outcome._asdict()
        print(as_json({**found, "not_after": documents.to_text(outcome.not_after)}))
        return 0
    print(f"Node {outcome.node_id} has joined the authority {outcome.authority}.")
    print(
        f"Its certificate {outcome.serial} is valid until {documents.to_text(outcome.not_after)} for "
        f"{', '.join(outcome.names)}; the node renews it by itself while it runs."
    )
    if outcome.left_out:
        print(f"Left out, since another node has them: {', '.join(outcome.left_out)}.")
    for note in outcome.notes:
        print(cell(note))
    if outcome.set_aside:
        print("The authority it had of its own lies in quarantine/ in the data directory now.")
    if outcome.clocks_apart is not None:
        print(
            f"The clocks of the two machines are {abs(outcome.clocks_apart):.0f} s apart: "
            "set both (timedatectl set-ntp true)."
        )
    if outcome.peer and outcome.peer not in settings.network.seeds:
        print("Next, have it meet the others:")
        print(f"  network.seeds: [{outcome.peer}]")
    options = "" if installation.is_service_directory(data.root) else _same_configuration(args)
    print(f"Start it with: {installation.start_command(data.root)}{options}")
    return 0


def _same_configuration(args: argparse.Namespace) -> str:
    options = [("--config", file) for file in args.config]
    options += [("--set", f"{each.key}={each.value}") for each in args.settings]
    if args.data_dir:
        options.append(("--data-dir", args.data_dir))
    return "".join(f" {name} {shlex.quote(value)}" for name, value in options)


def _address(text: str) -> tuple[str, int]:
    from novacron.cli.client import split_address

    scheme, _, address = text.rstrip("/").rpartition("://")
    if scheme not in ("", "https"):
        raise ArgumentError(
            f"cannot join by way of {text}",
            why="a node joins over TLS alone",
            remedy="write HOST:PORT",
        )
    host, port = partition_address(address)
    return (host, DEFAULT_PORT) if port is None else split_address(address)


def _read_token(path: str) -> str:
    try:
        if path == "-":
            return sys.stdin.readline()
        with rights.reading(path), open(path, "rb") as file:
            return decode(file.read(1024))
    except (OSError, UnicodeDecodeError) as exc:
        raise ArgumentError(
            f"cannot read the join token from {path}",
            why=(exc.strerror if isinstance(exc, OSError) else None) or "it is no text",
            remedy="name the file that `novacron token create --role node --output FILE` has written",
        ) from exc
