"""``novacron help`` and ``novacron proto``: print command help and the gRPC definition."""

from __future__ import annotations

import argparse
from pathlib import Path

from novacron.cli.command import NO_NODE, Command
from novacron.cli.manual import (
    Rows,
    command_groups,
    epilog_sections,
    fill,
    format_section,
    subcommand_parsers,
)
from novacron.cli.options import argument
from novacron.cli.parser import build_parser
from novacron.cli.reference import COMMON_OPTIONS_NOTE, common_options


def print_help_topic(args: argparse.Namespace) -> int:
    """Print a topic; :func:`novacron.cli.main` turns ``help COMMAND`` into ``--help``."""
    root = build_parser()
    if args.words == ["all"]:
        groups = command_groups(root).items()
        blocks = [format_section(title, _with_actions(root, rows)) for title, rows in groups]
    else:
        sections = common_options() | epilog_sections(root)
        blocks = [format_section(*one) for one in sections.items() if one[0] != "examples"]
        blocks.insert(0, fill(COMMON_OPTIONS_NOTE))
    print("\n\n".join(blocks))
    return 0


def _with_actions(parser: argparse.ArgumentParser, commands: Rows) -> Rows:
    """Return *commands* of *parser*, each followed by its actions."""
    found = []
    for name, summary in commands:
        child = subcommand_parsers(parser)[name]
        found.append((child.prog.removeprefix("novacron "), summary))
        for actions in command_groups(child).values():
            found += _with_actions(child, actions)
    return found


def print_grpc_proto_file(args: argparse.Namespace) -> int:
    print((Path(__file__).parents[1] / "api/grpc/novacron.proto").read_text("utf-8"), end="")
    return 0


COMMANDS = [
    Command(
        "help - Show help for a command",
        "Show help for a command, the same as its --help, or for a topic.",
        {
            "novacron help vm create": "",
            "novacron help all": "every command and action, with its summary",
            "novacron help options": "common options, environment, files and exit codes",
        },
        print_help_topic,
        argument("COMMAND", "command and action, or topic", dest="words", nargs="*"),
        reach=NO_NODE,
    ),
    Command(
        "proto - Print the gRPC .proto file",
        "Print the .proto file of this release's gRPC API. No running node is needed.",
        {"novacron proto > novacron.proto": "for protoc"},
        print_grpc_proto_file,
        reach=NO_NODE,
    ),
]
