"""Builds the argument parser from the modules that define the commands."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from importlib import import_module
from typing import Any

from novacron import __version__
from novacron.cli.command import Command, Group, add_commands
from novacron.cli.manual import GENERAL_SECTIONS, Parser, manual
from novacron.cli.options import PROJECT, option, together
from novacron.config.options import add_configuration_options

COMMANDS = {
    "vm": "vm",
    "image": "storage.image",
    "network": "networks",
    "backup": "backups",
    "project": "projects",
    "site": "sites",
    "source": "sources.commands",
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
    "login": "people.login",
    "logout": "people.login",
    "whoami": "people.login",
    "logins": "people.login",
    "user": "people.users",
    "provider": "people.provider",
    "directory": "people.directory",
    "group": "people.provider",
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
"""Maps each command to the module whose ``COMMANDS`` declares it."""

SYNONYMS = {"ls": "list", "ps": "list", "rm": "delete", "info": "show", "inspect": "show"}
"""Aliases for the actions of a group with ``synonyms``."""

_LEADING = together(
    option("--context CONTEXT", "cluster to connect to"), PROJECT, add_configuration_options
)
"""The options that may precede the command's name."""


def declarations(command: str = "") -> list[Command | Group]:
    """Import and return the declaration of *command*, or all if there is no such command."""
    if command in COMMANDS:
        return [one for one in _declared_in(COMMANDS[command]) if one.name == command]
    return [one for module in dict.fromkeys(COMMANDS.values()) for one in _declared_in(module)]


def _declared_in(module: str) -> Sequence[Command | Group]:
    found: Sequence[Command | Group] = import_module(f"novacron.cli.{module}").COMMANDS
    return found


def with_action(arguments: list[str]) -> list[str]:
    """Return *arguments* with the group's default action if they name none, or a synonym's."""
    if not arguments or arguments[0] not in COMMANDS:
        return arguments
    [group], (command, *rest) = declarations(arguments[0]), arguments
    if not isinstance(group, Group) or not group.default:
        return arguments
    if not rest or (rest[0].startswith("-") and rest[0] not in ("-h", "--help")):
        return [command, group.default, *rest]
    return [command, SYNONYMS.get(rest[0], rest[0]), *rest[1:]] if group.synonyms else arguments


def build_parser(arguments: Sequence[str] = ()) -> argparse.ArgumentParser:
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
        _LEADING(parser)
    add_commands(parser, declarations(command), arguments, "command", "COMMAND")
    return parser


def split_leading(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split *arguments* into leading options and the command; raise SystemExit if invalid."""
    parser = Parser(prog="novacron", add_help=False, allow_abbrev=False)
    _LEADING(parser)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    rest: list[str] = parser.parse_args(arguments).command
    return list(arguments[: len(arguments) - len(rest)]), rest


def add_leading(args: argparse.Namespace, leading: Sequence[str]) -> None:
    """Merge the options given before the command into *args*, if it reads a configuration."""
    if not leading or not hasattr(args, "settings"):
        return
    parser = argparse.ArgumentParser()
    _LEADING(parser)
    for name, value in vars(parser.parse_args(leading)).items():
        behind: Any = getattr(args, name, None)
        setattr(args, name, value + behind if isinstance(value, list) else behind or value)
