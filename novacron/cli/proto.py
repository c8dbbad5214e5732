"""``novacron proto``."""

from __future__ import annotations

import argparse
from pathlib import Path

from novacron.cli.manual import Formatter, manual
from novacron.cli.stored import Subparsers


def register(subparsers: Subparsers) -> None:
    """Add ``proto``."""
    subparsers.add_parser(
        "proto",
        help="print the .proto file that clients of gRPC are made from",
        description="Print the .proto file of this release's gRPC interface. No node need run.",
        formatter_class=Formatter,
        epilog=manual(examples=[("novacron proto > novacron.proto", "for protoc")]),
    ).set_defaults(run=print_file)


def print_file(args: argparse.Namespace) -> int:
    print((Path(__file__).parents[1] / "api/grpc/novacron.proto").read_text("utf-8"), end="")
    return 0
