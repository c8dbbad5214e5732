"""Builds the parsers of commands and of their actions."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping, Sequence

from novacron.cli.calls import quote_segment as quote_segment
from novacron.cli.client import add_node_options
from novacron.cli.manual import manual
from novacron.cli.stored import Subparsers
from novacron.config.options import add_configuration_options

Run = Callable[[argparse.Namespace], int]
Examples = Sequence[tuple[str, str]]


def add_group(
    subparsers: Subparsers,
    name: str,
    help: str,
    description: str,
    examples: Examples,
    files: Mapping[str, str] | None = None,
) -> Subparsers:
    """Add a command that has subcommands, and return its subparsers."""
    parser = add_node_action(subparsers, name, None, help, description, examples, files=files)
    return parser.add_subparsers(dest="action", metavar="ACTION", required=True)


def add_node_action(
    actions: Subparsers,
    name: str,
    run: Run | None,
    help: str,
    description: str,
    examples: Examples,
    exit_codes: Mapping[str, str] | None = None,
    files: Mapping[str, str] | None = None,
) -> argparse.ArgumentParser:
    """Add a subcommand that calls *run*; :func:`add_shared_options` adds node selection."""
    parser = actions.add_parser(
        name,
        help=help,
        description=description,
        epilog=manual(examples=examples, files=files, exit_codes=exit_codes),
    )
    parser.set_defaults(run=run)
    return parser


def add_shared_options(actions: Subparsers, *, forwardable: bool = True) -> None:
    """Add the node selection options last to each subcommand; ``--node`` only if *forwardable*."""
    for parser in actions.choices.values():
        if parser.get_default("run") is not None:
            add_client_options(parser, forwardable=forwardable)


def add_client_options(parser: argparse.ArgumentParser, *, forwardable: bool = True) -> None:
    """Add the node selection and configuration options to one command."""
    if forwardable:
        parser.add_argument(
            "--node",
            dest="at_node",
            metavar="NODE",
            help="send the request to this node (name or id)",
        )
    add_node_options(parser)
    add_configuration_options(parser)


def add_task_options(parser: argparse.ArgumentParser) -> None:
    """Add ``--no-wait`` and ``--quiet`` to a command that starts a task."""
    parser.add_argument(
        "--no-wait", action="store_true", help="print the task id and exit without waiting"
    )
    add_quiet_option(parser)


def add_quiet_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-q", "--quiet", action="store_true", help="print only errors")
