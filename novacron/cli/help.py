"""``novacron help`` and ``novacron proto``: print command help and the gRPC definition."""

from __future__ import annotations

import argparse
from pathlib import Path

from novacron.cli.actions import add_node_action
from novacron.cli.stored import Subparsers


def register(subparsers: Subparsers) -> None:
    """Add ``help`` and ``proto``. :func:`novacron.cli.main` rewrites ``help`` to ``--help``."""
    parser = add_node_action(
        subparsers,
        "help",
        None,
        "Show help for a command",
        "Show help for a command, the same as its --help.",
        [
            ("novacron help", "list all commands"),
            ("novacron help vm create", "show help for one command"),
        ],
    )
    parser.add_argument("words", nargs="*", metavar="COMMAND", help="command and action")
    add_node_action(
        subparsers,
        "proto",
        print_proto,
        "Print the gRPC .proto file",
        "Print the .proto file of this release's gRPC API. No running node is needed.",
        [("novacron proto > novacron.proto", "for protoc")],
    )


def print_proto(args: argparse.Namespace) -> int:
    print((Path(__file__).parents[1] / "api/grpc/novacron.proto").read_text("utf-8"), end="")
    return 0
