"""Builds the argument parser from the modules that define the commands."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from importlib import import_module
from typing import Any

from novacron import __version__
from novacron.cli.command import ANY_NODE
from novacron.cli.manual import GENERAL_SECTIONS, Parser, manual, subcommand_parsers
from novacron.config.options import add_configuration_options

COMMANDS = {
    "vm": "vm",
    "image": "storage.image",
    "network": "networks",
    "backup": "backups",
    "apply": "declarative",
    "inventory": "inventory",
    "task": "node.task",
    "events": "node.events",
    "pool": "storage.pool",
    "replica": "storage.replica",
    "trash": "storage.trash",
    "cluster": "cluster.state",
    "nodes": "cluster.nodes",
    "node": "cluster.capacity",
    "rebalance": "cluster.rebalance",
    "context": "context",
    "join": "cluster.join",
    "identity": "node.identity",
    "boot": "node.process",
    "stop": "node.process",
    "reload": "node.process",
    "logs": "node.logs",
    "status": "node.status",
    "components": "node.status",
    "health": "node.status",
    "doctor": "node.doctor",
    "alerts": "node.alerts",
    "environment": "node.status",
    "peers": "node.status",
    "version": "node.status",
    "send": "dwcp.send",
    "receive": "dwcp.send",
    "transfers": "dwcp.transfers",
    "links": "dwcp.links",
    "dwcp": "dwcp.status",
    "hde": "dwcp.hde",
    "mode": "dwcp.mode",
    "config": "node.config",
    "pki": "security.pki",
    "token": "security.token",
    "keys": "security.keys",
    "certificate": "security.certificate",
    "audit": "security.audit",
    "database": "database.commands",
    "access": "security.access",
    "support": "support",
    "ml": "node.ml",
    "help": "help",
    "proto": "help",
    "completion": "completion",
}
"""Maps each command to the module whose ``register(subparsers)`` adds it."""

WATCHED = {
    **dict.fromkeys(("status", "components", "health", "environment", "peers", "dwcp", "mode"), ""),
    **dict.fromkeys(("transfers list", "transfers show", "cluster status", "audit anchors"), ""),
    **dict.fromkeys(("links", "ml list", "ml show", "alerts list"), ""),
    **dict.fromkeys(("vm list", "vm show", "vm snapshots", "replica list", "node capacity"), "vm"),
    **dict.fromkeys(("image list", "image show", "pool list"), "image"),
    **dict.fromkeys(("task list", "trash list"), "task"),
    "nodes": "node",
}
"""Maps each command with ``--watch`` to the event kind that triggers an immediate refresh."""


def build_parser(arguments: Sequence[str] | None = None) -> argparse.ArgumentParser:
    """Build the parser for the command in *arguments*, or for all commands if there is none."""
    parser = Parser(
        prog="novacron",
        description="Run and manage NovaCron nodes and their VMs.",
        epilog=manual(
            examples=[
                ("novacron boot", "start a node with the default settings"),
                ("novacron status", ""),
                ("novacron config explain api.port", ""),
            ],
            **GENERAL_SECTIONS,
        ),
    )
    parser.add_argument(
        "--version",
        action="version",
        version=f"novacron {__version__}",
        help="print the version of this command and exit",
    )
    command = arguments[0] if arguments else ""
    if command not in COMMANDS:
        # For completion and the reference; split_leading has consumed them. With a command, argparse
        # would match its options against these and find `vm console --log` ambiguous.
        _add_options_before_command(parser)
    subparsers = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    modules = [COMMANDS[command]] if command in COMMANDS else list(dict.fromkeys(COMMANDS.values()))
    for module in modules:
        loaded = import_module(f"novacron.cli.{module}")
        if hasattr(loaded, "register"):
            loaded.register(subparsers)
        for one in getattr(loaded, "COMMANDS", ()):
            one.add_to(subparsers, ANY_NODE, (arguments or ())[1:] if one.name == command else ())
    _add_watch_option(parser)
    return parser


def _add_watch_option(parser: argparse.ArgumentParser) -> None:
    for child in subcommand_parsers(parser).values():
        _add_watch_option(child)
    kind = WATCHED.get(parser.prog.removeprefix("novacron "))
    if kind is not None and "--watch" not in parser._option_string_actions:
        parser.add_argument(
            "-w",
            "--watch",
            action="store_true",
            help="refresh on every change; with --json, one object per line",
        )
        parser.set_defaults(
            woken_by=kind, show=parser.get_default("run"), run=_run_command_once_or_watch
        )


def _run_command_once_or_watch(args: argparse.Namespace) -> int:
    if not args.watch:
        return int(args.show(args))
    from novacron.cli.watch import watch

    return watch(args, args.show)


def _add_options_before_command(parser: argparse.ArgumentParser) -> None:
    """Add the global options (``--context``, configuration) that may precede the command name."""
    parser.add_argument("--context", metavar="CONTEXT", help="cluster to connect to")
    add_configuration_options(parser)


def split_leading(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split *arguments* into leading options and the command; raise SystemExit if invalid."""
    parser = Parser(prog="novacron", add_help=False, allow_abbrev=False)
    _add_options_before_command(parser)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    rest: list[str] = parser.parse_args(arguments).command
    return list(arguments[: len(arguments) - len(rest)]), rest


def add_leading(args: argparse.Namespace, leading: Sequence[str]) -> None:
    """Merge the options given before the command into *args*, if it reads a configuration."""
    if not leading or not hasattr(args, "settings"):
        return
    parser = argparse.ArgumentParser()
    _add_options_before_command(parser)
    for name, value in vars(parser.parse_args(leading)).items():
        behind: Any = getattr(args, name, None)
        setattr(args, name, value + behind if isinstance(value, list) else behind or value)
