"""``novacron support bundle``: collect a node's diagnostics in one archive."""

from __future__ import annotations

import argparse
import os
import time
from pathlib import Path

from novacron.cli.actions import add_group as add_group
from novacron.cli.actions import add_node_action as add_node_action
from novacron.cli.actions import add_shared_options as add_shared_options
from novacron.cli.calls import Call as Call
from novacron.cli.calls import Columns as Columns
from novacron.cli.calls import Start as Start
from novacron.cli.calls import quote_segment as quote_segment
from novacron.cli.calls import try_each as try_each
from novacron.cli.command import ANY_NODE as ANY_NODE
from novacron.cli.command import CONNECTED_NODE, Command, Group
from novacron.cli.command import DATA_DIRECTORY as DATA_DIRECTORY
from novacron.cli.command import NO_NODE as NO_NODE
from novacron.cli.command import POLLED as POLLED
from novacron.cli.options import CONNECTION as CONNECTION
from novacron.cli.options import JSON as JSON
from novacron.cli.options import QUIET as QUIET
from novacron.cli.options import TASK as TASK
from novacron.cli.options import YES as YES
from novacron.cli.options import argument as argument
from novacron.cli.options import defaults as defaults
from novacron.cli.options import flag as flag
from novacron.cli.options import one_of as one_of
from novacron.cli.options import option
from novacron.cli.options import section as section
from novacron.cli.options import together as together
from novacron.cli.output.result import can_ask as can_ask
from novacron.cli.output.result import confirmed as confirmed
from novacron.cli.output.result import is_silent as is_silent
from novacron.cli.output.result import print_note as print_note
from novacron.cli.output.result import print_record as print_record
from novacron.cli.output.result import print_result
from novacron.cli.output.result import print_warning as print_warning
from novacron.cli.output.result import prints_json as prints_json
from novacron.cli.output.tables import as_json as as_json
from novacron.cli.output.tables import cell
from novacron.cli.stored import Subparsers as Subparsers
from novacron.parsing.text import format_size
from novacron.system import rights

_EXAMPLES = {"novacron support bundle": "writes novacron-support-TIME.tar.gz here"}


def create_support_bundle(args: argparse.Namespace) -> int:
    from novacron.cli.support.bundle import gather

    name = time.strftime("novacron-support-%Y%m%dT%H%M%SZ", time.gmtime())
    with rights.as_reader(args.output):
        path = args.output / f"{name}.tar.gz" if os.path.isdir(args.output) else args.output
    bundle = gather(args)
    with rights.as_writer(path):
        bundle.write(path, name)
        size_bytes = path.stat().st_size
    lines = [
        f"{cell(path)}: {len(bundle.files)} files, {format_size(size_bytes)}",
        *(f"  missing {cell(part)}: {cell(why)}" for part, why in bundle.missing.items()),
        "Secrets are redacted; names and addresses are not. Review the bundle before sharing it.",
    ]
    print_result(args, {"file": str(path), **bundle.manifest()}, lines)
    return 1 if bundle.interrupted else 0


COMMANDS = [
    Group(
        "support - Collect diagnostics for support",
        "Collect a node's diagnostics for support. Nothing is sent anywhere.",
        _EXAMPLES,
        Command(
            "bundle - Write a support bundle",
            "Write boot reports, logs, the configuration, versions and the node's status to one archive, even\nif the node is down. Keys, tokens, passwords and guest output are excluded; names and addresses\nare not. With --address or a context, the bundle has only API responses and no files.",
            _EXAMPLES,
            create_support_bundle,
            option("-o --output FILE", "output file or directory", type=Path, default=Path()),
            exit_codes={
                "0": "the bundle was written, possibly with parts missing",
                "1": "no node data was found, the node became unreachable, or the file is not writable",
            },
        ),
        reach=CONNECTED_NODE,
    )
]
