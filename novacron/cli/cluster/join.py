"""``novacron join``: obtain this node's certificate from another node's CA."""

from __future__ import annotations

import argparse
import contextlib
import shlex
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from novacron.cli.command import NO_NODE, Command
from novacron.cli.endpoint import DEFAULT_PORT, parse_address
from novacron.cli.options import JSON, argument, flag, one_of, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.config.options import add_configuration_options, load_for_command
from novacron.parsing import urls
from novacron.security.errors import JoinTokenError
from novacron.system import installation, rights

if TYPE_CHECKING:
    from novacron.cluster.trust.join import Outcome

T = TypeVar("T")

MAX_TOKEN_BYTES = 16384  # How much of a file or of pasted input is searched for a token.


def join_cluster_ca(args: argparse.Namespace) -> int:
    """Get this node a certificate from another node's CA with a join token (``novacron join``)."""
    from novacron.cluster.trust.addressed_token import parse_join_token as parse
    from novacron.cluster.trust.join import join_any
    from novacron.config import data_directory_for
    from novacron.files import documents
    from novacron.security.keys.references import register as hide

    token = parse(args.token) if args.token is not None else read_token(args.token_file, parse)
    hide(token.secret)
    settings = load_for_command(args).settings
    data = data_directory_for(settings)
    url = _parse_join_address(args.address)
    # For compatibility, https://HOST tries the node's default port before the scheme's.
    ports = [url.port or DEFAULT_PORT]
    if url.scheme and not url.port:
        ports.append(urls.DEFAULT_PORTS["https"])
    outcome = join_any(
        data,
        settings,
        [(url.host, port) for port in ports],
        token,
        path_prefix=url.path,
        names=[name.strip() for name in args.names.split(",") if name.strip()],
        force=args.force,
    )
    not_after = documents.format_time(outcome.not_after)
    lines = [
        f"Node {outcome.node_id} joined the CA {outcome.authority}.",
        f"Certificate {outcome.serial} is valid until {not_after} for {', '.join(outcome.names)}; the node renews it automatically while running.",
    ]
    if outcome.set_aside:
        lines.append("The node's previous CA was moved to quarantine/ in the data directory.")
    lines += join_warnings(outcome)
    if outcome.peer and outcome.peer not in settings.network.seeds:
        lines += ["Next, add a seed to the configuration:", f"  network.seeds: [{outcome.peer}]"]
    options = "" if installation.is_service_directory(data.root) else format_config_options(args)
    lines.append(f"Start the node with: {installation.start_command(data.root)}{options}")
    return print_result(args, {**outcome._asdict(), "not_after": not_after}, lines)


def join_warnings(outcome: Outcome) -> list[str]:
    """Return the warnings to show after a join."""
    notes = [cell(note) for note in outcome.notes]
    if outcome.left_out:
        notes.append(
            f"Names omitted because another node uses them: {', '.join(outcome.left_out)}."
        )
    if outcome.clocks_apart is not None:
        notes.append(
            f"The clocks of the two hosts differ by {abs(outcome.clocks_apart):.0f} s: synchronize both (timedatectl set-ntp true)."
        )
    return notes


def format_config_options(args: argparse.Namespace) -> str:
    """Return the command's --config, --set and --data-dir options as shell words."""
    options = [("--config", file) for file in args.config]
    options += [("--set", f"{each.key}={each.value}") for each in args.settings]
    if args.data_dir:
        options.append(("--data-dir", args.data_dir))
    return "".join(f" {name} {shlex.quote(value)}" for name, value in options)


def _parse_join_address(text: str) -> urls.Url:
    """Parse the API address of the node to join the cluster through, rejecting plain HTTP."""
    # An IPv6 address without a port needs no brackets.
    is_bare = text.count(":") > 1 and not any(mark in text for mark in "[/@")
    url = parse_address(f"[{text.strip()}]" if is_bare else text)
    if url.scheme == "http":
        raise ArgumentError(
            f"cannot join through {text}",
            why="joining requires TLS",
            remedy="give the address as HOST:PORT",
        )
    return url


def read_token(path: str, parse: Callable[[str], T]) -> T:
    """Read and parse a join token from the file *path*, or from standard input for ``-``."""
    try:
        if path == "-":
            return _read_pasted(parse)
        with rights.as_reader(path), open(path, "rb") as file:
            data = file.read(MAX_TOKEN_BYTES)
    except OSError as exc:
        raise ArgumentError(
            f"cannot read the join token from {path}",
            why=exc.strerror or type(exc).__name__,
            remedy="give the path of the token file, or - to paste the token",
        ) from exc
    return parse(_decode_ascii(data))


def _read_pasted(parse: Callable[[str], T]) -> T:
    """Read standard input until it holds a complete token, which may span lines."""
    typed = sys.stdin.isatty()
    if typed:
        print("Paste the token and press Enter (an empty line cancels):", file=sys.stderr)
    data = b""
    while line := sys.stdin.buffer.readline(MAX_TOKEN_BYTES - len(data)):
        data += line
        with contextlib.suppress(JoinTokenError):
            return parse(_decode_ascii(data))
        if typed and not line.strip():
            break
    return parse(_decode_ascii(data))


def _decode_ascii(data: bytes) -> str:
    """Decode *data*, dropping non-ASCII bytes, so UTF-16 and byte order marks are harmless."""
    return data.decode("ascii", "ignore")


COMMANDS = [
    Command(
        "join - Get a node certificate from a cluster's CA",
        "Request a certificate from another node's CA, so that its cluster trusts this node; `novacron cluster join` also configures the node. Run this\nwhile the node is stopped, ideally before its first boot. The private key is generated locally\nand never leaves the host. Nothing is sent until the server proves that it is the CA that\nissued the token. If interrupted, run the same command again.",
        {
            "novacron join 192.0.2.10 --token-file join.token": "join the node where `novacron token create --role node` was run",
            "novacron join a.example:7400 --token ncj_… --names b.example,192.0.2.11": "add host names and addresses to the certificate",
        },
        join_cluster_ca,
        argument(
            "HOST[:PORT]",
            f"REST API address of the CA's node (default port {DEFAULT_PORT}), or its https URL",
            dest="address",
        ),
        one_of(
            option(
                "--token TOKEN",
                "join token; visible to other users of this host while the command runs",
            ),
            option("--token-file FILE", "join token file; - for standard input"),
            required=True,
        ),
        option(
            "--names NAME,…",
            "host names and addresses to add to the certificate, besides the configured ones",
            default="",
        ),
        flag(
            "--force",
            "join even if this node's own CA has issued certificates to other nodes, or the node has joined another cluster",
        ),
        JSON,
        add_configuration_options,
        reach=NO_NODE,
        files={
            "DATA_DIR/pki/node.pem": "the node's key and its new certificate",
            "DATA_DIR/pki/joined.json": "the CA that was joined, and when",
            "DATA_DIR/quarantine/": "the node's previous CA and certificate, if any",
        },
        exit_codes={"0": "joined", "1": "not joined; see the error message"},
    )
]
