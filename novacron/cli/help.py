"""``novacron help`` and ``novacron proto``: the descriptions of the command line and of gRPC."""

from __future__ import annotations

import argparse
from pathlib import Path

from novacron.cli.actions import add_node_action
from novacron.cli.stored import Subparsers


def register(subparsers: Subparsers) -> None:
    """Add both. :func:`novacron.cli.main` turns ``help`` into ``--help`` before anything is parsed."""
    parser = add_node_action(
        subparsers,
        "help",
        None,
        "the manual of a command",
        "Show the manual of a command: the same as its --help.",
        [
            ("novacron help", "what commands there are"),
            ("novacron help vm create", "how one of them is used"),
        ],
    )
    parser.add_argument("words", nargs="*", metavar="COMMAND", help="the command, and its action")
    add_node_action(
        subparsers,
        "proto",
        print_file,
        "print the .proto file that clients of gRPC are made from",
        "Print the .proto file of this release's gRPC interface. No node need run.",
        [("novacron proto > novacron.proto", "for protoc")],
    )


def print_file(args: argparse.Namespace) -> int:
    print((Path(__file__).parents[1] / "api/grpc/novacron.proto").read_text("utf-8"), end="")
    return 0
