"""Which commands call a node, and which work on local files."""

from __future__ import annotations

import argparse

from novacron.cli.admin.dispatch import asks_node
from novacron.cli.manual import subcommand_parsers
from novacron.cli.parser import build_parser

TOKEN_ACTIONS = ("create", "list", "revoke", "rotate")


def commands(parser):
    actions = subcommand_parsers(parser)
    yield from () if actions else (parser,)
    for one in actions.values():
        yield from commands(one)


def test_a_command_that_takes_a_context_calls_that_node_unless_it_also_works_locally():
    local = set()
    for parser in commands(build_parser()):
        args = argparse.Namespace(**{one.dest: one.default for one in parser._actions})
        if hasattr(args, "context") and not asks_node(args):
            local.add(parser.prog.removeprefix("novacron "))
    assert local == {"audit show", "audit verify"} | {f"token {one}" for one in TOKEN_ACTIONS}
