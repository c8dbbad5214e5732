"""``novacron join``: let another node's authority issue this node's certificate."""

from __future__ import annotations

import argparse
import contextlib
import shlex
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from novacron import installation, rights, urls
from novacron.cli.endpoint import DEFAULT_PORT, parse_address
from novacron.cli.manual import Formatter, manual
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.config.options import add_configuration_options
from novacron.security.errors import JoinTokenError

if TYPE_CHECKING:
    from novacron.cluster.join import Outcome

T = TypeVar("T")

MOST_TOKEN_BYTES = 16384
"""Of a file or a paste that is searched for a token."""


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
        help=f"REST interface of the authority's node (default port {DEFAULT_PORT}), or its https URL",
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
    from novacron.cluster.addressed_token import parse_join_token as parse
    from novacron.cluster.join import join_first
    from novacron.config import data_directory_for
    from novacron.config.options import load_beside_node
    from novacron.security.keys.references import register as hide

    token = parse(args.token) if args.token is not None else read_token(args.token_file, parse)
    hide(token.secret)
    settings = load_beside_node(args).settings
    data = data_directory_for(settings)
    url = _url(args.address)
    # https://HOST has always meant the node's own port here, so that goes before the scheme's.
    ports = [url.port or DEFAULT_PORT]
    if url.scheme and not url.port:
        ports.append(urls.DEFAULT_PORTS["https"])
    outcome = join_first(
        data,
        settings,
        [(url.host, port) for port in ports],
        token,
        path_prefix=url.path,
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
    if outcome.set_aside:
        print("The authority it had of its own lies in quarantine/ in the data directory now.")
    for note in notes_of(outcome):
        print(note)
    if outcome.peer and outcome.peer not in settings.network.seeds:
        print("Next, have it meet the others:")
        print(f"  network.seeds: [{outcome.peer}]")
    options = "" if installation.is_service_directory(data.root) else same_configuration(args)
    print(f"Start it with: {installation.start_command(data.root)}{options}")
    return 0


def notes_of(outcome: Outcome) -> list[str]:
    """What the operator should look after."""
    notes = [cell(note) for note in outcome.notes]
    if outcome.left_out:
        notes.append(f"Left out, since another node has them: {', '.join(outcome.left_out)}.")
    if outcome.clocks_apart is not None:
        notes.append(
            f"The clocks of the two machines are {abs(outcome.clocks_apart):.0f} s apart: "
            "set both (timedatectl set-ntp true)."
        )
    return notes


def same_configuration(args: argparse.Namespace) -> str:
    options = [("--config", file) for file in args.config]
    options += [("--set", f"{each.key}={each.value}") for each in args.settings]
    if args.data_dir:
        options.append(("--data-dir", args.data_dir))
    return "".join(f" {name} {shlex.quote(value)}" for name, value in options)


def _url(text: str) -> urls.Url:
    # An IPv6 address without a port needs no brackets.
    is_bare = text.count(":") > 1 and not any(mark in text for mark in "[/@")
    url = parse_address(f"[{text.strip()}]" if is_bare else text)
    if url.scheme == "http":
        raise ArgumentError(
            f"cannot join by way of {text}",
            why="a node joins over TLS alone",
            remedy="write HOST:PORT",
        )
    return url


def read_token(path: str, parse: Callable[[str], T]) -> T:
    """The token in the file *path*, or on standard input for ``-``."""
    try:
        if path == "-":
            return _read_pasted(parse)
        with rights.reading(path), open(path, "rb") as file:
            data = file.read(MOST_TOKEN_BYTES)
    except OSError as exc:
        raise ArgumentError(
            f"cannot read the join token from {path}",
            why=exc.strerror or type(exc).__name__,
            remedy="name the file that holds the token, or - to paste it",
        ) from exc
    return parse(_as_text(data))


def _read_pasted(parse: Callable[[str], T]) -> T:
    """Read until the token is whole: it may be wrapped, and a terminal sends no end of file."""
    typed = sys.stdin.isatty()
    if typed:
        print("Paste the token and press Enter (an empty line gives up):", file=sys.stderr)
    data = b""
    while line := sys.stdin.buffer.readline(MOST_TOKEN_BYTES - len(data)):
        data += line
        with contextlib.suppress(JoinTokenError):
            return parse(_as_text(data))
        if typed and not line.strip():
            break
    return parse(_as_text(data))


def _as_text(data: bytes) -> str:
    """A token is ASCII, and its parser drops all else: so UTF-16 and byte order marks do no harm."""
    return data.decode("ascii", "ignore")
